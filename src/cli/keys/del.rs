//! `revgate del`: deletes keys and folders.

use std::{
    ffi::OsString,
    io::{self, BufRead as _, IsTerminal as _},
};

use clap::Args;
use serde_json::json;

use super::{
    missing::hint_at_folder,
    target::Target,
    text::{shown, write_json},
};
use crate::{
    base::proto::etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse, RangeRequest},
    cli::{
        client::{Client, ClientError, ClientFlags, CommandError, IdempotencyKey, KeyFlag, Reply, Writes, steps},
        output::{write, write_error},
    },
};

/// A deletion of at least this many keys asks for confirmation on a terminal.
const LARGE_DELETION: i64 = 10;

/// Flags of `revgate del`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct DelFlags<const LAZY: bool = true> {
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
    idempotency: KeyFlag,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &DelFlags) -> Result<(), CommandError> {
    let targets: Vec<Target> = flags.names.iter().map(|name| Target::new(name)).collect();
    // All names are checked before the first deletion.
    for target in &targets {
        check(&client, flags, target).await?;
    }
    let (mut writes, key) = (Writes::new(&client), flags.idempotency.key()?);
    let (mut deleted, mut revision) = (0, 0);
    for (index, target) in targets.iter().enumerate() {
        let count;
        (count, revision) = delete(&client, &mut writes, &key.part(index), target).await?;
        if count == 0 {
            hint_at_folder(&client, target).await;
        }
        deleted += count;
    }
    if flags.json {
        write_json(&json!({ "deleted": deleted, "revision": revision }))?;
    } else {
        write(format!("{deleted}\n").as_bytes())?;
    }
    Ok(())
}

/// Deletes a key or a folder. Returns the number of deleted keys, and the revision of the store.
async fn delete(
    client: &Client,
    writes: &mut Writes<'_>,
    key: &IdempotencyKey,
    target: &Target,
) -> Result<(i64, i64), CommandError> {
    let invalid = || ClientError::InvalidResponse("it lacks the number of deleted keys".into());
    match writes.send(key, steps::transaction(&[], &[steps::delete(target.name())])).await? {
        Reply::Written(results) => {
            Ok((results.first_step()?["deleted"].as_i64().ok_or_else(invalid)?, results.revision))
        }
        Reply::Unmet(_) => Err(invalid().into()),
        Reply::Fallback(_) => {
            let (key, range_end) = target.range();
            let request = DeleteRangeRequest { key, range_end, prev_kv: false };
            let response: DeleteRangeResponse = client.call_once("/v3/kv/deleterange", &request).await?;
            Ok((response.deleted, response.header.unwrap_or_default().revision))
        }
    }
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
    let response = client.range(&RangeRequest { count_only: true, ..target.request() }).await?;
    let (name, count) = (shown(target.name()), response.count);
    if !flags.recursive {
        let advice = client.adviser.advice("run: ", "del -r", &[target.name()]).unwrap_or_else(|| "add -r".into());
        return Err(CommandError::Failed(format!("{name} is a folder with {count} keys. To delete them, {advice}")));
    }
    if count < LARGE_DELETION || confirm(&format!("Delete {count} keys in {name}? [y/N] "))? {
        return Ok(());
    }
    Err(CommandError::No("nothing was deleted".into()))
}

/// Asks a question on the terminal. Returns true if the answer is yes.
pub(in crate::cli) fn confirm(question: &str) -> Result<bool, CommandError> {
    let mut answer = String::new();
    let asked = write_error(question).and_then(|()| io::stdin().lock().read_line(&mut answer));
    asked.map_err(|error| CommandError::Failed(format!("failed to ask for confirmation: {error}")))?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
