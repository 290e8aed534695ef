//! Converts settings to keys: an object becomes a folder, and a list one key with JSON.

use serde_json::Value;

use crate::{
    base::{
        input::tree::{Field, FileError, Node, invalid},
        proto::mvccpb::KeyValue,
    },
    cli::{keys::text::shown, output},
};

/// Maximum size of all full names, in bytes. Each of them repeats the names of its folders.
const NAMES_BYTES_MAX: usize = 1 << 30;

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
pub(super) fn json(node: Node) -> String {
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
