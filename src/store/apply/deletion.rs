//! The keys that a command deletes, and the memory that its deletes and copies take.

use std::ops::Add;

use super::{DELETED_KEYS_MAX, ReplicatedState, limits::range_of_delete};
use crate::{
    base::{
        memory::{BATCH_BYTES_MAX, costs},
        proto::{
            etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest, request_op},
            revgatepb::{CopySize, command::Request},
        },
    },
    store::space::Effect,
};

/// Maximum number of keys in a small deletion.
const SMALL_KEYS_MAX: u64 = DELETED_KEYS_MAX / 100;
/// Maximum length of their names together, in bytes.
const SMALL_NAME_BYTES_MAX: u64 = 1 << 20;

/// An upper bound for the keys that a command deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletion {
    pub(crate) keys: u64,
    name_bytes: u64,
}

impl Deletion {
    /// Returns true if the share of the writes covers the deletion. It is always allowed, so that clients can free memory.
    pub(crate) fn is_small(self) -> bool {
        self.keys <= 1 || (self.keys <= SMALL_KEYS_MAX && self.name_bytes <= SMALL_NAME_BYTES_MAX)
    }

    /// Returns the memory that the deletion takes until it is in the data file, in bytes.
    pub(crate) fn memory_bytes(self) -> u64 {
        costs::deletion_bytes(self.keys, self.name_bytes)
    }

    /// Returns the space that the tombstones take in the data file.
    pub(super) fn effect(self) -> Effect {
        Effect::of_tombstones(self.keys, self.name_bytes)
    }

    /// Returns the part of a log entry that the deletion fills, in bytes. Apply cannot wait for a commit within an entry,
    /// so large deletions must not share one.
    pub(crate) fn entry_bytes(self) -> u64 {
        (self.memory_bytes() / 4).min(BATCH_BYTES_MAX as u64)
    }

    /// Returns how many of these keys a command may delete with `free_bytes` of memory.
    pub(crate) fn keys_within(self, free_bytes: u64) -> u64 {
        let keys = self.keys.max(1);
        let small_keys = SMALL_KEYS_MAX.min(SMALL_NAME_BYTES_MAX / self.name_bytes.div_ceil(keys).max(1));
        (free_bytes / self.memory_bytes().div_ceil(keys).max(1)).max(small_keys).max(1)
    }
}

impl Add for Deletion {
    type Output = Deletion;

    fn add(self, other: Deletion) -> Deletion {
        Deletion { keys: self.keys + other.keys, name_bytes: self.name_bytes + other.name_bytes }
    }
}

impl CopySize {
    /// Returns the memory that the changes take until they are in the data file, in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        costs::copied_bytes(self.put_keys, self.put_name_bytes, self.put_value_bytes)
            + costs::deletion_bytes(self.deleted_keys, self.deleted_name_bytes)
    }

    /// Like [`Deletion::entry_bytes`].
    pub(crate) fn entry_bytes(&self) -> u64 {
        (self.memory_bytes() / 4).min(BATCH_BYTES_MAX as u64)
    }

    /// Returns true if the share of the writes covers the changes, as it covers the puts of an entry.
    pub(crate) fn is_small(&self) -> bool {
        self.memory_bytes() / 4 <= BATCH_BYTES_MAX as u64
    }
}

impl ReplicatedState {
    /// Returns the memory that the requests of one entry need beyond the share of the writes, in bytes.
    pub(crate) fn extra_memory_bytes<'r>(&self, requests: impl Iterator<Item = &'r Request>) -> u64 {
        let add = |(deletion, copied), request: &Request| {
            (deletion + self.deletion(request), copied + request.copy_allowance())
        };
        let (deletion, copied): (Deletion, CopySize) = requests.fold(Default::default(), add);
        let of_deletion = if deletion.is_small() { 0 } else { deletion.memory_bytes() };
        of_deletion + if copied.is_small() { 0 } else { copied.memory_bytes() }
    }

    /// Returns what a request deletes, apart from copies and single keys. The size of a request limits the latter.
    pub(crate) fn deletion(&self, request: &Request) -> Deletion {
        match request {
            Request::LeaseRevoke(revoke) => {
                let (keys, name_bytes) = self.lessor.keys_and_name_bytes(revoke.id);
                Deletion { keys, name_bytes }
            }
            Request::DeleteRange(delete) => self.range_deletion(delete),
            Request::Txn(txn) => self.txn_deletion(txn),
            _ => Deletion::default(),
        }
    }

    pub(super) fn range_deletion(&self, delete: &DeleteRangeRequest) -> Deletion {
        if delete.range_end.is_empty() {
            return Deletion::default();
        }
        let range = range_of_delete(delete);
        Deletion { keys: self.store.known_and_live_keys(&range).1, name_bytes: self.store.live_name_bytes_max(&range) }
    }

    /// Returns the deletion of the branch that takes more memory.
    fn txn_deletion(&self, txn: &TxnRequest) -> Deletion {
        let of_operation = |operation: &RequestOp| match &operation.request {
            Some(request_op::Request::RequestDeleteRange(delete)) => self.range_deletion(delete),
            Some(request_op::Request::RequestTxn(nested)) => self.txn_deletion(nested),
            _ => Deletion::default(),
        };
        let of_branch = |branch: &[RequestOp]| branch.iter().map(of_operation).fold(Deletion::default(), Add::add);
        std::cmp::max_by_key(of_branch(&txn.success), of_branch(&txn.failure), |deletion| deletion.memory_bytes())
    }
}
