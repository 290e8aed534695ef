//! `revgate txn`: runs a transaction in the JSON format of `POST /kv`.

use std::{fs::File, io, path::PathBuf};

use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde_json::value::RawValue;

use super::{
    target::Target,
    text::{shown, without_outcome},
};
use crate::{
    api::txn_result,
    base::{
        error::ApiError,
        input::{
            Id,
            text::{self, TextError},
        },
        proto::etcdserverpb::{Compare, TxnResponse},
    },
    cli::{
        client::{
            Client, ClientError, ClientFlags, CommandError, KeyFlag, Reply, WriteError, Writes, steps::V3_STEPS_MAX,
        },
        output,
    },
    service::simple_txn,
};

/// Maximum size of a transaction's text, in bytes. Members accept far less.
const TXN_TEXT_BYTES_MAX: u64 = 1 << 30;

/// Flags of `revgate txn`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct TxnFlags<const LAZY: bool = true> {
    /// File with the transaction. Without it, or with `-`, standard input is read.
    file: Option<PathBuf>,

    #[command(flatten)]
    idempotency: KeyFlag,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &TxnFlags) -> Result<(), CommandError> {
    let text = Bytes::from(read(flags)?);
    let (txn, extension) = simple_txn::parse(&text, Id::lease)
        .map_err(|reason| CommandError::Failed(format!("invalid transaction: {reason}")))?;
    // `/v3` would ignore the fields that it does not know, and run the rest.
    let (mut writes, is_for_kv) = (Writes::new(&client), txn.exceeds_etcd());
    if is_for_kv || txn.compare.len().max(txn.success.len()) > V3_STEPS_MAX {
        writes = writes.without_fallback_after_refusal();
    }
    let reply = writes.send(&flags.idempotency.key()?, text.clone()).await.map_err(|error| match error {
        // The destination of a copy has keys, or its source has none.
        WriteError::Client(error @ ClientError::Refused { status: 404 | 412, .. })
            if is_for_kv && !error.is(&ApiError::LeaseNotFound) =>
        {
            CommandError::No(format!("nothing was written: {}", without_outcome(&error.to_string())))
        }
        error => error.into(),
    })?;
    match reply {
        Reply::Written(results) => return Ok(output::write(output::json_line(results.json()).as_bytes())?),
        // The error is the same with and without a key.
        Reply::Unmet(_) if !extension.is_empty() && !is_for_kv => return Err(unmet(Vec::new())),
        Reply::Unmet(conflicts) => {
            let states = conflicts.iter().map(|conflict| match (conflict.key(), conflict.revision) {
                (key, 0) if fails_only_by_change(&txn.compare, &key) => format!("{} was deleted", shown(&key)),
                (key, revision) => state(&key, revision),
            });
            return Err(unmet(states.collect()));
        }
        Reply::Fallback(_) if is_for_kv => {
            return Err(CommandError::Failed(
                "nothing was written: copy, move and unchanged_since need /kv of revgate 2.0, with its upgrade or its \
                 move from etcd finished"
                    .into(),
            ));
        }
        Reply::Fallback(_) if !extension.is_empty() => return post_unchanged(&client, text).await,
        Reply::Fallback(_) => {}
    }
    let response: TxnResponse = client.call_once("/v3/kv/txn", &txn).await?;
    if !response.succeeded {
        let failed = simple_txn::failed_conditions(&txn.compare, &response.responses);
        let states = failed.map(|(condition, kv)| match kv {
            Some(kv) => state(&kv.key, kv.mod_revision),
            None => state(&condition.key, 0),
        });
        return Err(unmet(states.collect()));
    }
    let forms = Vec::from_iter(txn.success.iter().map(simple_txn::result_form));
    output::write(output::json_line(&txn_result::results(&response, &forms, &extension)).as_bytes())?;
    Ok(())
}

/// Runs a transaction with steps that etcd's API lacks.
async fn post_unchanged(client: &Client, text: Bytes) -> Result<(), CommandError> {
    match client.send_json::<Box<RawValue>>(Method::POST, "/kv", text).await {
        Ok(results) => Ok(output::write(output::json_line(results.get().as_bytes()).as_bytes())?),
        Err(ClientError::Refused { status: 412, .. }) => Err(unmet(Vec::new())),
        Err(error @ ClientError::Refused { status: 404, .. }) if !error.is(&ApiError::LeaseNotFound) => {
            Err(CommandError::Failed(
                "steps with ttl or add need /kv, which this server lacks: it is etcd, or has --plain-http=false".into(),
            ))
        }
        Err(error) => Err(error.into()),
    }
}

fn read(flags: &TxnFlags) -> Result<Vec<u8>, CommandError> {
    let (name, bytes) = match flags.file.as_ref().filter(|file| file.as_os_str() != "-") {
        Some(path) => {
            let file = File::open(path).map_err(TextError::from);
            (path.display().to_string(), file.and_then(|file| text::read_bytes(file, TXN_TEXT_BYTES_MAX)))
        }
        None => ("standard input".to_owned(), text::read_bytes(io::stdin().lock(), TXN_TEXT_BYTES_MAX)),
    };
    bytes.map_err(|error| CommandError::Failed(format!("failed to read {name}: {error}")))
}

/// Returns true if only `unchanged_since` can have failed for a key. Other conditions also fail if it has never existed.
fn fails_only_by_change(conditions: &[Compare], key: &[u8]) -> bool {
    conditions.iter().any(|it| it.is_unchanged_since() && Target::of(&it.key).contains(key))
        && !conditions.iter().any(|it| !it.is_unchanged_since() && it.key == key)
}

/// Describes a key whose condition does not hold. A missing key is at revision 0.
fn state(key: &[u8], revision: i64) -> String {
    match revision {
        0 => format!("{} does not exist", shown(key)),
        _ => format!("{} is at revision {revision}", shown(key)),
    }
}

/// Returns the error for conditions that do not hold, with the states of their keys as far as they are known.
fn unmet(states: Vec<String>) -> CommandError {
    let separator = if states.is_empty() { "" } else { ": " };
    CommandError::No(format!("nothing was written, because a condition does not hold{separator}{}", states.join(", ")))
}
