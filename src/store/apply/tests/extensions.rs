//! Tests of commands with an extension.

use prost::Message as _;

use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp, TxnRequest, request_op},
            leasepb,
            revgatepb::{Extension, NewLease, OwnedLease, command::Request},
        },
    },
    store::{
        apply::fixture::{Fixture, put},
        members::{FEATURE_LEVEL, Feature},
        mvcc::buckets,
    },
};

const LEASE: NewLease = NewLease { id: 7, ttl_secs: 60, owner: 1 };

fn put_in_txn(key: &'static str) -> Request {
    let put = request_op::Request::RequestPut(PutRequest { key: key.into(), lease: LEASE.id, ..Default::default() });
    Request::Txn(TxnRequest { success: vec![RequestOp { request: Some(put) }], ..Default::default() })
}

fn with_held_key(level: u64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.apply(Request::FeatureLevelSet(level)).unwrap();
    fixture.apply_extended(put_in_txn("a"), &Extension::with_lease(LEASE)).unwrap();
    fixture
}

#[test]
fn a_bound_lease_and_its_owner_outlast_a_restart_in_a_record_that_etcd_reads() {
    let mut fixture = with_held_key(FEATURE_LEVEL).reopen();
    let stored = fixture.state.store.bucket_pairs(buckets::LEASE).unwrap().remove(0).1;
    assert_eq!(leasepb::Lease::decode(stored).unwrap(), leasepb::Lease { id: 7, ttl: 60, remaining_ttl: 0 });
    fixture.state.lessor.check_owner(OwnedLease { id: 7, owner: 1 }).unwrap();
    fixture.apply(Request::FeatureLevelSet(FEATURE_LEVEL)).unwrap();
    fixture.apply(put("a", "permanent")).unwrap();
    assert_eq!(fixture.reopen().state.lessor.ids(), [0; 0]);
}

#[test]
fn a_restored_lease_stays_without_keys_below_its_level() {
    let mut fixture = with_held_key(Feature::Extensions.level() - 1);
    fixture.apply(put("a", "permanent")).unwrap();
    assert_eq!(fixture.state.lessor.ids(), [7]);
}

#[test]
fn a_former_owner_neither_writes_nor_revokes() {
    let mut fixture = with_held_key(FEATURE_LEVEL);
    let takeover = Extension::with_lease(NewLease { ttl_secs: 5, owner: 2, ..LEASE });
    fixture.apply_extended(Request::Txn(TxnRequest::default()), &takeover).unwrap();
    assert_eq!((fixture.state.store.revision(), fixture.state.lessor.granted_ttl(7)), (2, Some(5)));
    let revoke = Request::LeaseRevoke(LeaseRevokeRequest { id: 7 });
    let of = |owner| Extension::requiring(OwnedLease { id: 7, owner });
    for request in [put_in_txn("a"), revoke.clone()] {
        assert_eq!(fixture.apply_extended(request, &of(1)).unwrap_err(), ApiError::Replaced);
    }
    fixture.apply_extended(revoke, &of(2)).unwrap();
    assert_eq!(fixture.apply_extended(put_in_txn("a"), &of(2)).unwrap_err(), ApiError::LeaseNotFound);
    assert_eq!(fixture.contents(), "");
}

#[test]
fn the_lease_of_a_client_cannot_be_taken_over() {
    let mut fixture = Fixture::new();
    fixture.apply(Request::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9 })).unwrap();
    let refusal = fixture.apply_extended(put_in_txn("a"), &Extension::with_lease(LEASE)).unwrap_err();
    assert_eq!((refusal, fixture.contents()), (ApiError::LeaseExists, String::new()));
}
