//! `revgate put`: writes a value.

use std::{
    ffi::OsString,
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
};

use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};

use super::{
    target::single_key,
    text::{shown, write_json},
};
use crate::{
    base::{
        input::{Id, parse_ttl},
        proto::etcdserverpb::{PutRequest, TxnResponse},
    },
    cli::client::{
        Client, ClientError, ClientFlags, CommandError, KeyFlag, Reply, Route, Writes, leases, only_one, put_if, steps,
    },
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
    idempotency: KeyFlag,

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
    let lease = match flags.lease {
        Some(id) => leases::resolve(&client, id).await?,
        None => 0,
    };
    let mut step = steps::put(&key, &value, lease);
    if let Some(ttl) = flags.ttl {
        step["ttl"] = ttl.into();
    }
    let txn = steps::transaction(condition.map(|revision| steps::is_at(&key, revision)).as_slice(), &[step]);
    let result = match Writes::new(&client).send(&flags.idempotency.key()?, txn.clone()).await? {
        Reply::Written(results) => summary(results.revision, &results.first_step()?),
        Reply::Unmet(conflicts) => {
            return Err(unmet(&client, &key, conflicts.first().map(|conflict| conflict.revision), condition));
        }
        Reply::Fallback(route) => {
            let expiring = match route {
                Route::Kv if flags.ttl.is_some() => put_expiring(&client, txn).await?,
                _ => None,
            };
            let request = PutRequest { key, value: value.into(), lease, ..Default::default() };
            match expiring {
                Some(result) => result,
                None => put_with_lease(&client, request, flags.ttl, condition).await?,
            }
        }
    };
    if flags.json {
        write_json(&result)?;
    }
    Ok(())
}

/// Returns the output of `--json` for the result of a step.
fn summary(revision: i64, step: &Value) -> Value {
    match step.get("lease") {
        Some(lease) => json!({ "revision": revision, "lease": lease, "ttl": step["ttl"] }),
        None => json!({ "revision": revision }),
    }
}

/// Writes a key in one command, with a lease that ends with the key. Returns `None` if the server cannot do that, or if
/// the condition fails. Nothing was written then.
async fn put_expiring(client: &Client, txn: Bytes) -> Result<Option<Value>, ClientError> {
    match client.send_json::<Value>(Method::POST, "/kv", txn).await {
        Ok(response) => {
            let revision = serde_json::from_value(response["revision"].clone())?;
            Ok(Some(summary(revision, &response["results"][0])))
        }
        // etcd's API gives the exact error.
        Err(ClientError::Refused { status: 400..500, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Writes a key through etcd's API. With a `ttl`, the key gets a new lease.
async fn put_with_lease(
    client: &Client,
    mut request: PutRequest,
    ttl: Option<i64>,
    condition: Option<i64>,
) -> Result<Value, CommandError> {
    let lease = match ttl {
        Some(ttl) => Some(leases::grant(client, ttl).await?),
        None => None,
    };
    request.lease = lease.as_ref().map_or(request.lease, |lease| lease.id);
    let written = put(client, request, condition).await;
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

/// Writes the key if it is at the revision `condition`. Returns the new revision of the store.
async fn put(client: &Client, put: PutRequest, condition: Option<i64>) -> Result<i64, CommandError> {
    let key = put.key.clone();
    let response: TxnResponse = client.call_once("/v3/kv/txn", &put_if(put, condition)).await?;
    if response.succeeded {
        return Ok(response.header.unwrap_or_default().revision);
    }
    let revision = response.responses.first().and_then(first_entry).map_or(0, |entry| entry.mod_revision);
    Err(unmet(client, &key, Some(revision), condition))
}

/// Returns the error for a key that is at `revision`, and not at `expected`. A missing key is at revision 0.
fn unmet(client: &Client, name: &[u8], revision: Option<i64>, expected: Option<i64>) -> CommandError {
    let key = shown(name);
    let advice = client.adviser.advice(". To see the current entry, run: ", "get -l", &[name]).unwrap_or_default();
    CommandError::No(match (revision, expected.unwrap_or(0)) {
        (Some(0), _) => format!("{key} does not exist any more. To create it, use --new instead of --if-revision"),
        (Some(revision), 0) => {
            format!("{key} already exists, at revision {revision}. To overwrite it, leave out --new")
        }
        (Some(revision), expected) => format!("{key} is at revision {revision}, not {expected}{advice}"),
        (None, 0) => format!("{key} already exists. To overwrite it, leave out --new"),
        (None, expected) => format!("{key} is not at revision {expected}{advice}"),
    })
}
