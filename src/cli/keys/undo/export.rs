//! `revgate export`: prints a folder at one revision as JSON lines.

use std::ffi::OsString;

use clap::Args;

use super::past::{Past, PastFlags};
use crate::cli::{
    client::{Client, ClientFlags, CommandError},
    keys::{
        missing::missing,
        moment::read_error,
        pages::Pages,
        target::Target,
        text::{shown, write_entry},
    },
};

/// Flags of `revgate export`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct ExportFlags {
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
    let Past { revision, entries } = flags.past.read(&client, &target).await?;
    match entries.as_deref() {
        Some([]) => {
            let what = if target.name().is_empty() { "no keys".into() } else { format!("no {}", shown(target.name())) };
            return Err(CommandError::No(format!("the backup has {what} at revision {revision}")));
        }
        Some(entries) => return Ok(entries.iter().try_for_each(|entry| write_entry(entry, true))?),
        None => {}
    }
    let mut pages = Pages::new(&client, &target, revision, false);
    let mut is_empty = true;
    loop {
        let entries = match pages.next().await {
            Ok(Some(entries)) => entries,
            Ok(None) => break,
            Err(error) => return Err(read_error(&client, &target, revision, error).await),
        };
        is_empty &= entries.is_empty();
        entries.iter().try_for_each(|entry| write_entry(entry, true))?;
    }
    match (is_empty, target.name(), revision) {
        (false, ..) => Ok(()),
        (true, b"", _) => Err(CommandError::No(format!("the store has no keys at revision {}", pages.revision()))),
        (true, name, 0) => Err(missing(&client, name).await),
        (true, name, _) => Err(CommandError::No(format!("{} does not exist at revision {revision}", shown(name)))),
    }
}
