//! Converts an object in protobuf to the JSON of Kubernetes. Fields that the table lacks are shown by number.

use std::{collections::HashMap, rc::Rc};

use chrono::SecondsFormat;
use serde_json::{Map, Value};

use super::{
    cbor, json,
    limits::{Budget, DEPTH_MAX, DecodeError, descend},
    scalars,
    schema::{self, Content, Field, Presence, Shape},
    secrets,
    wire::{self, Wire},
};

pub(super) const PREFIX: &[u8] = b"k8s\0";
const NAME_BYTES_MAX: usize = 512;

/// The only known field of an unknown kind.
const METADATA: Field = Field {
    number: 1,
    name: "metadata",
    presence: Presence::OmittedIfAbsent,
    shape: Shape::Single,
    content: Content::Message(schema::OBJECT_META),
};

type Object = Map<String, Value>;

pub(super) fn decode(value: &[u8], show_secrets: bool, budget: &mut Budget) -> Result<Value, DecodeError> {
    Converter { budget, messages: HashMap::new(), show_secrets, hides_unknown: false }.envelope(value, 0)
}

struct Converter<'a> {
    budget: &'a mut Budget,
    /// Parsed lines of the table.
    messages: HashMap<&'static str, Rc<[Field]>>,
    show_secrets: bool,
    /// True inside a hidden Secret, where any unknown field may hold its data.
    hides_unknown: bool,
}

impl Converter<'_> {
    fn envelope(&mut self, value: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let envelope = value.strip_prefix(PREFIX).unwrap_or(value);
        let (names, body) = (wire::find_bytes(envelope, 1)?, wire::find_bytes(envelope, 2)?);
        let name = |number| match str::from_utf8(wire::find_bytes(names, number)?) {
            Ok(name) if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok(name),
            _ => Err(DecodeError::Damaged("its apiVersion or its kind is missing or invalid")),
        };
        let (api_version, kind) = (name(1)?, name(2)?);
        let hid_unknown = self.hides_unknown;
        self.hides_unknown |= !self.show_secrets && secrets::is_secret_kind(kind);
        let result = match schema::message_of(api_version, kind) {
            Some(message) => self.known(message, body, depth),
            None => match self.message(&[METADATA], body, depth) {
                Err(DecodeError::Damaged(_)) => self.message(&[], body, depth),
                result => result,
            },
        };
        self.hides_unknown = hid_unknown;
        let mut object = result?;
        for (key, text) in [("apiVersion", api_version), ("kind", kind)] {
            let text = self.budget.string(text, depth)?;
            self.budget.insert(&mut object, key, text.into(), depth)?;
        }
        Ok(object.into())
    }

    fn fields_of(&mut self, message: &'static str) -> Rc<[Field]> {
        Rc::clone(self.messages.entry(message).or_insert_with(|| schema::fields_of(message).collect()))
    }

    fn known(&mut self, message: &'static str, bytes: &[u8], depth: usize) -> Result<Object, DecodeError> {
        let fields = self.fields_of(message);
        self.message(&fields, bytes, depth)
    }

    fn message(&mut self, fields: &[Field], bytes: &[u8], depth: usize) -> Result<Object, DecodeError> {
        let depth = descend(depth)?;
        let mut object = Object::new();
        // Only the last occurrence of a single field counts, so its conversion waits for the end of the message.
        let mut singles = vec![None; fields.len()];
        for item in wire::fields(bytes) {
            let (number, wire) = item?;
            match fields.iter().zip(&mut singles).find(|(field, _)| field.number == number) {
                Some((Field { shape: Shape::Single, .. }, single)) => *single = Some(wire),
                Some((field, _)) => self.add_element(&mut object, field, wire, depth)?,
                None => self.add_unknown(&mut object, number, wire, depth)?,
            }
        }
        for (field, wire) in fields.iter().zip(singles) {
            let value = match (wire, field.presence) {
                (None, Presence::NullIfAbsent) if !object.contains_key(field.name) => Value::Null,
                (Some(_), _) | (None, Presence::ZeroIfAbsent) => self.value(field.content, wire, depth)?,
                (None, _) => continue,
            };
            match value {
                Value::Object(embedded) if field.name.is_empty() => object.extend(embedded),
                value if field.presence == Presence::OmittedIfZero && is_zero(&value) => {}
                value => self.budget.insert(&mut object, field.name, value, depth)?,
            }
        }
        Ok(object)
    }

    /// Adds to the list or the map of a field.
    fn add_element(&mut self, object: &mut Object, field: &Field, wire: Wire, depth: usize) -> Result<(), DecodeError> {
        if !object.contains_key(field.name) {
            let empty = if field.shape == Shape::Map { Object::new().into() } else { Value::Array(Vec::new()) };
            self.budget.insert(object, field.name, empty, depth)?;
        }
        let depth = descend(depth)?;
        match (object.get_mut(field.name), wire, field.content) {
            (Some(Value::Object(map)), Wire::Bytes(entry), content) => {
                let value = self.value(content, wire::find(entry, 2)?, depth)?;
                self.budget.insert(map, &String::from_utf8_lossy(wire::find_bytes(entry, 1)?), value, depth)
            }
            (Some(Value::Array(list)), Wire::Bytes(mut packed), Content::Bool | Content::Int32 | Content::Int64) => {
                while !packed.is_empty() {
                    let value =
                        self.value(field.content, Some(Wire::Varint(wire::take_varint(&mut packed)?)), depth)?;
                    self.budget.push(list, value, depth)?;
                }
                Ok(())
            }
            (Some(Value::Array(list)), wire, content) => {
                let value = self.value(content, Some(wire), depth)?;
                self.budget.push(list, value, depth)
            }
            _ => Err(wire::WRONG_TYPE),
        }
    }

    /// Converts one value. `None` gives the zero value of the type.
    fn value(&mut self, content: Content, wire: Option<Wire>, depth: usize) -> Result<Value, DecodeError> {
        let integer = || wire.map_or(Ok(0), Wire::varint).map(u64::cast_signed);
        let bytes = || wire.map_or(Ok(&[][..]), Wire::bytes);
        match content {
            Content::Bool => Ok((integer()? != 0).into()),
            Content::Int32 => Ok((integer()? as i32).into()),
            Content::Int64 => Ok(integer()?.into()),
            Content::Double => match wire.unwrap_or(Wire::Fixed64(0)) {
                Wire::Fixed64(bits) => scalars::double(f64::from_bits(bits)),
                _ => Err(wire::WRONG_TYPE),
            },
            Content::String => self.text(bytes()?, depth),
            Content::Bytes => self.budget.base64(bytes()?),
            Content::Time => self.time(bytes()?, SecondsFormat::Secs),
            Content::MicroTime => self.time(bytes()?, SecondsFormat::Micros),
            Content::Duration => self.text(scalars::duration(wire::find_integer(bytes()?, 1)?).as_bytes(), depth),
            Content::Quantity => self.text(wire::find(bytes()?, 1)?.map_or(Ok(&b"0"[..]), Wire::bytes)?, depth),
            Content::IntOrString => match wire::find_integer(bytes()?, 1)? {
                0 => Ok((wire::find_integer(bytes()?, 2)? as i32).into()),
                _ => self.text(wire::find_bytes(bytes()?, 3)?, depth),
            },
            Content::Raw => self.document(wire::find_bytes(bytes()?, 1)?, depth),
            Content::Strings => self.strings(bytes()?, descend(depth)?),
            Content::OneOf(message) => {
                let fields = self.fields_of(message);
                let mut choices = self.message(&fields, bytes()?, depth)?;
                let mut values = fields.iter().rev().filter_map(|field| choices.remove(field.name));
                Ok(values.find(|value| !value.is_null()).unwrap_or_default())
            }
            Content::Message(message) => self.known(message, bytes()?, depth).map(Value::Object),
        }
    }

    /// Converts a string. Kubernetes stores every empty string and most are then omitted, so they cost no budget.
    fn text(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        if bytes.is_empty() { Ok("".into()) } else { self.budget.text(bytes, depth) }
    }

    fn time(&mut self, message: &[u8], precision: SecondsFormat) -> Result<Value, DecodeError> {
        scalars::time(message, precision)?.map_or(Ok(Value::Null), |text| self.text(text.as_bytes(), 0))
    }

    fn strings(&mut self, message: &[u8], depth: usize) -> Result<Value, DecodeError> {
        let mut list = Vec::new();
        for item in wire::fields(message) {
            let text = self.text(item?.1.bytes()?, depth)?;
            self.budget.push(&mut list, text, depth)?;
        }
        Ok(list.into())
    }

    /// Converts an embedded document, such as the managed fields or the data of a ControllerRevision.
    fn document(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        if bytes.is_empty() {
            Ok(Value::Null)
        } else if bytes.starts_with(PREFIX) {
            self.envelope(bytes, depth)
        } else if bytes.starts_with(cbor::PREFIX) {
            cbor::decode(bytes, depth, self.budget)
        } else {
            json::decode(bytes, depth, self.budget)
        }
    }

    /// Adds a field under its number. A number that occurs more than once becomes a list.
    fn add_unknown(&mut self, object: &mut Object, number: u64, wire: Wire, depth: usize) -> Result<(), DecodeError> {
        // One level is kept free for the list.
        let inner = descend(depth)?;
        let value = match wire {
            Wire::Varint(value) => value.cast_signed().into(),
            Wire::Fixed64(value) => value.into(),
            Wire::Fixed32(value) => value.into(),
            Wire::Bytes(bytes) => self.guess(bytes, inner)?,
        };
        let key = number.to_string();
        match object.get_mut(&key) {
            None => self.budget.insert(object, &key, value, depth),
            Some(Value::Array(list)) => self.budget.push(list, value, inner),
            Some(first) => {
                let mut list = Vec::new();
                self.budget.push(&mut list, first.take(), inner)?;
                self.budget.push(&mut list, value, inner)?;
                *first = list.into();
                Ok(())
            }
        }
    }

    /// Shows bytes of an unknown type as a text, as a message, or else in base64.
    fn guess(&mut self, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
        if self.hides_unknown {
            return secrets::placeholder(bytes.len(), self.budget);
        }
        let is_printable = |c: char| !c.is_control() || matches!(c, '\n' | '\r' | '\t');
        let is_text = str::from_utf8(bytes).is_ok_and(|text| text.chars().all(is_printable));
        // A newline is also the tag of a string in field 1.
        let may_be_message = (!is_text || bytes.starts_with(b"\n")) && depth + 2 <= DEPTH_MAX;
        if may_be_message && wire::fields(bytes).all(|field| field.is_ok()) {
            self.message(&[], bytes, depth).map(Value::Object)
        } else if is_text {
            self.text(bytes, depth)
        } else {
            self.budget.base64(bytes)
        }
    }
}

fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(_) => false,
    }
}
