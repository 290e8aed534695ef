//! `revgate export`: prints a folder at one revision as JSON lines.

use std::{ffi::OsString, io};

use clap::Args;

use super::{
    formats::{CONTINUED, FIRST_CONTINUED},
    pair::missing_at,
    past::{Past, PastFlags},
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
            missing::missing,
            moment::read_error,
            pages::Pages,
            target::Target,
            text::{shown, write_object},
        },
        output,
    },
};

/// Size of the lines that are written together, in bytes.
const WRITE_BYTES: usize = 64 << 10;

/// Flags of `revgate export`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ExportFlags<const LAZY: bool = true> {
    /// Folder, which ends in a slash, or a key. An empty name stands for all keys.
    #[arg(value_name = "FOLDER/")]
    name: OsString,

    #[command(flatten)]
    past: PastFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

pub(in crate::cli::keys) async fn run(client: Client, flags: &ExportFlags) -> Result<(), CommandError> {
    let target = Target::new(&flags.name);
    let Past { revision, entries, .. } = flags.past.read(&client, std::slice::from_ref(&target)).await?;
    let mut lines = Lines::default();
    match entries.as_deref() {
        Some([]) => {
            let what = if target.name().is_empty() { "no keys".into() } else { format!("no {}", shown(target.name())) };
            return Err(CommandError::No(format!("the backup has {what} at revision {revision}")));
        }
        Some(entries) => return Ok(lines.extend(entries).and_then(|()| lines.end())?),
        None => {}
    }
    let mut pages = Pages::new(&client, &target, revision, false);
    let mut is_empty = true;
    loop {
        let entries = match pages.next().await {
            Ok(Some(entries)) => entries,
            Ok(None) => break,
            Err(error) => {
                if !is_empty {
                    // Unlike the marks, this line survives `jq`, and stops the import of an earlier release.
                    drop(write_object(|object| object.string("error", "the export is incomplete")));
                }
                return Err(read_error(&client, &target, revision, error).await);
            }
        };
        is_empty &= entries.is_empty();
        lines.extend(&entries)?;
    }
    match (is_empty, target.name(), revision) {
        (false, ..) => Ok(lines.end()?),
        (true, b"", _) => Err(CommandError::No(format!("the store has no keys at revision {}", pages.revision()))),
        (true, name, 0) => Err(missing(&client, name).await),
        (true, ..) => Err(missing_at(&target, revision)),
    }
}

/// The output. It holds back one entry, until it is known if another one follows.
#[derive(Default)]
struct Lines {
    held: Option<KeyValue>,
    has_begun: bool,
}

impl Lines {
    fn extend(&mut self, entries: &[KeyValue]) -> io::Result<()> {
        let mut text = String::new();
        for entry in entries {
            text += &self.release(if self.has_begun { CONTINUED } else { FIRST_CONTINUED });
            self.held = Some(entry.clone());
            if text.len() >= WRITE_BYTES {
                output::write(text.as_bytes())?;
                text.clear();
            }
        }
        output::write(text.as_bytes())
    }

    fn end(&mut self) -> io::Result<()> {
        output::write(self.release("").as_bytes())
    }

    /// Returns the line of the held entry, or nothing before the first entry.
    fn release(&mut self, mark: &str) -> String {
        let (Some(entry), mut json) = (self.held.take(), Vec::new()) else { return String::new() };
        let mut object = JsonObject::begin(&mut json);
        entry_json::write_fields(&mut object, (&entry).into(), Values::raw_if(true));
        object.end();
        json.splice(json.len() - 1..json.len() - 1, mark.bytes());
        self.has_begun = true;
        output::json_line(&json)
    }
}
