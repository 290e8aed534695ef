//! `revgate put`: writes a value.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
};

use clap::Args;
use serde_json::json;

use super::{
    target::single_key,
    text::{shown, write_json},
};
use crate::{
    cli::client::{Client, ClientFlags, CommandError, leases, only_one, put_if},
    input::{Id, parse_ttl},
    proto::etcdserverpb::{PutRequest, TxnResponse},
    service::simple_txn::first_entry,
};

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
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &PutFlags) -> Result<(), CommandError> {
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
    let request = PutRequest { key, value: value.into(), lease: id.unwrap_or(0), ..Default::default() };
    let written = put(&client, request, flags.new, if_revision).await;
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
    Ok(())
}

fn read_stdin() -> Result<Vec<u8>, CommandError> {
    let mut value = Vec::new();
    let read = io::stdin().lock().read_to_end(&mut value);
    read.map_err(|error| CommandError::Failed(format!("failed to read the value from standard input: {error}")))?;
    Ok(value)
}

/// Writes the key if its condition holds. Returns the new revision of the store.
async fn put(client: &Client, put: PutRequest, is_new: bool, if_revision: Option<i64>) -> Result<i64, CommandError> {
    let key = shown(&put.key);
    let txn = put_if(put, if is_new { Some(0) } else { if_revision });
    let response: TxnResponse = client.call_once("/v3/kv/txn", &txn).await?;
    if response.succeeded {
        return Ok(response.header.unwrap_or_default().revision);
    }
    Err(CommandError::No(match (response.responses.first().and_then(first_entry), if_revision) {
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
