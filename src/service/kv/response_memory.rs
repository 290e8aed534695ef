//! Computes upper bounds for the memory of responses, before the requests run.
//!
//! Responses in key order are sent in parts and need no bound. Other responses are complete in memory before the first
//! byte is sent. The size of a value is known only once it is read, so the bound assumes the largest values that the
//! store can hold.

use super::KvService;
use crate::{
    base::{
        memory::RESERVED_RESPONSE_BYTES_MAX,
        proto::etcdserverpb::{self as pb, range_request::SortTarget, request_op::Request as Op},
    },
    store::{apply, mvcc::KeyRange},
};

/// Memory per key in a sorted response, in bytes.
const SORTED_KEY_BYTES: u64 = 64;
/// The response to a txn is assumed to need no memory if the txn reads no ranges and at most this many single keys.
const SMALL_TXN_KEYS: u64 = 8;

impl KvService {
    /// Returns the maximum memory that a range response needs before its first part is sent, in bytes. It is 0 for a
    /// range in key order.
    pub(crate) fn range_memory(&self, request: &pb::RangeRequest) -> usize {
        if request.sort_target == SortTarget::Key as i32 || request.range_end.is_empty() || request.count_only {
            return 0;
        }
        let keys = self.core.figures().scanned_keys_max(&apply::range_query(request));
        let values = if request.sort_target == SortTarget::Value as i32 { self.values_bytes_max(keys) } else { 0 };
        to_usize(keys.saturating_mul(SORTED_KEY_BYTES).saturating_add(values))
    }

    /// Returns the maximum memory that the response to a txn needs, in bytes. Returns 0 for a txn that reads only a few
    /// single keys. Also returns 0 for a txn with too many operations, so that it is refused at once. If it waited for
    /// memory, its decoded operations would take up to fifty times the size of their text in the meantime.
    pub(crate) fn txn_memory(&self, request: &pb::TxnRequest, ops_max: usize) -> usize {
        let (mut keys, mut single_keys, mut ops) = (0, 0, 0);
        let mut pending: Vec<&pb::TxnRequest> = vec![request];
        while let Some(txn) = pending.pop() {
            ops += txn.compare.len().max(txn.success.len()).max(txn.failure.len());
            if ops > ops_max {
                return 0;
            }
            for op in txn.success.iter().chain(&txn.failure) {
                match &op.request {
                    Some(Op::RequestRange(range)) if range.count_only => {}
                    Some(Op::RequestRange(range)) if range.range_end.is_empty() => single_keys += 1,
                    Some(Op::RequestRange(range)) => {
                        keys += self.returned_keys(range);
                    }
                    Some(Op::RequestDeleteRange(delete)) if delete.prev_kv => keys += self.deleted_keys(delete),
                    Some(Op::RequestPut(put)) if put.prev_kv => single_keys += 1,
                    Some(Op::RequestTxn(nested)) => pending.push(nested),
                    _ => {}
                }
            }
        }
        if keys == 0 && single_keys <= SMALL_TXN_KEYS {
            return 0;
        }
        to_usize(keys.saturating_add(single_keys).saturating_mul(self.value_bytes_max).min(RESERVED_RESPONSE_BYTES_MAX))
    }

    /// Returns the maximum memory that the response to a delete needs, in bytes. It is 0 for a delete that does not
    /// return the deleted pairs.
    pub(crate) fn delete_memory(&self, request: &pb::DeleteRangeRequest) -> usize {
        if !request.prev_kv || request.range_end.is_empty() {
            return 0;
        }
        to_usize(self.values_bytes_max(self.deleted_keys(request)).min(RESERVED_RESPONSE_BYTES_MAX))
    }

    fn deleted_keys(&self, request: &pb::DeleteRangeRequest) -> u64 {
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        self.core.figures().known_and_live_keys(&range).1
    }

    /// Returns the maximum number of pairs that a range in a txn holds in memory.
    fn returned_keys(&self, request: &pb::RangeRequest) -> u64 {
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        let (known, live) = self.core.figures().known_and_live_keys(&range);
        let keys = if request.revision > 0 { known } else { live };
        let limit = u64::try_from(request.limit).ok().filter(|limit| *limit > 0);
        match limit {
            Some(limit) if request.sort_target != SortTarget::Value as i32 => keys.min(limit),
            _ => keys,
        }
    }

    /// Returns the maximum size of the values of `keys` keys, in bytes. It is never larger than the store.
    fn values_bytes_max(&self, keys: u64) -> u64 {
        keys.saturating_mul(self.value_bytes_max).min(self.core.figures().used_bytes())
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
