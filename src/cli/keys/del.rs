//! `revgate del`: deletes keys and folders.

use std::{
    ffi::OsString,
    io::{self, BufRead as _, IsTerminal as _},
    process::ExitCode,
};

use clap::Args;
use serde_json::json;

use super::{
    target::Target,
    text::{shown, write, write_json},
};
use crate::cli::{
    client::{self, Client, ClientFlags, CommandError, DeleteResponse},
    output::write_error,
};

/// A deletion of at least this many keys asks for confirmation on a terminal.
const LARGE_DELETION: u64 = 10;

/// Flags of `revgate del`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DelFlags {
    /// Keys to delete, or folders with -r.
    #[arg(value_name = "KEY", required = true)]
    names: Vec<OsString>,

    /// Delete every key below a folder.
    #[arg(short, long)]
    recursive: bool,

    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,

    /// Print the number of deleted keys as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &DelFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let targets: Vec<Target> = flags.names.iter().map(|name| Target::new(name)).collect();
        // All names are checked before the first deletion.
        for target in &targets {
            check(&client, flags, target).await?;
        }
        let (mut deleted, mut revision) = (0, 0);
        for target in &targets {
            let response: DeleteResponse = client.call_once("/v3/kv/deleterange", &target.range_json()).await?;
            deleted += response.deleted;
            revision = response.header.revision;
        }
        if flags.json {
            write_json(&json!({ "deleted": deleted, "revision": revision }))?;
        } else {
            write(format!("{deleted}\n").as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Fails unless a deletion is clearly intended: a folder needs `--recursive`, and a large folder also a confirmation.
async fn check(client: &Client, flags: &DelFlags, target: &Target) -> Result<(), CommandError> {
    if target.name().is_empty() {
        // An unset variable of a script must not delete the whole store.
        return Err(CommandError::Failed("the name of the key is empty".into()));
    }
    let is_terminal = io::stdin().is_terminal();
    if !target.is_folder() || (flags.recursive && (flags.yes || !is_terminal)) {
        return Ok(());
    }
    let mut request = target.range_json();
    request["count_only"] = true.into();
    let response = client.range(request).await?;
    let (name, count) = (shown(target.name()), response.count);
    if !flags.recursive {
        return Err(CommandError::Failed(format!(
            "{name} is a folder with {count} keys. To delete them, run: revgate del -r {name}"
        )));
    }
    if count < LARGE_DELETION
        || confirm(&format!("Delete {count} keys in {name}? [y/N] "))
            .map_err(|error| CommandError::Failed(format!("failed to ask for confirmation: {error}")))?
    {
        return Ok(());
    }
    Err(CommandError::No("nothing was deleted".into()))
}

fn confirm(question: &str) -> io::Result<bool> {
    write_error(question)?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
