//! `revgate put`: writes a value.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
    process::ExitCode,
};

use clap::Args;
use serde_json::{Value, json};

use super::{
    target::single_key,
    text::{shown, write_json},
};
use crate::cli::{
    client::{self, Client, ClientFlags, CommandError, TxnResponse, base64, only_one},
    leases,
};
use crate::input::{Id, parse_ttl};

/// Flags of `revgate put`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct PutFlags {
    /// Key to write.
    #[arg(value_name = "KEY")]
    name: OsString,

    /// Value. If it is missing, standard input is read.
    value: Option<OsString>,

    /// Write only if the key does not exist.
    #[arg(long, conflicts_with = "if_revision")]
    new: bool,

    /// Write only if the key is still at this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    if_revision: Vec<i64>,

    /// Delete the key after this time, unless its new lease is renewed.
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, conflicts_with = "lease")]
    ttl: Option<i64>,

    /// Attach the key to an existing lease. The ID is decimal or hexadecimal.
    #[arg(long, value_name = "ID")]
    lease: Option<Id>,

    /// Print the new revision as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &PutFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let key = single_key(&flags.name)?;
        let if_revision = only_one("--if-revision", &flags.if_revision)?.copied();
        let value = match &flags.value {
            Some(value) => value.as_bytes().to_owned(),
            None => read_stdin()?,
        };
        let lease = match flags.ttl {
            Some(ttl) => Some(leases::grant(&client, ttl).await?),
            None => None,
        };
        let id = match flags.lease {
            Some(id) => Some(leases::resolve(&client, id).await?),
            None => lease.as_ref().map(|lease| lease.id),
        };
        let written = put(&client, (flags.new, if_revision), &key, &value, id).await;
        if let (Err(_), Some(lease)) = (&written, &lease) {
            // An error is ignored: the lease expires anyway, and the user needs to see the error of the write.
            let _ = leases::revoke(&client, lease.id).await;
        }
        let mut result = json!({ "revision": written? });
        if let Some(lease) = &lease {
            result["lease"] = lease.id.to_string().into();
            result["ttl"] = lease.ttl.into();
        }
        if flags.json {
            write_json(&result)?;
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn read_stdin() -> Result<Vec<u8>, CommandError> {
    let mut value = Vec::new();
    let read = io::stdin().lock().read_to_end(&mut value);
    read.map_err(|error| CommandError::Failed(format!("failed to read the value from standard input: {error}")))?;
    Ok(value)
}

/// Writes the key if its condition holds. Returns the new revision of the store.
async fn put(
    client: &Client,
    (is_new, if_revision): (bool, Option<i64>),
    key: &[u8],
    value: &[u8],
    lease: Option<i64>,
) -> Result<i64, CommandError> {
    let name = base64(key);
    let put = json!({ "key": name, "value": base64(value), "lease": lease.unwrap_or(0).to_string() });
    let conditions: Vec<Value> = match (is_new, if_revision) {
        (true, _) => vec![json!({ "key": name, "target": "CREATE", "create_revision": "0" })],
        (_, Some(revision)) => vec![json!({ "key": name, "target": "MOD", "mod_revision": revision.to_string() })],
        _ => Vec::new(),
    };
    let txn = json!({
        "compare": conditions,
        "success": [{ "request_put": put }],
        "failure": [{ "request_range": { "key": name } }],
    });
    let response: TxnResponse = client.call_once("/v3/kv/txn", &txn).await?;
    if response.succeeded {
        return Ok(response.header.revision);
    }
    let range = response.responses.into_iter().next().and_then(|response| response.response_range);
    let current = range.and_then(|range| range.kvs.into_iter().next());
    let key = shown(key);
    Err(CommandError::No(match (current, if_revision) {
        (Some(entry), None) => {
            format!("{key} already exists, at revision {}. To overwrite it, leave out --new", entry.mod_revision)
        }
        (Some(entry), Some(expected)) => format!(
            "{key} is at revision {}, not {expected}. To see the current entry, run: revgate get -l {key}",
            entry.mod_revision
        ),
        (None, _) => format!("{key} does not exist any more. To create it, use --new instead of --if-revision"),
    }))
}
