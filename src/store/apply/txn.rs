//! Executes puts, deletes and transactions on the keys.
//!
//! A txn first chooses the branches that it takes, then checks the operations on them, then executes them in order. A
//! command that fails changes nothing.

use std::{collections::HashSet, ops::ControlFlow, slice};

use bytes::Bytes;

use super::{
    Failure, ReplicatedState, addition,
    compare::{Path, branch},
    copy::Copier,
    header,
    limits::{DELETED_BYTES_MAX, DELETED_KEYS_MAX, Usage, range_of_delete},
    prefix_quotas,
    receipt::RECORDED_READ_BYTES_MAX,
    view::{CHUNK_KEYS_MAX, View, range_query},
};
use crate::{
    base::{
        clock::SourcedTime,
        error::ApiError,
        proto::{
            etcdserverpb::{
                self as pb, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseOp,
                TxnRequest, TxnResponse, request_op::Request, response_op::Response,
            },
            mvccpb,
            revgatepb::{ChangedKeysRequest, CopyRequest, CopyResponse, Extension, NewLease},
        },
    },
    store::{
        lease::Lessor,
        mvcc::{ChangeSet, KeyRange, KeyValueRef, MvccError, RangeQuery, Store, WriteTxn},
    },
};

/// Maximum number of attempts to evaluate a read-only txn. An attempt fails if a compaction removes its revision.
const READ_ATTEMPTS_MAX: usize = 16;
/// Number of changed keys that a failed condition `unchanged_since` names. Receipts contain them, so a change needs a
/// feature level.
const CHANGED_KEYS_MAX: usize = 10;

/// Evaluates a read-only txn at one revision, without the log. Fails with an internal error if a branch that is taken
/// contains a write.
pub(crate) fn evaluate_read_only(store: &Store, txn: &TxnRequest) -> Result<TxnResponse, ApiError> {
    for _ in 0..READ_ATTEMPTS_MAX {
        let revision = store.revision();
        let mut execution = Execution::new(store, View::Read { store, revision }, true);
        match execution.txn(store, txn) {
            Ok(_) if execution.has_dropped_pairs => {
                return Err(ApiError::LimitExceeded(format!(
                    "its answer has more than {} bytes, which is the most that the memory limit allows: ask for fewer \
                     keys, or send the range requests one by one instead of in a txn",
                    execution.kept_bytes_max
                )));
            }
            Ok((response, _)) => return Ok(response),
            // A compaction has removed the revision. Try again with the latest one.
            Err(Failure::Refused(ApiError::Compacted)) if store.compact_revision() > revision => {}
            Err(Failure::Refused(error)) => return Err(error),
            Err(Failure::Fatal(error)) => return Err(ApiError::DataLoss(error.to_string())),
        }
    }
    Err(ApiError::TooManyRequests)
}

/// The changes of a command, if it has any, and the size of its response in bytes, unless that is incomplete.
pub(super) type Finished = (Option<ChangeSet>, Option<u64>);

/// Execution of one command on the keys. Dropping it without a call of [`finish`](Self::finish) discards all changes.
pub(super) struct Execution<'s> {
    view: View<'s>,
    /// Counts pairs even if no client waits for the response, so that a command has the same outcome when it is applied
    /// again.
    usage: Usage,
    /// True if a client waits for the response. Otherwise, the response contains only the pairs for a receipt.
    is_awaited: bool,
    /// Size of the response from which on its pairs are dropped, in bytes. It differs between members, so it must not
    /// change the outcome of a write.
    kept_bytes_max: u64,
    has_dropped_pairs: bool,
    extension: Option<&'s Extension>,
    /// Leases of the extension to which the command has attached keys.
    attached: Vec<NewLease>,
    copier: Option<Box<Copier<'s>>>,
}

impl<'s> Execution<'s> {
    pub(super) fn begin(store: &'s Store, lessor: &'s Lessor, is_awaited: bool) -> Execution<'s> {
        Execution::new(store, View::Write { txn: store.write(), lessor }, is_awaited)
    }

    /// Like [`Execution::begin`], for a command that must pass [`Execution::check_quotas`].
    pub(super) fn begin_limited(state: &'s ReplicatedState, is_awaited: bool) -> Execution<'s> {
        let mut txn = state.store.write();
        if state.members.quotas.is_active() {
            txn.track_sizes();
        }
        Execution::new(&state.store, View::Write { txn, lessor: &state.lessor }, is_awaited)
    }

    /// Fails if the changes exceed the quota of a prefix. `millis` is the time of the log entry.
    pub(super) fn check_quotas(&mut self, state: &ReplicatedState, time: Option<SourcedTime>) -> Result<(), ApiError> {
        prefix_quotas::enforce(state, self.writer()?.0, time)
    }

    fn new(store: &Store, view: View<'s>, is_awaited: bool) -> Execution<'s> {
        Execution {
            view,
            usage: Usage::default(),
            is_awaited,
            kept_bytes_max: store.memory().shares().whole_response(),
            has_dropped_pairs: false,
            extension: None,
            attached: Vec::new(),
            copier: None,
        }
    }

    pub(super) fn with_extension(self, extension: Option<&'s Extension>) -> Execution<'s> {
        Execution { extension, ..self }
    }

    pub(super) fn with_copier(self, copier: Option<Box<Copier<'s>>>) -> Execution<'s> {
        Execution { copier, ..self }
    }

    /// Returns the leases of the extension that a txn with this result must create or take over.
    pub(super) fn take_leases(&mut self, succeeded: bool) -> Result<Vec<NewLease>, ApiError> {
        let mut leases = std::mem::take(&mut self.attached);
        if let Some(extension) = self.extension.filter(|_| succeeded) {
            let lessor = self.writer()?.1;
            leases.extend(extension.leases.iter().filter(|lease| lease.owner != 0 && lessor.contains(lease.id)));
        }
        leases.sort_unstable_by_key(|lease| lease.id);
        leases.dedup();
        Ok(leases)
    }

    fn new_lease(&self, id: i64) -> Option<NewLease> {
        self.extension?.lease(id).copied()
    }

    fn check_lease(&mut self, id: i64) -> Result<(), ApiError> {
        let is_known = id == 0 || self.new_lease(id).is_some() || self.writer()?.1.contains(id);
        if is_known { Ok(()) } else { Err(ApiError::LeaseNotFound) }
    }

    /// Makes the changes visible.
    pub(super) fn finish(self) -> Finished {
        let changes = match self.view {
            View::Write { txn, .. } => txn.end(),
            View::Read { .. } => None,
        };
        (changes, (!self.has_dropped_pairs).then_some(self.usage.response_bytes()))
    }

    fn writer(&mut self) -> Result<(&mut WriteTxn<'s>, &'s Lessor), ApiError> {
        match &mut self.view {
            View::Write { txn, lessor } => Ok((txn, lessor)),
            View::Read { .. } => Err(ApiError::Internal("a read-only txn contains a write".into())),
        }
    }

    /// Executes a txn. Returns the response and the number of operations, without nested txns.
    pub(super) fn txn(&mut self, store: &Store, txn: &TxnRequest) -> Result<(TxnResponse, usize), Failure> {
        let revision = self.view.revision();
        let needs_one_compare = self.extension.is_some_and(|extension| extension.needs_one_compare);
        let Path { succeeded, operations } = Path::choose(store, &self.view, txn, needs_one_compare)?;
        self.check_puts(&operations)?;
        check_ranges(&operations, revision, store)?;
        if let Some(copier) = self.copier.as_ref().filter(|_| succeeded.first() == Some(&true)) {
            copier.check_sizes(txn)?;
        }
        let mut response = self.branch(store, &mut succeeded.iter(), txn)?;
        response.header = header(self.view.revision());
        Ok((response, operations.len()))
    }

    /// Executes one branch of a txn. `path` contains the choices for this txn and for all later ones. The header of the
    /// response is empty, as for nested txns in etcd.
    fn branch(
        &mut self,
        store: &Store,
        path: &mut slice::Iter<'_, bool>,
        txn: &TxnRequest,
    ) -> Result<TxnResponse, Failure> {
        let succeeded = path.next().copied().unwrap_or(false);
        let operations = branch(txn, succeeded);
        let mut responses = Vec::with_capacity(operations.len());
        for operation in operations {
            let response = match &operation.request {
                Some(Request::RequestRange(range)) => Response::ResponseRange(self.range(range)?),
                Some(Request::RequestPut(put)) => match self.extension.and_then(|it| it.amount_for(&put.key)) {
                    Some(amount) => Response::ResponseRange(self.add(put, amount)?),
                    None => Response::ResponsePut(self.put(put)?),
                },
                Some(Request::RequestDeleteRange(delete)) => {
                    Response::ResponseDeleteRange(self.delete_range(&range_of_delete(delete), delete.prev_kv)?)
                }
                Some(Request::RequestTxn(nested)) => Response::ResponseTxn(self.branch(store, path, nested)?),
                Some(Request::RequestCopy(copy)) => Response::ResponseCopy(self.copy(copy)?),
                Some(Request::RequestChangedKeys(read)) => Response::ResponseRange(self.changed_keys(store, read)?),
                None => return Err(ApiError::KeyNotFound.into()),
            };
            responses.push(ResponseOp { response: Some(response) });
        }
        Ok(TxnResponse { header: Some(pb::ResponseHeader::default()), succeeded, responses })
    }

    fn range(&mut self, request: &RangeRequest) -> Result<RangeResponse, Failure> {
        let (kvs, more, count) = self.pairs(&range_query(request))?;
        Ok(RangeResponse { header: header(self.view.revision()), kvs, more, count, ..Default::default() })
    }

    fn changed_keys(&mut self, store: &Store, request: &ChangedKeysRequest) -> Result<RangeResponse, Failure> {
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        let until = if request.revision > 0 { request.revision } else { self.view.revision() };
        let mut kvs = store.changed_keys(&range, (request.since, until), CHANGED_KEYS_MAX)?;
        for kv in &kvs {
            self.count_response(&kv.into())?;
        }
        kvs.retain(|_| !self.has_dropped_pairs);
        Ok(RangeResponse { header: header(self.view.revision()), kvs, ..Default::default() })
    }

    fn copy(&mut self, request: &CopyRequest) -> Result<CopyResponse, Failure> {
        match (&mut self.copier, &mut self.view) {
            (Some(copier), View::Write { txn, .. }) => copier.copy(txn, request),
            _ => Err(ApiError::Internal("a copy is outside the steps of a transaction".into()).into()),
        }
    }

    /// Counts a pair towards the limits of the response.
    fn count_response(&mut self, kv: &KeyValueRef<'_>) -> Result<(), ApiError> {
        let is_first = self.usage.response_bytes() == 0;
        self.usage.add_response(kv)?;
        self.has_dropped_pairs |= !is_first && self.usage.response_bytes() > self.kept_bytes_max;
        Ok(())
    }

    /// Returns the pairs of a query, true if there are more pairs than the limit, and the number of keys in the range.
    fn pairs(&mut self, query: &RangeQuery) -> Result<(Vec<mvccpb::KeyValue>, bool, i64), Failure> {
        let (mut kvs, mut outcome) = (Vec::new(), Ok(()));
        let has_receipt = self.extension.is_some_and(|extension| extension.idempotency.is_some());
        let (more, count) = self.view.range(query, &mut |kv| {
            // A single value may exceed the limit, if `--max-request-bytes` allows it.
            let is_first = self.usage.response_bytes() == 0;
            outcome = self.usage.add_response(&kv);
            self.has_dropped_pairs |= !is_first && self.usage.response_bytes() > self.kept_bytes_max;
            if outcome.is_err() {
                return ControlFlow::Break(());
            }
            let is_recorded =
                has_receipt && (query.keys_only || self.usage.response_bytes() <= RECORDED_READ_BYTES_MAX);
            if (self.is_awaited || is_recorded) && !self.has_dropped_pairs {
                kvs.push(kv.to_owned());
            }
            ControlFlow::Continue(())
        })?;
        outcome?;
        Ok((kvs, more, count))
    }

    pub(super) fn put(&mut self, request: &PutRequest) -> Result<PutResponse, Failure> {
        #[cfg(test)]
        assert_ne!(request.key, super::PANICKING_KEY, "a test has asked for this panic");
        let (mut value, mut lease) = (request.value.clone(), request.lease);
        if !request.ignore_lease {
            self.check_lease(lease)?;
        }
        let txn = self.writer()?.0;
        let keeps_some = request.ignore_value || request.ignore_lease;
        let previous = if keeps_some || request.prev_kv { txn.get(&request.key)? } else { None };
        if keeps_some {
            let kept = previous.as_ref().ok_or(ApiError::KeyNotFound)?;
            if request.ignore_value {
                self.usage.add_kept(&kept.value)?;
                value = kept.value.clone();
            }
            if request.ignore_lease {
                lease = kept.lease;
            }
        }
        let prev_kv = previous.filter(|_| request.prev_kv);
        if let Some(kv) = &prev_kv {
            self.count_response(&kv.into())?;
        }
        let prev_kv = prev_kv.filter(|_| !self.has_dropped_pairs);
        self.write(request.key.clone(), value, lease)?;
        Ok(PutResponse { header: header(self.view.revision()), prev_kv })
    }

    /// Adds to the number in a key, which keeps its lease if it exists. Responds like a read of the key afterwards.
    fn add(&mut self, request: &PutRequest, amount: i64) -> Result<RangeResponse, Failure> {
        let key = request.key.clone();
        let previous = self.writer()?.0.get(&key)?;
        let value = Bytes::from(addition::sum(&key, previous.as_ref().map(|kv| &kv.value[..]), amount)?);
        let lease = previous.as_ref().map_or(request.lease, |kv| kv.lease);
        self.write(key.clone(), value.clone(), lease)?;
        let mod_revision = self.view.revision();
        let (create_revision, version) = previous.map_or((mod_revision, 1), |kv| (kv.create_revision, kv.version + 1));
        let kvs = vec![mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease }];
        Ok(RangeResponse { header: header(mod_revision), kvs, count: 1, ..Default::default() })
    }

    fn write(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<(), Failure> {
        self.attached.extend(self.new_lease(lease));
        self.writer()?.0.put(key, value, lease)?;
        Ok(())
    }

    pub(super) fn delete_range(&mut self, keys: &KeyRange, prev_kv: bool) -> Result<DeleteRangeResponse, Failure> {
        let prev_kvs = if prev_kv { self.pairs(&RangeQuery::all(keys.clone()))?.0 } else { Vec::new() };
        self.count_deleted(keys)?;
        let deleted = self.writer()?.0.delete_range(keys)?;
        Ok(DeleteRangeResponse { header: header(self.view.revision()), deleted, prev_kvs })
    }

    /// Checks the size of the keys in a range before they are deleted.
    fn count_deleted(&mut self, keys: &KeyRange) -> Result<(), Failure> {
        if let KeyRange::Single(key) = keys {
            return Ok(self.usage.add_deleted(key)?);
        }
        let mut outcome = Ok(());
        let query = RangeQuery { keys_only: true, ..RangeQuery::all(keys.clone()) };
        self.view.range(&query, &mut |kv| {
            outcome = self.usage.add_deleted(kv.key);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(outcome?)
    }

    /// Checks the puts of a txn before any operation executes.
    fn check_puts(&mut self, operations: &[&Request]) -> Result<(), ApiError> {
        // Keys that exist because an earlier operation of the txn puts them.
        let mut put_keys = HashSet::new();
        for operation in operations {
            let Request::RequestPut(put) = operation else { continue };
            let txn = self.writer()?.0;
            let keeps_some = put.ignore_value || put.ignore_lease;
            if keeps_some && !put_keys.contains(&put.key) && txn.key_meta(&put.key).is_none() {
                return Err(ApiError::KeyNotFound);
            }
            if !put.ignore_lease {
                self.check_lease(put.lease)?;
            }
            if operations.len() > 1 {
                put_keys.insert(&put.key);
            }
        }
        Ok(())
    }
}

/// Checks the revisions that the ranges of a txn request. Must run before any operation executes.
fn check_ranges(operations: &[&Request], revision: i64, store: &Store) -> Result<(), ApiError> {
    for operation in operations {
        let Request::RequestRange(range) = operation else { continue };
        if range.revision > revision {
            return Err(ApiError::FutureRevision);
        }
        if range.revision > 0
            && (range.revision < store.compact_revision() || store.jump_over(range.revision).is_some())
        {
            return Err(ApiError::Compacted);
        }
    }
    Ok(())
}

/// Returns the part of a range that one command may delete, and true if that is the whole range.
pub(super) fn deletable_range(store: &Store, range: KeyRange) -> Result<(KeyRange, bool), MvccError> {
    let start = match &range {
        KeyRange::Single(_) => return Ok((range, true)),
        KeyRange::Bounded { start, .. } | KeyRange::From(start) => start.clone(),
    };
    let query = RangeQuery { limit: DELETED_KEYS_MAX as i64, keys_only: true, ..RangeQuery::all(range.clone()) };
    let mut cursor = store.range(&query)?;
    let (mut bytes, mut last, mut is_full) = (0, Vec::new(), false);
    while !is_full
        && cursor.next_chunk_while(CHUNK_KEYS_MAX, &mut |kv| {
            bytes += kv.key.len() as u64;
            // The first key always fits.
            is_full = bytes > DELETED_BYTES_MAX && !last.is_empty();
            if is_full {
                return ControlFlow::Break(());
            }
            last.clear();
            last.extend_from_slice(kv.key);
            ControlFlow::Continue(())
        })?
    {}
    if !is_full && !cursor.more_and_count().0 {
        return Ok((range, true));
    }
    last.push(0);
    Ok((KeyRange::Bounded { start, end: last.into() }, false))
}
