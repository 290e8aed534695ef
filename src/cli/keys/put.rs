//! `revgate put`: writes a value.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
};

use base64_simd::STANDARD;
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};
use tokio::time;

use super::{
    target::single_key,
    text::{shown, write_json},
};
use crate::{
    base::{
        input::{Id, parse_ttl},
        proto::etcdserverpb::{PutRequest, TxnResponse},
    },
    cli::client::{Client, ClientError, ClientFlags, CommandError, leases, only_one, put_if},
    service::simple_txn::first_entry,
};

/// Flags of `revgate put`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct PutFlags<const LAZY: bool = true> {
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
    let condition = if flags.new { Some(0) } else { if_revision };
    let expiring = match flags.ttl {
        Some(ttl) if reaches_kv(&client).await => put_expiring(&client, &key, &value, ttl, condition).await?,
        _ => None,
    };
    let result = match expiring {
        Some(result) => result,
        None => {
            put_with_lease(&client, PutRequest { key, value: value.into(), ..Default::default() }, flags, if_revision)
                .await?
        }
    };
    if flags.json {
        write_json(&result)?;
    }
    Ok(())
}

/// Returns true if a member runs an empty transaction on `/kv`. A proxy that passes only `/v3` can answer a write with
/// anything, such as 502, which would leave its outcome unknown.
async fn reaches_kv(client: &Client) -> bool {
    let empty = client.send_json::<Value>(Method::POST, "/kv", r#"{"do":[]}"#.into());
    let response = time::timeout(client.failover_time(), empty).await;
    matches!(response, Ok(Ok(response)) if response["revision"].is_i64() && response["results"].is_array())
}

/// Writes a key in one command, with a lease that ends with the key. Returns `None` if the server cannot do that, or if
/// the condition fails. Nothing was written then.
async fn put_expiring(
    client: &Client,
    key: &[u8],
    value: &[u8],
    ttl: i64,
    revision: Option<i64>,
) -> Result<Option<Value>, ClientError> {
    let key64 = STANDARD.encode_to_string(key);
    let conditions = Vec::from_iter(revision.map(|revision| json!({ "key64": key64, "revision": revision })));
    let step = json!({ "put": "", "key64": key64, "value64": STANDARD.encode_to_string(value), "ttl": ttl });
    let body = json!({ "if": conditions, "do": [step] }).to_string();
    match client.send_json::<Value>(Method::POST, "/kv", body.into()).await {
        Ok(response) => {
            let step = &response["results"][0];
            Ok(Some(json!({ "revision": response["revision"], "lease": step["lease"], "ttl": step["ttl"] })))
        }
        // etcd's API gives the exact error.
        Err(ClientError::Refused { status: 400..500, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a key through etcd's API, with the lease that the flags ask for.
async fn put_with_lease(
    client: &Client,
    request: PutRequest,
    flags: &PutFlags,
    if_revision: Option<i64>,
) -> Result<Value, CommandError> {
    let lease = match flags.ttl {
        Some(ttl) => Some(leases::grant(client, ttl).await?),
        None => None,
    };
    let id = match flags.lease {
        Some(id) => Some(leases::resolve(client, id).await?),
        None => lease.as_ref().map(|lease| lease.id),
    };
    let written = put(client, PutRequest { lease: id.unwrap_or(0), ..request }, flags.new, if_revision).await;
    // After any other error, the key may have been written, and the revocation would delete it.
    let is_refused = matches!(
        written,
        Err(CommandError::No(_) | CommandError::Client(ClientError::Refused { status: 400..499, .. }))
    );
    if is_refused && let Some(lease) = &lease {
        // An error is ignored: the lease expires anyway, and the user needs to see the error of the write.
        let _ = leases::revoke(client, lease.id).await;
    }
    let mut result = json!({ "revision": written? });
    if let Some(lease) = &lease {
        result["lease"] = lease.id.to_string().into();
        result["ttl"] = lease.ttl.into();
    }
    Ok(result)
}

fn read_stdin() -> Result<Vec<u8>, CommandError> {
    let mut value = Vec::new();
    let read = io::stdin().lock().read_to_end(&mut value);
    read.map_err(|error| CommandError::Failed(format!("failed to read the value from standard input: {error}")))?;
    Ok(value)
}

/// Writes the key if its condition holds. Returns the new revision of the store.
async fn put(client: &Client, put: PutRequest, is_new: bool, if_revision: Option<i64>) -> Result<i64, CommandError> {
    let (name, key) = (put.key.clone(), shown(&put.key));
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
            "{key} is at revision {}, not {expected}{}",
            entry.mod_revision,
            client.adviser.advice(". To see the current entry, run: ", "get -l", &[&name]).unwrap_or_default()
        ),
        (None, _) => format!("{key} does not exist any more. To create it, use --new instead of --if-revision"),
    }))
}
