//! The hash that tells a repetition of a write from another write with the same idempotency key.
//!
//! It covers the parsed request, without the random ids of new leases, and before its copies get their allowance.
//! Members of different releases must agree on it.

use prost::Message as _;
use xxhash_rust::xxh3::Xxh3Default;

use crate::base::proto::{
    etcdserverpb::{DeleteRangeRequest, PutRequest, request_op::Request as Op},
    revgatepb::{Extension, command::Request},
};

/// The kind of URL. Writes of different kinds can have the same command, but their responses differ.
#[derive(Clone, Copy, Debug)]
pub(super) enum Route {
    Key = 0,
    Transaction = 1,
}

struct Fingerprint<'a> {
    hash: Xxh3Default,
    extension: &'a Extension,
}

/// Returns the fingerprint of a write. The extension must be sorted, and have the TTLs that the client has asked for.
pub(super) fn of(route: Route, request: &Request, extension: &Extension) -> u64 {
    let mut print = Fingerprint { hash: Xxh3Default::new(), extension };
    print.hash.update(&[route as u8]);
    match request {
        Request::Put(put) => print.put(put),
        Request::DeleteRange(delete) => print.delete(delete),
        Request::Txn(txn) => {
            txn.compare.iter().for_each(|compare| print.part(b'c', &compare.encode_to_vec()));
            txn.success.iter().flat_map(|step| &step.request).for_each(|step| print.step(step));
        }
        _ => {}
    }
    print.hash.digest()
}

impl Fingerprint<'_> {
    fn part(&mut self, tag: u8, bytes: &[u8]) {
        self.hash.update(&[tag]);
        self.hash.update(&(bytes.len() as u64).to_be_bytes());
        self.hash.update(bytes);
    }

    fn step(&mut self, step: &Op) {
        match step {
            Op::RequestPut(put) => self.put(put),
            Op::RequestDeleteRange(delete) => self.delete(delete),
            Op::RequestRange(range) => self.part(b'g', &range.encode_to_vec()),
            Op::RequestCopy(copy) => self.part(b'y', &copy.encode_to_vec()),
            Op::RequestChangedKeys(read) => self.part(b'k', &read.encode_to_vec()),
            Op::RequestTxn(nested) => self.part(b'n', &nested.encode_to_vec()),
        }
    }

    fn put(&mut self, put: &PutRequest) {
        self.part(b'p', &put.key);
        match self.extension.amount_for(&put.key) {
            Some(amount) => self.part(b'a', &amount.to_be_bytes()),
            None => self.part(b'v', &put.value),
        }
        match self.extension.lease(put.lease) {
            Some(lease) => self.part(b't', &lease.ttl_secs.to_be_bytes()),
            None => self.part(b'l', &put.lease.to_be_bytes()),
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest) {
        self.part(b'd', &delete.key);
        self.part(b'e', &delete.range_end);
    }
}
