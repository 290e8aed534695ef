//! Writes of `/kv` with an idempotency key.
//!
//! Each is exactly one command, even if it only reads, or has several conditions. Its result comes from the receipt, so
//! the first request and each repetition get the same one.

use bytes::Bytes;

use super::{
    KvService,
    conditions::{Conditions, Unmet},
    fingerprint::{self, Route},
    steps::{addition, conditional_txn, leased_put},
    write::Timed,
    write_types::{Add, Outcome, Put, Refusal, Write, WriteResult},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{DeleteRangeRequest, request_op::Request as Op},
            revgatepb::{Extension, Idempotency, Receipt, command::Request},
        },
    },
    cluster::node::{Caller, UnaryResponse, wrong_outcome},
    store::{apply::validate, idempotency},
};

/// The key with which a client makes a write safe to repeat.
#[derive(Debug)]
pub(crate) struct IdempotencyKey {
    key: Bytes,
    ttl_secs: u32,
    /// See `Idempotency.received_millis`.
    received_millis: u64,
}

/// The parts of a write that its result needs.
enum Shape {
    Key { kind: KeyWrite, key: Bytes, conditions: Conditions },
    Transaction,
}

#[derive(Clone, Copy)]
enum KeyWrite {
    Put,
    Delete,
    Add,
}

impl KvService {
    /// Dates the key of a request. Call this before the body is read, which can take long.
    pub(crate) fn idempotency_key(&self, key: Bytes, ttl_secs: u32) -> IdempotencyKey {
        IdempotencyKey { key, ttl_secs, received_millis: self.core.recorded_cluster_millis() }
    }

    /// Executes a write, unless a request with the same key has done so. Returns the result of that request then.
    pub(crate) async fn write_once(
        &self,
        caller: &Caller,
        write: Write,
        key: IdempotencyKey,
    ) -> Result<Timed, ApiError> {
        let (request, mut extension, shape) = command_of(write)?;
        match &request {
            Request::Txn(txn) => validate::check_kv_txn(txn, self.steps_max())?,
            request => validate::check(request)?,
        }
        self.core.require_idempotency(caller).await?;
        extension.sort();
        let route = if matches!(shape, Shape::Transaction) { Route::Transaction } else { Route::Key };
        let [id_high, id_low] = idempotency::id_of(&self.core.identify(caller)?.user, &key.key);
        extension.idempotency = Some(Idempotency {
            id_high,
            id_low,
            fingerprint: fingerprint::of(route, &request, &extension),
            ttl_secs: key.ttl_secs,
            received_millis: key.received_millis,
            table_bytes_max: self.core.idempotency_bytes_max(&request),
        });
        self.prepare_extension(&mut extension);
        let UnaryResponse { response: mut recorded, stages, memory } =
            self.core.propose_recorded(caller, &request, &extension).await?;
        let (revision, is_replayed) = (recorded.receipt.revision, recorded.is_replayed);
        let outcome = match (recorded.receipt.take_error(), shape, request) {
            (Some(error), ..) => Outcome::Refused(Refusal::Failed(error)),
            (None, Shape::Key { kind, key, conditions }, _) => outcome_of(kind, key, conditions, recorded.receipt)?,
            (None, Shape::Transaction, Request::Txn(txn)) => Box::pin(self.txn_outcome(caller, txn, recorded)).await?,
            (None, Shape::Transaction, _) => return Err(wrong_outcome("txn")),
        };
        Ok(UnaryResponse { response: WriteResult { revision, outcome, is_replayed }, stages, memory })
    }
}

/// Returns the one command of a write.
fn command_of(write: Write) -> Result<(Request, Extension, Shape), ApiError> {
    let delete = |key: &Bytes, range_end| {
        (
            Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), range_end, prev_kv: false }),
            Extension::default(),
        )
    };
    let (kind, (step, mut extension), key, conditions) = match write {
        Write::Put(Put { key, value, lifetime, conditions }) => {
            let (put, extension) = leased_put(key.clone(), value, lifetime);
            (KeyWrite::Put, (Op::RequestPut(put), extension), key, conditions)
        }
        Write::Add(Add { key, amount, ttl_secs, conditions }) => {
            (KeyWrite::Add, addition(&key, amount, ttl_secs), key, conditions)
        }
        Write::Delete { key, conditions } => (KeyWrite::Delete, delete(&key, Bytes::new()), key, conditions),
        Write::DeleteRange { key, range_end } => {
            (KeyWrite::Delete, delete(&key, range_end), key, Conditions::default())
        }
        Write::Txn(txn) => return Ok((Request::Txn(txn.request), txn.extension, Shape::Transaction)),
        Write::Renew { .. } => {
            return Err(ApiError::IdempotencyUnsupported("for ?renew, which is safe to repeat".into()));
        }
    };
    let request = match (kind, step) {
        (KeyWrite::Put, Op::RequestPut(put)) if conditions.is_empty() => Request::Put(put),
        (_, Op::RequestDeleteRange(delete)) if conditions.is_empty() => Request::DeleteRange(delete),
        (_, step) => Request::Txn(conditional_txn(&key, &conditions.0, step)),
    };
    extension.needs_one_compare = conditions.0.len() > 1;
    Ok((request, extension, Shape::Key { kind, key, conditions }))
}

/// Returns the outcome of a write to one key or folder.
fn outcome_of(kind: KeyWrite, key: Bytes, conditions: Conditions, mut receipt: Receipt) -> Result<Outcome, ApiError> {
    let mut step = receipt.steps.pop().ok_or_else(|| wrong_outcome("write with an idempotency key"))?;
    let found = step.kvs.pop();
    Ok(match kind {
        _ if receipt.has_failed => {
            Unmet { key, mod_revision: found.map_or(0, |kv| kv.mod_revision), conditions }.into()
        }
        KeyWrite::Put => Outcome::Put { is_new: step.is_created, granted: step.lease },
        KeyWrite::Delete => Outcome::Deleted { keys: step.deleted },
        KeyWrite::Add => Outcome::Added { sum: found.ok_or_else(|| wrong_outcome("addition"))?.value },
    })
}
