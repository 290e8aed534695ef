//! Changes as text and as JSON.

use std::io;

use super::{
    decode::Readable,
    stamps::Stamp,
    text::{shown, value_at, write_object},
};
use crate::{
    api::{
        entry_json::{self, Values},
        json_write,
    },
    cli::{
        client::Change,
        output::{terminal, write},
    },
};

/// Writes a change in the JSON format of `/kv`.
pub(super) fn write_change_json(
    Change { is_deletion, entry }: &Change,
    stamp: &Stamp,
    values: Values,
) -> io::Result<()> {
    write_object(|object| {
        object.string("type", if *is_deletion { "delete" } else { "put" });
        if *is_deletion {
            entry_json::write_key(object, &entry.key);
            json_write::number(object.name("revision"), entry.mod_revision);
        } else {
            entry_json::write_fields(object, entry.into(), values);
        }
        for (name, text) in [("time", &stamp.time), ("user", &stamp.user)] {
            if let Some(text) = text {
                object.string(name, text);
            }
        }
    })
}

/// Writes a change as a line: `begin`, revision, kind, key and value.
pub(super) fn write_change(begin: &str, change: &Change) -> io::Result<()> {
    let mut line = begin.to_owned() + &summary(change);
    if !change.is_deletion {
        line += "  ";
        line += &value_at(line.chars().count(), &change.entry.value);
    }
    write((line + "\n").as_bytes())
}

pub(super) fn write_change_without_value(begin: &str, change: &Change) -> io::Result<()> {
    write(format!("{begin}{}\n", summary(change)).as_bytes())
}

/// Writes a change as a line with its field manager, followed by the differences from `previous`, or the whole object.
pub(super) fn write_decoded_change(
    begin: &str,
    change: &Change,
    previous: Option<&Readable>,
    current: &Readable,
) -> io::Result<()> {
    write(format!("{begin}{}{}\n{}", summary(change), current.author(previous), current.since(previous)).as_bytes())
}

fn summary(change: &Change) -> String {
    let key = terminal::field(&shown(&change.entry.key));
    format!("{}  {}  {key}", change.entry.mod_revision, change.command())
}
