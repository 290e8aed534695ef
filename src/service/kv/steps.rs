//! The parts of the commands for writes to one key, with or without an idempotency key.

use bytes::Bytes;

use super::{conditions::Condition, extended::new_lease, simple_txn::operation, write_types::Lifetime};
use crate::base::proto::{
    etcdserverpb::{PutRequest, RangeRequest, TxnRequest, request_op::Request as Op},
    revgatepb::{Addition, Extension},
};

/// Returns a put, and the extension that creates its lease.
pub(super) fn leased_put(key: Bytes, value: Bytes, lifetime: Lifetime) -> (PutRequest, Extension) {
    let (lease, extension) = match lifetime {
        Lifetime::Unlimited => (0, Extension::default()),
        Lifetime::Lease(id) => (id, Extension::default()),
        Lifetime::Ttl(ttl_secs) => {
            let lease = new_lease(ttl_secs);
            (lease.id, Extension::with_lease(lease))
        }
    };
    (PutRequest { key, value, lease, ..Default::default() }, extension)
}

/// Returns the step of a txn that adds to a number, and its extension.
pub(super) fn addition(key: &Bytes, amount: i64, ttl_secs: Option<i64>) -> (Op, Extension) {
    let (put, extension) = leased_put(key.clone(), Bytes::new(), ttl_secs.map_or(Lifetime::Unlimited, Lifetime::Ttl));
    (Op::RequestPut(put), Extension { additions: vec![Addition { key: key.clone(), amount }], ..extension })
}

/// Returns a txn with one step. If the conditions on its key do not hold, the txn reads the revision of the key.
pub(super) fn conditional_txn(key: &Bytes, conditions: &[Condition], step: Op) -> TxnRequest {
    let current = || RangeRequest { key: key.clone(), keys_only: true, ..Default::default() };
    TxnRequest {
        compare: conditions.iter().map(|condition| condition.compare(key.clone())).collect(),
        success: vec![operation(step)],
        failure: Vec::from_iter(conditions.first().map(|_| operation(Op::RequestRange(current())))),
    }
}
