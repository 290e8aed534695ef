//! Reads JSON within a budget. Custom resources and managed fields are stored as JSON.

use std::fmt;

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use super::limits::{Budget, DecodeError, descend};

pub(super) fn decode(text: &[u8], depth: usize, budget: &mut Budget) -> Result<Value, DecodeError> {
    let mut parser = serde_json::Deserializer::from_slice(text);
    let mut exceeded = None;
    let result = Builder { budget, exceeded: &mut exceeded, depth }.deserialize(&mut parser);
    result.and_then(|value| parser.end().map(|()| value)).map_err(|_| exceeded.unwrap_or(INVALID))
}

const INVALID: DecodeError = DecodeError::Damaged("invalid JSON");

struct Builder<'a> {
    budget: &'a mut Budget,
    /// The limit that ended the parsing. The errors of serde carry only text.
    exceeded: &'a mut Option<DecodeError>,
    depth: usize,
}

impl Builder<'_> {
    fn at(&mut self, depth: usize) -> Builder<'_> {
        Builder { budget: self.budget, exceeded: self.exceeded, depth }
    }

    fn check<T, E: de::Error>(&mut self, step: impl FnOnce(&mut Budget) -> Result<T, DecodeError>) -> Result<T, E> {
        step(self.budget).map_err(|error| E::custom(self.exceeded.insert(error)))
    }
}

impl<'de> DeserializeSeed<'de> for Builder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Builder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E: de::Error>(mut self, text: &str) -> Result<Value, E> {
        let depth = self.depth;
        self.check(|budget| budget.string(text, depth)).map(Value::String)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<Value, A::Error> {
        let outer = self.depth;
        let depth = self.check(|_| descend(outer))?;
        let mut list = Vec::new();
        while let Some(value) = elements.next_element_seed(self.at(depth))? {
            self.check(|budget| budget.push(&mut list, value, depth))?;
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Value, A::Error> {
        let outer = self.depth;
        let depth = self.check(|_| descend(outer))?;
        let mut map = Map::new();
        while let Some(key) = entries.next_key::<String>()? {
            let value = entries.next_value_seed(self.at(depth))?;
            self.check(|budget| budget.insert(&mut map, &key, value, depth))?;
        }
        Ok(map.into())
    }
}
