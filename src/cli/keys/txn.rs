//! `revgate txn`: runs a transaction in the JSON format of `POST /kv`.

use std::{fs::File, io, path::PathBuf, process::ExitCode};

use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};

use super::text::{EntryJson, shown, write_json};
use crate::{
    cli::client::{self, ClientFlags, CommandError, Entry, OpResponse, TxnResponse, base64},
    input::{
        Id,
        text::{self, TextError},
    },
    mvcc::KeyValueRef,
    proto::etcdserverpb::{Compare, RequestOp, TxnRequest, compare::TargetUnion, request_op::Request},
    service::simple_txn::{self, TxnError},
};

/// Maximum size of a transaction's text, in bytes. Members accept far less.
const TEXT_BYTES_MAX: u64 = 1 << 30;

/// Flags of `revgate txn`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct TxnFlags {
    /// File with the transaction. Without it, or with `-`, standard input is read.
    file: Option<PathBuf>,

    #[command(flatten)]
    client: ClientFlags,
}

/// Result of a step.
#[derive(Serialize)]
#[serde(untagged)]
enum StepResult<'a> {
    Put {},
    Deleted {
        deleted: u64,
    },
    Folder {
        keys: Vec<EntryJson<'a>>,
    },
    /// The entry, or `null` if the key does not exist.
    Entry(Option<EntryJson<'a>>),
}

#[derive(Serialize)]
struct TransactionResult<'a> {
    revision: i64,
    results: Vec<StepResult<'a>>,
}

pub(super) fn run(flags: &TxnFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        // The member limits the number of items.
        let txn = simple_txn::parse(&read(flags)?, usize::MAX, Id::lease).map_err(|error| match error {
            TxnError::Invalid(reason) => CommandError::Failed(format!("invalid transaction: {reason}")),
            TxnError::TooManyItems => CommandError::Failed("invalid transaction: it has too many steps".into()),
        })?;
        let response: TxnResponse = client.call_once("/v3/kv/txn", &request_json(&txn)).await?;
        if !response.succeeded {
            return Err(refused(&txn.compare, &response.responses));
        }
        let results = txn.success.iter().zip(&response.responses).map(StepResult::new).collect();
        write_json(&TransactionResult { revision: response.header.revision, results })?;
        Ok(ExitCode::SUCCESS)
    })
}

fn read(flags: &TxnFlags) -> Result<Vec<u8>, CommandError> {
    let (name, bytes) = match flags.file.as_ref().filter(|file| file.as_os_str() != "-") {
        Some(path) => {
            let file = File::open(path).map_err(TextError::from);
            (path.display().to_string(), file.and_then(|file| text::read_bytes(file, TEXT_BYTES_MAX)))
        }
        None => ("standard input".to_owned(), text::read_bytes(io::stdin().lock(), TEXT_BYTES_MAX)),
    };
    bytes.map_err(|error| CommandError::Failed(format!("failed to read {name}: {error}")))
}

/// Returns a request in the format of etcd's JSON gateway.
fn request_json(txn: &TxnRequest) -> Value {
    let operations = |operations: &[RequestOp]| operations.iter().map(operation_json).collect::<Value>();
    let compare: Value = txn.compare.iter().map(compare_json).collect();
    json!({ "compare": compare, "success": operations(&txn.success), "failure": operations(&txn.failure) })
}

fn compare_json(compare: &Compare) -> Value {
    let (key, range_end) = (base64(&compare.key), base64(&compare.range_end));
    let mut json = json!({ "key": key, "range_end": range_end, "result": compare.result, "target": compare.target });
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => json["value"] = base64(value).into(),
        Some(TargetUnion::ModRevision(revision)) => json["mod_revision"] = revision.to_string().into(),
        _ => json["create_revision"] = "0".into(),
    }
    json
}

fn operation_json(operation: &RequestOp) -> Value {
    match &operation.request {
        Some(Request::RequestPut(put)) => json!({ "request_put": {
            "key": base64(&put.key), "value": base64(&put.value), "lease": put.lease.to_string(),
        }}),
        Some(Request::RequestDeleteRange(delete)) => json!({ "request_delete_range": {
            "key": base64(&delete.key), "range_end": base64(&delete.range_end),
        }}),
        Some(Request::RequestRange(range)) => json!({ "request_range": {
            "key": base64(&range.key), "range_end": base64(&range.range_end), "limit": range.limit.to_string(),
        }}),
        Some(Request::RequestTxn(nested)) => json!({ "request_txn": request_json(nested) }),
        None => json!({}),
    }
}

impl<'a> StepResult<'a> {
    fn new((step, response): (&RequestOp, &'a OpResponse)) -> StepResult<'a> {
        match (&response.response_range, &response.response_delete_range) {
            (Some(range), _) if simple_txn::reads_folder(step) => {
                StepResult::Folder { keys: range.kvs.iter().map(EntryJson::new).collect() }
            }
            (Some(range), _) => StepResult::Entry(range.kvs.first().map(EntryJson::new)),
            (_, Some(delete)) => StepResult::Deleted { deleted: delete.deleted },
            _ => StepResult::Put {},
        }
    }
}

/// Returns the error for conditions that do not hold, with the current revision of each key.
fn refused(conditions: &[Compare], responses: &[OpResponse]) -> CommandError {
    let current = responses.iter().map(|response| response.response_range.as_ref()?.kvs.first().map(pair));
    let failed = conditions.iter().zip(current).filter(|(condition, kv)| !simple_txn::holds(condition, *kv));
    let describe = |(condition, kv): (&Compare, Option<KeyValueRef<'_>>)| match kv {
        Some(kv) => format!("{} is at revision {}", shown(kv.key), kv.mod_revision),
        None => format!("{} does not exist", shown(&condition.key)),
    };
    let failed: Vec<String> = failed.map(describe).collect();
    CommandError::No(format!("nothing was written, because a condition does not hold: {}", failed.join(", ")))
}

fn pair(entry: &Entry) -> KeyValueRef<'_> {
    KeyValueRef { key: &entry.key, value: &entry.value, mod_revision: entry.mod_revision, ..Default::default() }
}
