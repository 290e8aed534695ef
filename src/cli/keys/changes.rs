//! Changes as text and as JSON.

use std::io;

use serde::Serialize;

use super::text::{EntryJson, NameJson, shown, value_at, write, write_json};
use crate::cli::{
    client::{Change, ChangeKind},
    terminal,
};

/// A change as JSON, with the field names of `/kv`.
#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum ChangeJson<'a> {
    Put(EntryJson<'a>),
    Delete {
        #[serde(flatten)]
        name: NameJson<'a>,
        revision: i64,
    },
}

pub(super) fn write_change_json(change: &Change) -> io::Result<()> {
    let entry = &change.entry;
    write_json(&match change.kind {
        ChangeKind::Put => ChangeJson::Put(EntryJson::new(entry)),
        ChangeKind::Delete => ChangeJson::Delete { name: NameJson::new(&entry.key), revision: entry.mod_revision },
    })
}

/// Writes a change as a line: `begin`, revision, kind, key and value.
pub(super) fn write_change(begin: &str, change: &Change) -> io::Result<()> {
    let mut line = begin.to_owned() + &summary(change);
    if change.kind == ChangeKind::Put {
        line += "  ";
        line += &value_at(line.chars().count(), &change.entry.value);
    }
    write((line + "\n").as_bytes())
}

pub(super) fn write_change_without_value(change: &Change) -> io::Result<()> {
    write((summary(change) + "\n").as_bytes())
}

fn summary(change: &Change) -> String {
    let key = terminal::field(&shown(&change.entry.key));
    format!("{}  {}  {key}", change.entry.mod_revision, change.kind.name())
}
