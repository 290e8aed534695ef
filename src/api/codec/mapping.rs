//! The proto3 JSON mapping of the API's messages, as protojson defines it.
//!
//! `build.rs` generates an implementation of [`JsonMessage`] for each message. Readers accept both spellings of a
//! field's name, skip unknown fields, and treat `null` as unset. They reject duplicate fields, and several members of a
//! oneof. Writers use the names and the order of the .proto files, and omit fields that are unset or zero.

use std::borrow::Cow;

use bytes::Bytes;

use super::{
    scan::{Ignored, JsonError, Scanner},
    write::{self, Array, Object},
};
use crate::base::{error::ApiError, input};

#[allow(clippy::all, unused_variables, reason = "generated code")]
mod generated {
    use super::{Enumeration, JsonError, JsonMessage, Object, Scanner, Seen};

    include!(concat!(env!("OUT_DIR"), "/json.rs"));
}
#[cfg(any(test, fuzzing))]
pub(crate) use self::generated::REWRITERS;

/// A message with a JSON mapping.
pub(crate) trait JsonMessage: Default {
    /// True if the message is read so often that it gets its own copy of the loop over the fields.
    const IS_FREQUENT: bool;

    /// Reads the value of a field.
    fn read_field(&mut self, name: &str, seen: &mut Seen, scanner: &mut Scanner<'_>) -> Result<(), JsonError>;

    /// Writes all fields that are set.
    fn write_fields(&self, object: &mut Object<'_>);
}

/// An enum whose values have names in JSON.
pub(crate) trait Enumeration {
    fn number_of(name: &str) -> Option<i32>;
    fn name_of(number: i32) -> Option<&'static str>;
}

/// The value of a field.
pub(crate) trait Value: Sized {
    fn read(scanner: &mut Scanner<'_>) -> Result<Self, JsonError>;
    /// Returns true if the field is omitted.
    fn is_unset(&self) -> bool;
    fn write(&self, out: &mut Vec<u8>);
}

/// Like [`read_request`], without a limit.
#[cfg(any(test, fuzzing, feature = "instructions"))]
pub(crate) fn read<M: JsonMessage>(text: &[u8]) -> Result<M, ApiError> {
    Ok(read_first(&mut Scanner::new(text))?)
}

/// Reads a message with at most `items_max` list items from the first JSON value of `text`. A text without a value is an
/// empty message. Also returns the ignored parts of the text.
pub(crate) fn read_request<M: JsonMessage>(
    text: &[u8],
    items_max: usize,
    too_many_items: fn() -> ApiError,
) -> Result<(M, Vec<Ignored>), ApiError> {
    let text = as_utf8(text)?;
    let mut scanner = Scanner::new(&text);
    scanner.items_left = Some(items_max);
    match read_first(&mut scanner) {
        Ok(request) => Ok((request, scanner.into_ignored())),
        Err(_) if scanner.items_left.is_none() => Err(too_many_items()),
        Err(error) => Err(error.into()),
    }
}

/// Like [`read_request`], for a response. An unknown name of an enum value is an error, and not the default value.
pub(crate) fn read_response<M: JsonMessage>(text: &[u8]) -> Result<M, ApiError> {
    let (message, ignored) = read_request(text, usize::MAX, || ApiError::TooManyOps)?;
    match ignored.iter().find(|part| matches!(part, Ignored::EnumName(_))) {
        Some(Ignored::EnumName(name)) => Err(ApiError::Malformed(format!("unknown enum value {name:?}"))),
        _ => Ok(message),
    }
}

/// Converts a text with a byte order mark to plain UTF-8.
pub(crate) fn as_utf8(text: &[u8]) -> Result<Cow<'_, [u8]>, ApiError> {
    if text.first() == Some(&b'{') {
        return Ok(Cow::Borrowed(text));
    }
    input::text::normalize(text).map_err(|error| ApiError::Malformed(format!("malformed request: {error}")))
}

fn read_first<M: JsonMessage>(scanner: &mut Scanner<'_>) -> Result<M, JsonError> {
    if scanner.at_end() { Ok(M::default()) } else { M::read(scanner) }
}

/// A function that reads the value of a named field.
type FieldReader<'a> = dyn FnMut(&mut Scanner<'_>, &str) -> Result<(), JsonError> + 'a;

#[inline(never)]
fn read_rare_object(scanner: &mut Scanner<'_>, field: &mut FieldReader<'_>) -> Result<(), JsonError> {
    scanner.object(field)
}

/// Reads a message, and writes it again.
#[cfg(any(test, fuzzing))]
pub(crate) fn rewrite<M: JsonMessage>(text: &[u8]) -> Result<Vec<u8>, ApiError> {
    let mut out = Vec::new();
    read::<M>(text)?.write(&mut out);
    Ok(out)
}

impl<M: JsonMessage> Value for M {
    fn read(scanner: &mut Scanner<'_>) -> Result<M, JsonError> {
        let (mut message, mut seen) = (M::default(), Seen::default());
        let mut field = |scanner: &mut Scanner<'_>, name: &str| message.read_field(name, &mut seen, scanner);
        if M::IS_FREQUENT { scanner.object(field) } else { read_rare_object(scanner, &mut field) }?;
        Ok(message)
    }

    fn is_unset(&self) -> bool {
        false
    }

    fn write(&self, out: &mut Vec<u8>) {
        let mut object = Object::begin(out);
        self.write_fields(&mut object);
        object.end();
    }
}

impl<T: Value> Value for Option<T> {
    fn read(scanner: &mut Scanner<'_>) -> Result<Option<T>, JsonError> {
        T::read(scanner).map(Some)
    }

    fn is_unset(&self) -> bool {
        self.is_none()
    }

    fn write(&self, out: &mut Vec<u8>) {
        if let Some(value) = self {
            value.write(out);
        }
    }
}

impl<T: Value> Value for Vec<T> {
    fn read(scanner: &mut Scanner<'_>) -> Result<Vec<T>, JsonError> {
        let mut items = Vec::new();
        scanner.array(|scanner| {
            scanner.count_item()?;
            items.push(T::read(scanner)?);
            Ok(())
        })?;
        Ok(items)
    }

    fn is_unset(&self) -> bool {
        self.is_empty()
    }

    fn write(&self, out: &mut Vec<u8>) {
        let mut array = Array::begin(out);
        self.iter().for_each(|item| item.write(array.item()));
        array.end();
    }
}

/// Implements [`Value`] for a type whose default value is omitted.
macro_rules! scalar {
    ($type:ty, $read:expr, $write:expr) => {
        impl Value for $type {
            fn read(scanner: &mut Scanner<'_>) -> Result<$type, JsonError> {
                $read(scanner)
            }

            fn is_unset(&self) -> bool {
                *self == <$type>::default()
            }

            fn write(&self, out: &mut Vec<u8>) {
                $write(out, self);
            }
        }
    };
}

scalar!(bool, Scanner::bool, |out, value: &bool| write::bool(out, *value));
scalar!(u32, |scanner: &mut Scanner<'_>| scanner.integer("uint32"), |out, value: &u32| write::number(out, *value));
scalar!(i64, |scanner: &mut Scanner<'_>| scanner.integer("int64"), |out, value: &i64| write::quoted_number(
    out, *value
));
scalar!(u64, |scanner: &mut Scanner<'_>| scanner.integer("uint64"), |out, value: &u64| write::quoted_number(
    out, *value
));
scalar!(String, |scanner: &mut Scanner<'_>| scanner.string().map(Into::into), write::string);
scalar!(Bytes, Scanner::bytes, write::bytes);

impl Object<'_> {
    /// Writes a field, unless it is unset or zero.
    pub(crate) fn value(&mut self, name: &str, value: &impl Value) {
        if !value.is_unset() {
            value.write(self.name(name));
        }
    }

    /// Writes a member of a oneof, even if it is zero.
    pub(crate) fn member(&mut self, name: &str, value: &impl Value) {
        value.write(self.name(name));
    }

    /// Writes the name of an enum value, or its number if it has no name. Omits zero.
    pub(crate) fn enumeration<E: Enumeration>(&mut self, name: &str, number: &i32) {
        if *number != 0 {
            enumeration::<E>(self.name(name), *number);
        }
    }

    /// Writes a list of enum values, unless it is empty.
    pub(crate) fn enumerations<E: Enumeration>(&mut self, name: &str, numbers: &[i32]) {
        if !numbers.is_empty() {
            let mut array = Array::begin(self.name(name));
            numbers.iter().for_each(|number| enumeration::<E>(array.item(), *number));
            array.end();
        }
    }
}

fn enumeration<E: Enumeration>(out: &mut Vec<u8>, value: i32) {
    match E::name_of(value) {
        Some(name) => write::string(out, name),
        None => write::number(out, value),
    }
}

/// Fields and oneofs that were already read from an object, to detect duplicates.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    fields: u128,
    oneofs: u32,
}

impl Seen {
    /// Reads the value of the field with the index `field`.
    fn value<T: Value>(&mut self, field: u32, scanner: &mut Scanner<'_>, target: &mut T) -> Result<(), JsonError> {
        if self.begin(field, scanner)? {
            *target = T::read(scanner)?;
        }
        Ok(())
    }

    /// Reads the value of a field that belongs to the oneof with the index `oneof`.
    fn member<T: Value>(
        &mut self,
        oneof: u32,
        field: u32,
        scanner: &mut Scanner<'_>,
        set: impl FnOnce(T),
    ) -> Result<(), JsonError> {
        if !self.begin(field, scanner)? {
            return Ok(());
        }
        if self.oneofs & 1 << oneof != 0 {
            return Err(scanner.error("second member of a oneof"));
        }
        self.oneofs |= 1 << oneof;
        set(T::read(scanner)?);
        Ok(())
    }

    /// Reads the value of an enum field. An unknown name leaves it unset.
    fn enumeration<E: Enumeration>(
        &mut self,
        field: u32,
        scanner: &mut Scanner<'_>,
        target: &mut i32,
    ) -> Result<(), JsonError> {
        if self.begin(field, scanner)?
            && let Some(number) = scanner.enumeration(E::number_of)?
        {
            *target = number;
        }
        Ok(())
    }

    /// Reads a list of enum values, and skips unknown names.
    fn enumerations<E: Enumeration>(
        &mut self,
        field: u32,
        scanner: &mut Scanner<'_>,
        target: &mut Vec<i32>,
    ) -> Result<(), JsonError> {
        if self.begin(field, scanner)? {
            scanner.array(|scanner| {
                target.extend(scanner.enumeration(E::number_of)?);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Returns false if the value is `null`, which leaves the field unset.
    fn begin(&mut self, field: u32, scanner: &mut Scanner<'_>) -> Result<bool, JsonError> {
        let bit = 1 << field;
        if self.fields & bit != 0 {
            return Err(scanner.error("duplicate field"));
        }
        self.fields |= bit;
        Ok(!scanner.null()?)
    }
}
