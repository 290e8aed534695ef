//! The writes of `/kv` and their outcomes, as [`KvService::write`](super::KvService::write) takes and returns them.

use bytes::Bytes;

use super::{
    conditions::{Conditions, Unmet},
    simple_txn::ResultForm,
};
use crate::base::{
    error::ApiError,
    proto::{
        etcdserverpb::{Compare, ResponseHeader, ResponseOp, TxnRequest, TxnResponse},
        revgatepb::{Extension, NewLease},
    },
};

/// A write that a client has asked for.
#[derive(Debug)]
pub(crate) enum Write {
    Put(Put),
    Delete {
        key: Bytes,
        conditions: Conditions,
    },
    DeleteRange {
        key: Bytes,
        range_end: Bytes,
    },
    Add(Add),
    /// Restarts the TTL of a key.
    Renew {
        key: Bytes,
        conditions: Conditions,
    },
    Txn(Box<Txn>),
}

#[derive(Debug)]
pub(crate) struct Put {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) lifetime: Lifetime,
    pub(crate) conditions: Conditions,
}

/// The time for which a key exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Unlimited,
    /// The key ends with this existing lease.
    Lease(i64),
    /// The key gets a lease of its own, with this TTL in seconds.
    Ttl(i64),
}

/// An addition to the number in a key. A missing key counts as 0.
#[derive(Debug)]
pub(crate) struct Add {
    pub(crate) key: Bytes,
    pub(crate) amount: i64,
    /// TTL of the key if the addition creates it, in seconds.
    pub(crate) ttl_secs: Option<i64>,
    pub(crate) conditions: Conditions,
}

/// A transaction of [`simple_txn::parse`](super::simple_txn::parse).
#[derive(Debug)]
pub(crate) struct Txn {
    pub(crate) request: TxnRequest,
    pub(crate) extension: Extension,
}

/// The result of a write.
#[derive(Debug)]
pub(crate) struct WriteResult {
    /// Revision of the write. If nothing was written, the revision at which the store was read.
    pub(crate) revision: i64,
    pub(crate) outcome: Outcome,
    /// True if an earlier request with the same idempotency key has had this result.
    pub(crate) is_replayed: bool,
}

impl WriteResult {
    pub(super) fn new(revision: i64, outcome: Outcome) -> WriteResult {
        WriteResult { revision, outcome, is_replayed: false }
    }

    pub(super) fn at(header: Option<ResponseHeader>, outcome: Outcome) -> WriteResult {
        WriteResult::new(header.map_or(0, |header| header.revision), outcome)
    }
}

/// The effect of a write.
#[derive(Debug)]
pub(crate) enum Outcome {
    Put {
        is_new: bool,
        /// The lease for [`Lifetime::Ttl`], with the granted TTL.
        granted: Option<NewLease>,
    },
    Deleted {
        keys: i64,
    },
    Added {
        /// The new value of the key, as decimal text.
        sum: Bytes,
    },
    Renewed {
        ttl_secs: i64,
    },
    Txn(Box<TxnSteps>),
    Refused(Refusal),
}

/// The results of the steps of a transaction.
#[derive(Debug)]
pub(crate) struct TxnSteps {
    pub(crate) response: TxnResponse,
    /// One form for each step.
    pub(crate) forms: Vec<ResultForm>,
    /// The leases of the steps, with the granted TTLs.
    pub(crate) extension: Extension,
}

/// The state of the store that has kept a write from having an effect.
#[derive(Debug)]
pub(crate) enum Refusal {
    Unmet(Unmet),
    /// A condition of a transaction does not hold. `found` has the first key of each condition.
    TxnUnmet {
        conditions: Vec<Compare>,
        found: Vec<ResponseOp>,
    },
    /// The key of a renewal does not exist.
    Missing(Bytes),
    /// The key of a renewal has no lease.
    WithoutTtl(Bytes),
    /// The lease of the key has ended before its renewal.
    Expired(Bytes),
    /// An error that is recorded as the result of an idempotency key.
    Failed(ApiError),
}

impl From<Unmet> for Outcome {
    fn from(unmet: Unmet) -> Outcome {
        Outcome::Refused(Refusal::Unmet(unmet))
    }
}
