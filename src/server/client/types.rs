//! Arguments and results of the embedded client.

use bytes::Bytes;

use crate::{
    base::proto::etcdserverpb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
    service::simple_txn::operation,
    store::mvcc::{KeyValueRef, prefix_end},
};

/// The smallest key. As the end of a range, it stands for "no end".
const ZERO: Bytes = Bytes::from_static(b"\0");

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The name of the key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision of the last write.
    pub revision: i64,
    /// The revision that created the key.
    pub created: i64,
    /// The number of writes since the creation, including that one.
    pub version: i64,
    /// The ID of the lease with which the key ends.
    pub lease: Option<i64>,
}

impl Entry {
    pub(super) fn of(kv: KeyValueRef<'_>) -> Entry {
        let KeyValueRef { key, value, mod_revision: revision, create_revision: created, version, lease } = kv;
        Entry { key: key.into(), value: value.into(), revision, created, version, lease: (lease != 0).then_some(lease) }
    }
}

/// Entries at one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// The entries.
    pub entries: Vec<Entry>,
    /// The revision of the store that they show. A watch can continue from it.
    pub revision: i64,
    /// True if the limit of a page has left keys out.
    pub has_more: bool,
}

/// A range of keys. Text and bytes convert to a single key, even if they end in a slash.
///
/// ```
/// # use revgate::server::client::Keys;
/// assert_eq!(Keys::prefix("app/"), Keys::between("app/", "app0"));
/// assert_eq!(Keys::prefix("app/").after("app/a"), Keys::between("app/a\0", "app0"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    pub(super) start: Bytes,
    /// As `range_end` in etcd's API: empty for a single key.
    pub(super) end: Bytes,
}

impl Keys {
    const NONE: Keys = Keys { start: Bytes::from_static(b"\x01"), end: Bytes::from_static(b"\x01") };

    /// Selects the keys that begin with a prefix. The empty prefix selects all keys.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Keys {
        Keys { start: copy(prefix.as_ref()).max(ZERO), end: prefix_end(prefix.as_ref()).unwrap_or(ZERO) }
    }

    /// Selects the keys from `start` on that are less than `end`.
    pub fn between(start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> Keys {
        let (start, end) = (copy(start.as_ref()).max(ZERO), copy(end.as_ref()));
        if start < end { Keys { start, end } } else { Keys::NONE }
    }

    /// Keeps only the keys that are greater than `key`.
    #[must_use]
    pub fn after(self, key: impl AsRef<[u8]>) -> Keys {
        let next = Bytes::from([key.as_ref(), &ZERO].concat());
        match self {
            keys if next <= keys.start => keys,
            Keys { end, .. } if end == ZERO => Keys { start: next, end },
            Keys { end, .. } => Keys::between(next, end),
        }
    }

    pub(super) fn range(self) -> RangeRequest {
        RangeRequest { key: self.start, range_end: self.end, ..Default::default() }
    }

    pub(super) fn delete(self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.start, range_end: self.end, prev_kv: false }
    }
}

impl<K: AsRef<[u8]>> From<K> for Keys {
    fn from(key: K) -> Keys {
        Keys { start: copy(key.as_ref()), end: Bytes::new() }
    }
}

/// Conditions, and steps that run in order if all conditions hold. No key may be written twice.
///
/// ```
/// # use revgate::server::client::{Keys, Transaction};
/// # let (revision, lease) = (7, 1);
/// let take_job = Transaction::new()
///     .if_revision("jobs/1", revision)
///     .if_value("jobs-paused", "no")
///     .delete("jobs/1")
///     .put("done/1", "yes")
///     .put_with_lease("workers/a", "busy", lease)
///     .get(Keys::prefix("jobs/"));
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Transaction(pub(super) TxnRequest);

impl Transaction {
    /// Returns a transaction without conditions and steps.
    pub fn new() -> Transaction {
        Transaction::default()
    }

    /// Requires that the last write of a key has this revision. 0 requires that the key does not exist.
    pub fn if_revision(self, key: impl AsRef<[u8]>, revision: i64) -> Transaction {
        self.condition(key.as_ref(), CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Requires that a key has this value.
    pub fn if_value(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.condition(key.as_ref(), CompareTarget::Value, TargetUnion::Value(copy(value.as_ref())))
    }

    /// Writes a key without a lease.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Transaction {
        self.put_with_lease(key, value, 0)
    }

    /// Writes a key that ends with a lease.
    pub fn put_with_lease(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: i64) -> Transaction {
        self.step(Request::RequestPut(put(key.as_ref(), value.as_ref(), lease)))
    }

    /// Deletes keys.
    pub fn delete(self, keys: impl Into<Keys>) -> Transaction {
        self.step(Request::RequestDeleteRange(keys.into().delete()))
    }

    /// Reads keys, after the earlier steps.
    pub fn get(self, keys: impl Into<Keys>) -> Transaction {
        self.step(Request::RequestRange(keys.into().range()))
    }

    fn condition(mut self, key: &[u8], target: CompareTarget, operand: TargetUnion) -> Transaction {
        let (result, target, target_union) = (CompareResult::Equal.into(), target.into(), Some(operand));
        self.0.compare.push(Compare { key: copy(key), range_end: Bytes::new(), result, target, target_union });
        self
    }

    fn step(mut self, request: Request) -> Transaction {
        self.0.success.push(operation(request));
        self
    }
}

pub(super) fn put(key: &[u8], value: &[u8], lease: i64) -> PutRequest {
    PutRequest { key: copy(key), value: copy(value), lease, ..Default::default() }
}

fn copy(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
