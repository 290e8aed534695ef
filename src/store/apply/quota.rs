//! Estimates how much commands grow the store.
//!
//! Deletes, compactions and lease revocations count as 0, because they free space. A put counts in full even if it
//! replaces a value, because the old revision takes space until it is compacted. As in etcd, a txn counts as its larger
//! branch, no matter which branch it takes.

use crate::base::proto::{
    etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op},
    revgatepb::command::Request,
};

/// Space that a put takes besides its key and value, in bytes.
const KEY_OVERHEAD_BYTES: u64 = 256;
const LEASE_BYTES: u64 = 64;

/// Estimates how much a command may grow the store, in bytes, as etcd does. Returns 0 for a command that never grows
/// it.
pub(crate) fn growth_bytes(request: &Request) -> u64 {
    match request {
        Request::Put(put) => put_bytes(put),
        Request::Txn(txn) => txn_bytes(txn),
        Request::LeaseGrant(_) => LEASE_BYTES,
        _ => 0,
    }
}

fn put_bytes(put: &PutRequest) -> u64 {
    KEY_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

fn txn_bytes(txn: &TxnRequest) -> u64 {
    let branch = |ops: &[RequestOp]| ops.iter().map(op_bytes).sum::<u64>();
    branch(&txn.success).max(branch(&txn.failure))
}

fn op_bytes(op: &RequestOp) -> u64 {
    match &op.request {
        Some(request_op::Request::RequestPut(put)) => put_bytes(put),
        Some(request_op::Request::RequestTxn(txn)) => txn_bytes(txn),
        Some(request_op::Request::RequestCopy(copy)) => {
            copy.allowance.map_or(0, |size| size.put_keys * KEY_OVERHEAD_BYTES + size.put_bytes())
        }
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put_op(key: &'static [u8], value: &'static [u8]) -> RequestOp {
        let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        RequestOp { request: Some(request_op::Request::RequestPut(put)) }
    }

    #[test]
    fn estimates_match_etcd() {
        let put = PutRequest { key: "abc".into(), value: "12345".into(), ..Default::default() };
        assert_eq!(growth_bytes(&Request::Put(put)), 256 + 3 + 5);
        assert_eq!(growth_bytes(&Request::LeaseGrant(Default::default())), 64);
        assert_eq!(growth_bytes(&Request::DeleteRange(Default::default())), 0);
        let nested = TxnRequest { success: vec![put_op(b"n", b"")], ..Default::default() };
        let txn = TxnRequest {
            success: vec![put_op(b"a", b"1"), put_op(b"b", b"")],
            failure: vec![put_op(b"c", b""), RequestOp { request: Some(request_op::Request::RequestTxn(nested)) }],
            ..Default::default()
        };
        assert_eq!(growth_bytes(&Request::Txn(txn)), 258 + 257);
        assert_eq!(growth_bytes(&Request::Txn(TxnRequest::default())), 0);
    }
}
