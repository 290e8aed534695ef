//! Tests of the allowance of copies. `api::tests::copies` tests their results.

#![allow(clippy::unwrap_used, reason = "tests")]

use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{RequestOp, TxnRequest, request_op},
            revgatepb::{CopyRequest, CopySize, command::Request},
        },
    },
    store::apply::{
        fixture::{Fixture, put},
        growth_bytes,
    },
};

/// Returns the move of `a/` onto `b/`, with the size that it has now.
fn measured_move(fixture: &Fixture) -> Request {
    let (source, destination) = ("a/".into(), "b/".into());
    let copy = CopyRequest { source, destination, replace: true, is_move: true, ..CopyRequest::default() };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestCopy(copy.into())) }];
    let mut txn = TxnRequest { success, ..TxnRequest::default() };
    let size = fixture.state.measure_copies(&txn).unwrap();
    txn.copies_mut().for_each(|copy| copy.allowance = Some(size));
    Request::Txn(txn)
}

fn with_folders() -> Fixture {
    let mut fixture = Fixture::new();
    for (key, value) in [("a/equal", "1"), ("a/new", "22"), ("b/equal", "1"), ("b/surplus", "3")] {
        fixture.apply(put(key, value)).unwrap();
    }
    fixture
}

#[test]
fn the_measured_size_has_only_the_changes_and_suffices() {
    let mut fixture = with_folders();
    let request = measured_move(&fixture);
    let deleted = ["a/equal", "a/new", "b/surplus"].map(|key| CopySize::of_delete(key.len()));
    let changes = CopySize::of_put("b/new".len(), 2) + deleted.into_iter().sum();
    assert_eq!(request.copy_allowance(), CopySize { read_keys: 3, ..changes });
    assert_eq!(growth_bytes(&request), growth_bytes(&put("b/new", "22")));
    fixture.apply(request).unwrap();
    assert_eq!(fixture.reopen().contents(), "b/equal=1 b/new=22");
}

#[test]
fn a_copy_that_has_outgrown_its_allowance_changes_nothing() {
    for (key, value) in [("a/new", "333"), ("a/z", ""), ("b/z", ""), ("b/equal", "2")] {
        let mut fixture = with_folders();
        let request = measured_move(&fixture);
        fixture.apply(put(key, value)).unwrap();
        let before = fixture.contents();
        assert_eq!(fixture.apply(request).unwrap_err(), ApiError::CopyOutgrown, "{key}");
        assert_eq!(fixture.contents(), before);
    }
}
