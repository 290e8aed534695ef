//! `revgate diff`: shows how a folder has changed since a past state, or how two folders differ.

use std::{ffi::OsString, io, str};

use clap::{ArgGroup, Args};

use super::{
    comparison::{Comparison, Difference, Sides, Source},
    pair,
    past::PastFlags,
};
use crate::{
    api::{
        JsonObject,
        entry_json::{self, Values},
    },
    base::proto::mvccpb::KeyValue,
    cli::{
        client::{Client, ClientFlags, CommandError},
        keys::{
            decode::{DecodeFlags, Readable},
            target::Target,
            text::{changed_lines, shown, write_object},
        },
        output::{terminal, write},
    },
};

/// Flags of `revgate diff`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("when").required(true).multiple(true).args(["other", "revision", "at"])))]
pub(in crate::cli) struct DiffFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash, or a key. An empty name stands for all keys.
    #[arg(value_name = "FOLDER/")]
    name: OsString,

    /// Compare with this folder or key, as the new state. --revision, --at and --from then apply to the first name.
    #[arg(value_name = "OTHER/")]
    other: Option<OsString>,

    #[command(flatten)]
    past: PastFlags,

    /// Omit the values.
    #[arg(long, conflicts_with = "decode")]
    keys_only: bool,

    /// Print each difference as JSON, with the old and the new entry.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    decoding: DecodeFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

pub(in crate::cli::keys) async fn run(client: Client, flags: &DiffFlags) -> Result<(), CommandError> {
    let (origin, other) = (Target::new(&flags.name), flags.other.as_deref().map(Target::new));
    other.iter().try_for_each(|other| pair::check_kinds(&origin, other))?;
    let past = flags.past.read(&client, std::slice::from_ref(&origin)).await?;
    let (mut sides, mut revision) = (Sides::of(&origin, past.source(&origin)), 0);
    if let Some(other) = &other {
        match sides.source {
            Source::Backup(revision, []) => return Err(pair::missing_at(&origin, revision)),
            Source::Revision(revision) => _ = pair::check_exists(&client, &origin, revision).await?,
            _ => {}
        }
        (sides.target, revision) = (other, pair::check_exists(&client, other, 0).await?);
        if let Source::Revision(0) = sides.source {
            sides.source = Source::Revision(revision);
        }
    }
    let mut comparison = Comparison::new(&client, sides, revision);
    while let Some(difference) = comparison.next().await? {
        match &difference {
            Difference::OnlyInSource(old) => print(flags, "deleted", &old.key, Some(old), None),
            Difference::OnlyCurrent(new) => print(flags, "created", &new.key, None, Some(new)),
            Difference::Changed { source, current } => {
                print(flags, "changed", &current.key, Some(source), Some(current))
            }
        }?;
    }
    comparison.check_name().await
}

fn print(flags: &DiffFlags, kind: &str, key: &[u8], old: Option<&KeyValue>, new: Option<&KeyValue>) -> io::Result<()> {
    if flags.json {
        let values = if flags.keys_only { Values::Omitted } else { flags.decoding.values() };
        return write_object(|object| {
            object.string("type", kind);
            entry_json::write_key(object, key);
            for (name, entry) in [("old", old), ("new", new)] {
                if let Some(entry) = entry {
                    let mut fields = JsonObject::begin(object.name(name));
                    entry_json::write_fields(&mut fields, entry.into(), values);
                    fields.end();
                }
            }
        });
    }
    let mut text = format!("{kind}  {}", terminal::field(&shown(key)));
    if let Some((old, new)) = old.zip(new).filter(|(old, new)| old.lease != new.lease) {
        let lease = |id: i64| if id == 0 { "none".to_owned() } else { id.to_string() };
        text += &format!("  (lease: {}, was {})", lease(new.lease), lease(old.lease));
    }
    let [old_object, new_object] = [old, new].map(|entry| flags.decoding.read(entry?));
    text += &new_object.as_ref().map(|new| new.author(old_object.as_ref())).unwrap_or_default();
    text += "\n";
    let [old, new] = [old, new].map(|entry| entry.map_or(&[][..], |entry| &entry.value));
    if !flags.keys_only && old != new {
        text += &match (&old_object, &new_object) {
            (None, None) => changed_values(old, new),
            (Some(old @ Readable::Object { .. }), Some(new @ Readable::Object { .. })) => new.since(Some(old)),
            _ => {
                old_object.as_ref().map_or_else(|| whole('-', old), |object| object.lines("-"))
                    + &new_object.as_ref().map_or_else(|| whole('+', new), |object| object.lines("+"))
            }
        };
    }
    write(text.as_bytes())
}

/// Returns the lines that differ. A value that is not text is shown by its size.
fn changed_values(old: &[u8], new: &[u8]) -> String {
    if let Some((old, new)) = as_text(old).zip(as_text(new)) {
        let lines = changed_lines(old, new);
        return if lines.is_empty() { "(only the newline at the end differs)\n".to_owned() } else { lines };
    }
    whole('-', old) + &whole('+', new)
}

fn whole(sign: char, value: &[u8]) -> String {
    match as_text(value) {
        Some(text) => text.split_terminator('\n').map(|line| format!("{sign}{line}\n")).collect(),
        None => format!("{sign}(binary, {} bytes)\n", value.len()),
    }
}

fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| !text.contains('\0'))
}
