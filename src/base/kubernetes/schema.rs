//! Looks up kinds and messages in the generated table `schema.txt`.
//!
//! The lines of the table are sorted by their first word, so a binary search works on the text itself.

pub(super) const TABLE: &str = include_str!("schema.txt");
pub(super) const OBJECT_META: &str = "meta/v1.ObjectMeta";

#[derive(Clone, Copy)]
pub(super) struct Field {
    pub(super) number: u64,
    /// Name in JSON. It is empty for an embedded message, whose fields appear in the outer object.
    pub(super) name: &'static str,
    pub(super) presence: Presence,
    pub(super) shape: Shape,
    pub(super) content: Content,
}

/// The JSON of a field that is absent or zero.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    ZeroIfAbsent,
    NullIfAbsent,
    OmittedIfAbsent,
    OmittedIfZero,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Single,
    List,
    Map,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    String,
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    Time,
    MicroTime,
    Duration,
    Quantity,
    IntOrString,
    /// A message around a document in JSON, CBOR or protobuf.
    Raw,
    /// A message around a list of strings.
    Strings,
    /// A message that is shown as its last field that is not null.
    OneOf(&'static str),
    Message(&'static str),
}

/// Returns the name of the message of a kind.
pub(super) fn message_of(api_version: &str, kind: &str) -> Option<&'static str> {
    find(&format!("{kind}@{api_version}"))
}

pub(super) fn fields_of(message: &str) -> impl Iterator<Item = Field> + use<> {
    find(message).unwrap_or_default().split(' ').filter_map(parse_field)
}

/// Returns the rest of the line that starts with this word.
pub(super) fn find(word: &str) -> Option<&'static str> {
    let mut lines = TABLE;
    while !lines.is_empty() {
        let start = memchr::memrchr(b'\n', &lines.as_bytes()[..lines.len() / 2]).map_or(0, |end| end + 1);
        let (line, after) = lines[start..].split_once('\n')?;
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        if word == first {
            return Some(rest);
        }
        lines = if word < first { &lines[..start] } else { after };
    }
    None
}

fn parse_field(word: &'static str) -> Option<Field> {
    let (number, rest) = word.split_once(':')?;
    let (name, rest) = rest.split_at(rest.find(['=', '*', '?', '~'])?);
    let (presence, rest) = match rest.split_at(1) {
        ("=", rest) => (Presence::ZeroIfAbsent, rest),
        ("*", rest) => (Presence::NullIfAbsent, rest),
        ("?", rest) => (Presence::OmittedIfAbsent, rest),
        (_, rest) => (Presence::OmittedIfZero, rest),
    };
    let (shape, rest) = match rest.split_at_checked(2)? {
        ("[]", rest) => (Shape::List, rest),
        ("{}", rest) => (Shape::Map, rest),
        _ => (Shape::Single, rest),
    };
    let content = match rest {
        "string" => Content::String,
        "bytes" => Content::Bytes,
        "bool" => Content::Bool,
        "int32" => Content::Int32,
        "int64" => Content::Int64,
        "double" => Content::Double,
        "time" => Content::Time,
        "microtime" => Content::MicroTime,
        "duration" => Content::Duration,
        "quantity" => Content::Quantity,
        "intorstring" => Content::IntOrString,
        "raw" => Content::Raw,
        "strings" => Content::Strings,
        _ => rest.strip_prefix('|').map_or(Content::Message(rest), Content::OneOf),
    };
    Some(Field { number: number.parse().ok()?, name, presence, shape, content })
}
