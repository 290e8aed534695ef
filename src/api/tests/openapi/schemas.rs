//! JSON schemas for messages, by the rules of the proto3 JSON mapping. They are strict for responses and lenient for
//! requests.

use crate::base::proto::api_fields;
use std::collections::BTreeMap;

use prost_reflect::{Cardinality, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor};
use serde_json_lenient::{Map, Value, json};

use super::texts::Texts;

/// Base64 in responses: the standard alphabet, with padding.
const BASE64_STRICT: &str = "^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$";
/// Base64 in requests: either alphabet, with or without padding.
const BASE64_LENIENT: &str = "^(?:(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}(?:==)?|[A-Za-z0-9+/]{3}=?)?\
                              |(?:[A-Za-z0-9_-]{4})*(?:[A-Za-z0-9_-]{2}(?:==)?|[A-Za-z0-9_-]{3}=?)?)$";

/// The direction of a message: request or response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Request,
    Response,
}

/// Messages that the operations use, by direction and name.
pub(super) struct Schemas<'t> {
    texts: &'t Texts,
    requests: BTreeMap<String, MessageDescriptor>,
    responses: BTreeMap<String, MessageDescriptor>,
}

impl<'t> Schemas<'t> {
    pub(super) fn new(texts: &'t Texts) -> Schemas<'t> {
        Schemas { texts, requests: BTreeMap::new(), responses: BTreeMap::new() }
    }

    /// Adds a message, and the messages that it contains.
    pub(super) fn reach(&mut self, direction: Direction, message: &MessageDescriptor) {
        let reached = match direction {
            Direction::Request => &mut self.requests,
            Direction::Response => &mut self.responses,
        };
        if reached.insert(message.name().to_owned(), message.clone()).is_some() {
            return;
        }
        for field in api_fields(message.fields()) {
            if let Kind::Message(part) = field.kind() {
                self.reach(direction, &part);
            }
        }
    }

    /// Returns a reference to the schema of a message. Call this once all messages are added.
    pub(super) fn reference(&self, direction: Direction, message: &MessageDescriptor) -> Value {
        reference(&self.message_name(direction, message.name()))
    }

    /// Returns the messages, with the names of their schemas.
    pub(super) fn messages(&self) -> impl Iterator<Item = (Direction, String, &MessageDescriptor)> {
        let requests = self.requests.values().map(|message| (Direction::Request, message));
        let responses = self.responses.values().map(|message| (Direction::Response, message));
        requests
            .chain(responses)
            .map(|(direction, message)| (direction, self.message_name(direction, message.name()), message))
    }

    /// Returns all schemas by name.
    pub(super) fn all(&self) -> Map<String, Value> {
        let mut all = BTreeMap::from(scalars());
        for (direction, name, message) in self.messages() {
            for field in api_fields(message.fields()) {
                if let Kind::Enum(names) = field.kind() {
                    all.insert(enum_name(direction, &names), enumeration(direction, &names));
                }
            }
            all.insert(name, self.message(direction, message));
        }
        all.into_iter().collect()
    }

    /// Returns the name of a message's schema. A message that is used in both directions has two schemas.
    fn message_name(&self, direction: Direction, name: &str) -> String {
        let both = self.requests.contains_key(name) && self.responses.contains_key(name);
        if both && direction == Direction::Request { format!("{name}Input") } else { name.to_owned() }
    }

    fn message(&self, direction: Direction, message: &MessageDescriptor) -> Value {
        let mut properties = Map::new();
        for field in api_fields(message.fields()) {
            let mut schema = self.field(direction, &field);
            schema["description"] = self.texts.field(message.name(), field.name()).into();
            if direction == Direction::Request && field.json_name() != field.name() {
                schema["x-lower-camel"] = field.json_name().into();
            }
            properties.insert(field.name().to_owned(), schema);
        }
        let mut schema = json!({
            "type": "object",
            "description": self.texts.message(message.name()),
            "properties": properties,
            "additionalProperties": direction == Direction::Request,
        });
        // Generators take a `oneOf` without types for a union of unknown values.
        for oneof in message.oneofs() {
            let names = Vec::from_iter(api_fields(oneof.fields()).map(|field| field.name().to_owned()));
            for name in &names {
                let others = names.iter().filter(|other| *other != name).map(|other| (other.clone(), json!(false)));
                schema["dependentSchemas"][name] = json!({"properties": Map::from_iter(others)});
            }
        }
        schema
    }

    fn field(&self, direction: Direction, field: &FieldDescriptor) -> Value {
        let one = match (field.kind(), direction) {
            (Kind::Bool, _) => json!({"type": "boolean"}),
            (Kind::Uint32, _) => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
            (Kind::String, _) => json!({"type": "string"}),
            (Kind::Int64, Direction::Request) => reference("Int64Input"),
            (Kind::Int64, Direction::Response) => reference("Int64"),
            (Kind::Uint64, Direction::Request) => reference("Uint64Input"),
            (Kind::Uint64, Direction::Response) => reference("Uint64"),
            (Kind::Bytes, Direction::Request) => reference("BytesInput"),
            (Kind::Bytes, Direction::Response) => reference("Bytes"),
            (Kind::Enum(names), _) => reference(&enum_name(direction, &names)),
            (Kind::Message(message), _) => self.reference(direction, &message),
            (other, _) => panic!("{}: no schema for {other:?}", field.full_name()),
        };
        if field.cardinality() == Cardinality::Repeated { json!({"type": "array", "items": one}) } else { one }
    }
}

/// Returns a reference to a schema of the document.
pub(super) fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Returns the name of an enum's schema: the name of the message that contains the enum, followed by the enum's own.
pub(super) fn enum_name(direction: Direction, names: &EnumDescriptor) -> String {
    let own = names.full_name().strip_prefix(names.package_name()).unwrap().replace('.', "");
    if direction == Direction::Request { format!("{own}Input") } else { own }
}

fn enumeration(direction: Direction, names: &EnumDescriptor) -> Value {
    let texts: Vec<String> = names.values().map(|value| value.name().to_owned()).collect();
    if direction == Direction::Response {
        return json!({"type": "string", "enum": texts, "description": "The first is left out."});
    }
    let numbers: Vec<i32> = names.values().map(|value| value.number()).collect();
    let pairs: Vec<String> = names.values().map(|value| format!("{} = {}", value.name(), value.number())).collect();
    json!({
        "description": format!("By name or number: {}. A name nobody knows counts as left out.", pairs.join(", ")),
        "oneOf": [{"type": "string", "enum": texts}, {"type": "integer", "enum": numbers}],
    })
}

fn scalars() -> [(String, Value); 6] {
    let input = |pattern: &str, minimum: Value, maximum: Value| {
        json!({
            "description": "A 64-bit integer: decimal digits in a string, or a number.",
            "oneOf": [
                {"type": "string", "pattern": pattern},
                {"type": "integer", "minimum": minimum, "maximum": maximum},
            ],
        })
    };
    // The patterns for input allow one digit less than the largest number has, so every match fits into 64 bits.
    [
        (
            "Int64".into(),
            json!({"type": "string", "pattern": "^-?[0-9]{1,19}$", "description": "A signed 64-bit integer."}),
        ),
        (
            "Uint64".into(),
            json!({"type": "string", "pattern": "^[0-9]{1,20}$", "description": "An unsigned 64-bit integer."}),
        ),
        ("Int64Input".into(), input("^(?:0|-?[1-9][0-9]{0,17})$", i64::MIN.into(), i64::MAX.into())),
        ("Uint64Input".into(), input("^(?:0|[1-9][0-9]{0,18})$", 0.into(), u64::MAX.into())),
        (
            "Bytes".into(),
            json!({"type": "string", "contentEncoding": "base64", "pattern": BASE64_STRICT, "description": "Bytes in base64."}),
        ),
        (
            "BytesInput".into(),
            json!({
                "type": "string", "contentEncoding": "base64", "pattern": BASE64_LENIENT,
                "description": "Bytes in base64, in the standard or the URL-safe alphabet, padded or not.",
            }),
        ),
    ]
}
