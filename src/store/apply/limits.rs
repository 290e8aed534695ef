//! Limits on the work, the effect and the response of one command.
//!
//! A committed command is applied again after every crash, so a command that stalls or exhausts a member once would do
//! so at every start. `service` checks the work of a command before it proposes the command. Apply checks it again,
//! because the store may have changed. This check uses replicated state only, so that all members decide the same way.

use std::cell::Cell;

use crate::{
    base::{
        error::ApiError,
        memory::RESPONSE_BYTES_MAX,
        proto::{
            etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op},
            revgatepb::{CopyRequest, command::Request},
        },
    },
    store::mvcc::{KeyRange, KeyValueRef, Store, skipped_keys_max},
};

/// Maximum number of keys that the compares and operations of one command may read. Both branches of a txn count.
pub(super) const COMMAND_KEYS_MAX: u64 = if cfg!(test) { 2_000 } else { 200_000 };
/// Maximum number of keys that a txn, or a delete with `prev_kv`, may delete. A delete or a revocation that is not
/// atomic takes steps of this size.
pub(crate) const DELETED_KEYS_MAX: u64 = if cfg!(test) { 100 } else { 100_000 };
/// Like [`DELETED_KEYS_MAX`], for the total length of the keys, in bytes.
pub(crate) const DELETED_BYTES_MAX: u64 = if cfg!(test) { 20_000 } else { 16 * 1024 * 1024 };
/// Maximum size of the stored values that one command may write again with `ignore_value`, in bytes.
pub(super) const KEPT_BYTES_MAX: u64 = if cfg!(test) { 2 << 20 } else { 16 * 1024 * 1024 };
/// Memory that a pair takes in a response besides its key and its value, in bytes.
const PAIR_OVERHEAD_BYTES: u64 = 128;

/// Number of deleted keys that a scan skips in the time for reading one live key.
const SKIPPED_KEYS_PER_KEY: u64 = 16;
/// Size of the values that a copy writes in the time for one key, in bytes.
const COPIED_BYTES_PER_KEY: u64 = 1_024;

/// Sizes in the store that the work of a command depends on.
pub(crate) struct Sizes<'s> {
    /// Returns the number of keys in a range.
    pub(crate) keys_in: &'s dyn Fn(&KeyRange) -> u64,
    /// Returns the bytes of a key's value.
    pub(crate) value_bytes: &'s dyn Fn(&[u8]) -> u64,
}

/// Like [`Sizes`], with the revision at which a range is read; 0 for the current one.
struct SizesAt<'s> {
    keys_in: &'s dyn Fn(&KeyRange, i64) -> u64,
    value_bytes: &'s dyn Fn(&[u8]) -> u64,
}

/// Estimated cost of applying a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Work {
    /// Number of keys that the command reads or writes.
    pub(crate) keys: u64,
    /// Size of the stored values that the command writes again, in bytes.
    pub(crate) kept_bytes: u64,
    deleted_keys: u64,
}

/// Returns the work of a command, both branches of a txn together. Fails if it exceeds a limit.
pub(crate) fn check_work(request: &Request, sizes: &Sizes<'_>) -> Result<Work, ApiError> {
    work_of(request, &SizesAt { keys_in: &|range, _| (sizes.keys_in)(range), value_bytes: sizes.value_bytes })
}

/// Like [`check_work`], with this member's index. Its deleted keys add to the result, but count towards no limit
/// unless the command reads an earlier revision, at which they may exist.
pub(crate) fn estimate_work(
    store: &Store,
    request: &Request,
    value_bytes: &dyn Fn(&[u8]) -> u64,
) -> Result<Work, ApiError> {
    let skipped_keys = Cell::new(0);
    let keys_in = |range: &KeyRange, revision: i64| {
        let (known, live) = store.known_and_live_keys(range);
        if revision > 0 {
            return known;
        }
        skipped_keys.set(skipped_keys.get() + skipped_keys_max(known, live));
        live
    };
    let work = work_of(request, &SizesAt { keys_in: &keys_in, value_bytes })?;
    let copied = request.copy_allowance();
    let copied_keys = copied.read_keys + copied.changed_keys() + copied.put_bytes() / COPIED_BYTES_PER_KEY;
    Ok(Work { keys: work.keys + copied_keys + skipped_keys.get() / SKIPPED_KEYS_PER_KEY, ..work })
}

fn work_of(request: &Request, sizes: &SizesAt<'_>) -> Result<Work, ApiError> {
    let mut work = Work::default();
    match request {
        Request::Put(put) => work.put(put, sizes)?,
        // A delete without `prev_kv` is not refused here: `service` checks that it fits into the memory.
        Request::DeleteRange(delete) if !delete.prev_kv => {
            work.keys = (sizes.keys_in)(&range_of_delete(delete), 0).min(DELETED_KEYS_MAX);
        }
        Request::DeleteRange(delete) => work.delete(delete, sizes)?,
        Request::Txn(txn) => work.txn(txn, sizes)?,
        _ => {}
    }
    Ok(work)
}

impl Work {
    fn txn(&mut self, txn: &TxnRequest, sizes: &SizesAt<'_>) -> Result<(), ApiError> {
        // The totals of the index lead to a changed key, however many keys the range has.
        for compare in txn.compare.iter().filter(|compare| !compare.is_unchanged_since()) {
            self.read(&KeyRange::new(compare.key.clone(), compare.range_end.clone()), 0, sizes)?;
        }
        for RequestOp { request } in txn.success.iter().chain(&txn.failure) {
            match request {
                Some(request_op::Request::RequestRange(range)) => {
                    self.read(&KeyRange::new(range.key.clone(), range.range_end.clone()), range.revision, sizes)?;
                }
                Some(request_op::Request::RequestPut(put)) => self.put(put, sizes)?,
                Some(request_op::Request::RequestDeleteRange(delete)) => self.delete(delete, sizes)?,
                Some(request_op::Request::RequestTxn(nested)) => self.txn(nested, sizes)?,
                Some(request_op::Request::RequestCopy(copy)) => self.copy(copy, sizes)?,
                Some(request_op::Request::RequestChangedKeys(_)) => self.keys += 1,
                None => {}
            }
        }
        Ok(())
    }

    /// Counts the scan of the index for a source at an earlier revision. The copy itself has its own limits.
    fn copy(&mut self, copy: &CopyRequest, sizes: &SizesAt<'_>) -> Result<(), ApiError> {
        if copy.revision == 0 {
            return Ok(());
        }
        let scanned_keys = (sizes.keys_in)(&KeyRange::of_name(&copy.source), copy.revision);
        self.add_keys(scanned_keys / SKIPPED_KEYS_PER_KEY, copy.revision)
    }

    fn put(&mut self, put: &PutRequest, sizes: &SizesAt<'_>) -> Result<(), ApiError> {
        self.keys += 1;
        if put.ignore_value {
            self.kept_bytes += (sizes.value_bytes)(&put.key);
            check_kept(self.kept_bytes)?;
        }
        Ok(())
    }

    fn read(&mut self, range: &KeyRange, revision: i64, sizes: &SizesAt<'_>) -> Result<u64, ApiError> {
        let keys = (sizes.keys_in)(range, revision);
        self.add_keys(keys, revision).map(|()| keys)
    }

    fn add_keys(&mut self, keys: u64, revision: i64) -> Result<(), ApiError> {
        self.keys += keys;
        if self.keys > COMMAND_KEYS_MAX {
            let deleted = if revision > 0 { ", deleted keys that are not compacted included" } else { "" };
            return Err(ApiError::LimitExceeded(format!(
                "its compares and operations cover more than {COMMAND_KEYS_MAX} keys{deleted}: use smaller ranges, or \
                 send several requests"
            )));
        }
        Ok(())
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, sizes: &SizesAt<'_>) -> Result<(), ApiError> {
        self.deleted_keys += self.read(&range_of_delete(delete), 0, sizes)?;
        if self.deleted_keys > DELETED_KEYS_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "it deletes more than {DELETED_KEYS_MAX} keys at once: delete smaller ranges, or delete outside of a txn and \
                 without prev_kv"
            )));
        }
        Ok(())
    }
}

fn check_kept(bytes: u64) -> Result<(), ApiError> {
    if bytes <= KEPT_BYTES_MAX {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!(
        "it writes more than {KEPT_BYTES_MAX} bytes of stored values again with ignore_value: send several requests"
    )))
}

pub(super) fn range_of_delete(delete: &DeleteRangeRequest) -> KeyRange {
    KeyRange::new(delete.key.clone(), delete.range_end.clone())
}

/// Bytes that count towards the limits of one command.
#[derive(Debug, Default)]
pub(super) struct Usage {
    response_bytes: u64,
    kept_bytes: u64,
    deleted_bytes: u64,
}

impl Usage {
    /// Adds a pair of the response. Fails if the response exceeds its limit.
    pub(super) fn add_response(&mut self, kv: &KeyValueRef<'_>) -> Result<(), ApiError> {
        self.response_bytes += (kv.key.len() + kv.value.len()) as u64 + PAIR_OVERHEAD_BYTES;
        if self.response_bytes > RESPONSE_BYTES_MAX {
            return Err(ApiError::LimitExceeded(format!(
                "its answer has more than {RESPONSE_BYTES_MAX} bytes: ask for fewer keys, or send the range requests one by one \
                 instead of in a txn"
            )));
        }
        Ok(())
    }

    /// Adds a stored value that is written again. Fails if these values exceed their limit.
    pub(super) fn add_kept(&mut self, value: &[u8]) -> Result<(), ApiError> {
        self.kept_bytes += value.len() as u64;
        check_kept(self.kept_bytes)
    }

    /// Adds a deleted key. Fails if the deleted keys exceed their limit. The first key is always accepted.
    pub(super) fn add_deleted(&mut self, key: &[u8]) -> Result<(), ApiError> {
        let is_first = self.deleted_bytes == 0;
        self.deleted_bytes += key.len() as u64;
        if self.deleted_bytes > DELETED_BYTES_MAX && !is_first {
            return Err(ApiError::LimitExceeded(format!(
                "it deletes more than {DELETED_BYTES_MAX} bytes of keys at once: delete smaller ranges, or delete outside of a \
                 txn and without prev_kv"
            )));
        }
        Ok(())
    }

    pub(super) fn response_bytes(&self) -> u64 {
        self.response_bytes
    }
}
