//! Settings as a tree, and their conversion to keys: an object becomes a folder, and a list one key with JSON.

use std::collections::HashMap;

use serde_json::Value;

use crate::{
    cli::{
        keys::text::shown,
        output,
        yaml::{FileError, invalid},
    },
    proto::mvccpb::KeyValue,
};

/// Maximum depth of nested objects and lists.
const DEPTH_MAX: usize = 64;
/// Maximum size of all full names, in bytes. Each of them repeats the names of its folders.
const NAMES_BYTES_MAX: usize = 1 << 30;

/// A value in a file.
#[derive(Clone, Debug)]
pub(super) enum Node {
    Null,
    Text(String),
    /// A number or a boolean, as it is written. The text is valid JSON.
    Literal(String),
    List(Vec<Node>),
    Object(Vec<Field>),
}

/// A named value.
#[derive(Clone, Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) line: usize,
    pub(super) value: Node,
}

pub(super) fn check_depth(depth: usize, line: usize) -> Result<(), FileError> {
    if depth > DEPTH_MAX { invalid(line, format!("at most {DEPTH_MAX} levels are allowed")) } else { Ok(()) }
}

/// Fails at the first name that has occurred before. Each name comes with its line.
pub(super) fn check_unique<'n>(names: impl Iterator<Item = (&'n [u8], usize)>) -> Result<(), FileError> {
    let mut lines = HashMap::new();
    for (name, line) in names {
        if let Some(first) = lines.insert(name, line) {
            return invalid(line, format!("{} repeats the name in line {first}: remove one of them", shown(name)));
        }
    }
    Ok(())
}

/// Fails if two fields of an object have the same name.
pub(super) fn check_fields(fields: &[Field]) -> Result<(), FileError> {
    check_unique(fields.iter().map(|field| (field.name.as_bytes(), field.line)))
}

/// Returns the keys of an object below a folder, each with its line.
pub(super) fn flatten(fields: Vec<Field>, folder: &[u8]) -> Result<Vec<(KeyValue, usize)>, FileError> {
    let mut flat = Flat::default();
    flat.add(fields, folder)?;
    if let Some(&first) = flat.nulls.first() {
        let (entry, line) = &flat.entries[first];
        let others = if flat.nulls.len() > 1 { format!(", like {} more", flat.nulls.len() - 1) } else { String::new() };
        output::warn(format!("line {line}: {} is null, and gets an empty value{others}", shown(&entry.key)));
    }
    Ok(flat.entries)
}

#[derive(Default)]
struct Flat {
    entries: Vec<(KeyValue, usize)>,
    /// Positions of the entries that were null.
    nulls: Vec<usize>,
    names_bytes: usize,
}

impl Flat {
    fn add(&mut self, fields: Vec<Field>, folder: &[u8]) -> Result<(), FileError> {
        for Field { name, line, value } in fields {
            let key = [folder, name.as_bytes()].concat();
            self.names_bytes += key.len();
            if self.names_bytes > NAMES_BYTES_MAX {
                return invalid(line, "the full names of the keys exceed 1 GiB: split the file");
            }
            let value = match value {
                Node::Object(fields) => {
                    self.add(fields, &[&key[..], b"/"].concat())?;
                    continue;
                }
                Node::Null => {
                    self.nulls.push(self.entries.len());
                    String::new()
                }
                Node::Text(text) | Node::Literal(text) => text,
                list @ Node::List(_) => json(list),
            };
            self.entries.push((KeyValue { key: key.into(), value: value.into(), ..Default::default() }, line));
        }
        Ok(())
    }
}

/// Returns compact JSON. `serde_json` would round long numbers, and sort the fields.
fn json(node: Node) -> String {
    match node {
        Node::Null => "null".into(),
        Node::Text(text) => Value::String(text).to_string(),
        Node::Literal(text) => text,
        Node::List(items) => format!("[{}]", Vec::from_iter(items.into_iter().map(json)).join(",")),
        Node::Object(fields) => {
            let pairs = fields.into_iter().map(|field| format!("{}:{}", Value::String(field.name), json(field.value)));
            format!("{{{}}}", Vec::from_iter(pairs).join(","))
        }
    }
}
