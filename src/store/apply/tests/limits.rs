//! Tests for commands at their limits. They are refused without a change, or executed in several steps.

use proptest::prelude::*;

use super::{
    super::{
        Applied, DELETED_KEYS_MAX, evaluate_read_only,
        fixture::{Fixture, command, put_leased},
        limits::{COMMAND_KEYS_MAX, DELETED_BYTES_MAX, KEPT_BYTES_MAX},
    },
    script::parse,
};
use crate::base::{
    error::ApiError,
    memory::RESPONSE_BYTES_MAX,
    proto::{
        etcdserverpb as pb,
        revgatepb::{Command, command::Request},
    },
};

fn put(key: &str, value_bytes: u64) -> Request {
    let value = vec![b'v'; value_bytes as usize].into();
    Request::Put(pb::PutRequest { key: key.to_owned().into(), value, ..Default::default() })
}

/// Returns a fixture with the keys `a00000`, `a00001` and so on.
fn filled(keys: u64, value_bytes: u64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.apply_at(1, (0..keys).map(|number| put(&format!("a{number:05}"), value_bytes)).collect());
    fixture
}

fn delete_all(prev_kv: bool) -> Request {
    Request::DeleteRange(pb::DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv })
}

#[track_caller]
fn assert_refused(fixture: &mut Fixture, request: Request, what: &str) {
    let before = (fixture.state.store.revision(), fixture.contents().len());
    let error = fixture.apply(request).unwrap_err();
    assert!(matches!(&error, ApiError::LimitExceeded(text) if text.contains(what)), "{error}");
    assert_eq!((fixture.state.store.revision(), fixture.contents().len()), before, "a refused command changes nothing");
}

#[test]
fn refuses_a_txn_whose_response_exceeds_the_limit() {
    let mut fixture = filled(20, RESPONSE_BYTES_MAX / 40);
    let gets = |count| parse(&format!("? put x 1 {} : ", "; get a..b@0 ".repeat(count)));
    fixture.apply(Request::Txn(gets(1))).unwrap();
    assert_refused(&mut fixture, Request::Txn(gets(3)), "its answer has more than");
    // Sorted and nested reads count as well.
    let mut sorted = gets(3);
    for op in &mut sorted.success {
        if let Some(pb::request_op::Request::RequestRange(range)) = &mut op.request {
            (range.sort_order, range.sort_target) = (2, 4);
        }
    }
    assert_refused(&mut fixture, Request::Txn(sorted), "its answer has more than");
    assert_refused(
        &mut fixture,
        Request::Txn(parse("? put x 1 ; (? get a..b@0 ; get a..b@0 : ) ; get a..b@0 : ")),
        "its answer",
    );
    let mut read_only = gets(4);
    read_only.success.remove(0);
    let refusal = evaluate_read_only(&fixture.state.store, &read_only).unwrap_err();
    assert!(matches!(refusal, ApiError::LimitExceeded(_)), "{refusal}");
}

#[test]
fn refuses_previous_pairs_beyond_the_limit() {
    let mut fixture = filled(50, RESPONSE_BYTES_MAX / 40);
    assert_refused(&mut fixture, delete_all(true), "its answer has more than");
    let puts = (0..50).map(|number| pb::RequestOp {
        request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
            key: format!("a{number:05}").into(),
            prev_kv: true,
            ..Default::default()
        })),
    });
    let txn = pb::TxnRequest { success: puts.collect(), ..Default::default() };
    assert_refused(&mut fixture, Request::Txn(txn), "its answer has more than");
}

#[test]
fn refuses_to_write_stored_values_again_beyond_the_limit() {
    let mut fixture = filled(9, KEPT_BYTES_MAX / 8);
    let keep = |count: u64| {
        let ops: Vec<String> = (0..count).map(|number| format!("keep-value a{number:05}")).collect();
        Request::Txn(parse(&format!("? {} : ", ops.join(" ; "))))
    };
    fixture.apply(keep(8)).unwrap();
    assert_refused(&mut fixture, keep(9), "stored values again");
}

#[test]
fn refuses_a_txn_that_reads_too_many_keys() {
    let mut fixture = filled(100, 0);
    let compares = |count: u64| parse(&format!("{} ? put x 1 : ", vec!["ver a..b > 0"; count as usize].join(" & ")));
    let count_max = COMMAND_KEYS_MAX / 100;
    fixture.apply(Request::Txn(compares(count_max - 1))).unwrap();
    assert_refused(&mut fixture, Request::Txn(compares(count_max + 1)), "cover more than");
    // Ranges with `count_only`, and ranges in nested txns, count as well.
    let gets = format!("? put x 1 {} : ", "; (? get a..b@0 : ) ".repeat(count_max as usize + 1));
    let mut txn = parse(&gets);
    for op in &mut txn.success {
        if let Some(pb::request_op::Request::RequestTxn(nested)) = &mut op.request
            && let Some(pb::request_op::Request::RequestRange(range)) = &mut nested.success[0].request
        {
            range.count_only = true;
        }
    }
    assert_refused(&mut fixture, Request::Txn(txn), "cover more than");
}

#[test]
fn deletes_a_large_range_in_steps_but_not_in_a_txn() {
    let mut fixture = filled(DELETED_KEYS_MAX * 2 + 1, 0);
    assert_refused(&mut fixture, delete_all(true), "deletes more than");
    assert_refused(&mut fixture, Request::Txn(parse("? del a..b : ")), "deletes more than");
    let mut deleted = Vec::new();
    for _ in 0..3 {
        match fixture.apply(delete_all(false)).unwrap() {
            Applied::DeleteRange { response, is_done, .. } => {
                deleted.push(response.deleted as u64);
                assert_eq!(is_done, deleted.len() == 3);
            }
            other => panic!("unexpected outcome of a delete: {other:?}"),
        }
    }
    assert_eq!((deleted, fixture.contents().as_str()), (vec![DELETED_KEYS_MAX, DELETED_KEYS_MAX, 1], ""));
}

/// Keys are copied when they are deleted, so their size counts as well as their number.
#[test]
fn deletes_long_keys_in_steps_but_not_in_a_txn() {
    let long_key = |number: u64| format!("a{number:05}{}", "x".repeat(994));
    let per_step = DELETED_BYTES_MAX / 1000;
    let mut fixture = Fixture::new();
    fixture.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 100 })).unwrap();
    for number in 0..per_step * 2 + 1 {
        fixture.apply(put_leased(&long_key(number), 7)).unwrap();
    }
    assert_refused(&mut fixture, delete_all(true), "bytes of keys at once");
    assert_refused(&mut fixture, Request::Txn(parse("? del a..b : ")), "bytes of keys at once");
    match fixture.apply(delete_all(false)).unwrap() {
        Applied::DeleteRange { response, is_done, .. } => {
            assert_eq!((response.deleted as u64, is_done), (per_step, false));
        }
        other => panic!("unexpected outcome of a delete: {other:?}"),
    }
    let revoke = || Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
    assert!(matches!(fixture.apply(revoke()).unwrap(), Applied::LeaseRevoke(None)));
    assert!(matches!(fixture.apply(revoke()).unwrap(), Applied::LeaseRevoke(Some(_))));
    assert_eq!(fixture.contents(), "");
}

#[test]
fn revokes_a_lease_with_many_keys_in_steps() {
    let mut fixture = Fixture::new();
    fixture.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 100 })).unwrap();
    for number in 0..=DELETED_KEYS_MAX {
        fixture.apply(put_leased(&format!("a{number:05}"), 7)).unwrap();
    }
    let revoke = || Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
    assert!(matches!(fixture.apply(revoke()).unwrap(), Applied::LeaseRevoke(None)));
    assert_eq!((fixture.contents(), fixture.state.lessor.contains(7)), (format!("a{DELETED_KEYS_MAX:05}="), true));
    assert!(matches!(fixture.apply(revoke()).unwrap(), Applied::LeaseRevoke(Some(_))));
    assert_eq!((fixture.contents().as_str(), fixture.state.lessor.contains(7)), ("", false));
}

#[test]
fn deletes_any_number_of_keys_at_one_revision_if_the_command_is_atomic() {
    let revoke = Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 });
    for is_atomic in [false, true] {
        for request in [delete_all(false), revoke.clone()] {
            let mut fixture = Fixture::new();
            fixture.apply(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 100 })).unwrap();
            for number in 0..3 * DELETED_KEYS_MAX {
                fixture.apply(put_leased(&format!("a{number:0200}"), 7)).unwrap();
            }
            let revision = fixture.state.store.revision();
            fixture.apply_commands(&[Command { is_atomic, ..command(request) }]).unwrap()[0].as_ref().unwrap();
            assert_eq!((fixture.contents().is_empty(), fixture.state.store.revision()), (is_atomic, revision + 1));
            assert_eq!(fixture.state.lessor.key_count(7) == 0, is_atomic);
        }
    }
}

#[test]
fn repeats_the_validation_of_the_services() {
    let mut fixture = filled(1, 0);
    let deep = format!("{}? put x 1 : {}", "? (".repeat(32), ") : ".repeat(32));
    for (request, error) in [
        (Request::Put(pb::PutRequest::default()), ApiError::KeyNotProvided),
        (Request::DeleteRange(pb::DeleteRangeRequest::default()), ApiError::KeyNotProvided),
        (Request::Txn(parse(&deep)), ApiError::TooManyOps),
    ] {
        assert_eq!(fixture.apply(request).unwrap_err(), error);
    }
}

#[test]
fn reserves_memory_for_responses_until_they_are_received() {
    let mut fixture = filled(20, RESPONSE_BYTES_MAX / 25);
    let read = || Request::Txn(parse("? put x 1 ; get a..b@0 : "));
    let mut held = Vec::new();
    let refusal = loop {
        match fixture.apply(read()) {
            Ok(Applied::Txn(_, memory)) => held.push(memory),
            Ok(other) => panic!("unexpected outcome of a txn: {other:?}"),
            Err(refusal) => break refusal,
        }
    };
    let revision = fixture.state.store.revision();
    assert_eq!((held.len(), refusal), (4, ApiError::AnswerDropped { revision }));
    held.pop();
    fixture.apply(read()).unwrap();
}

/// Generates texts with lengths for which the B+tree and the log have different code paths.
fn text() -> impl Strategy<Value = String> {
    prop_oneof![Just(0), 1..4usize, Just(250), 32_700..32_800usize, Just(70_000)].prop_map(|length| "n".repeat(length))
}

fn any_command() -> impl Strategy<Value = Request> {
    let flags = (any::<bool>(), any::<bool>(), any::<bool>());
    prop_oneof![
        (text(), text(), flags, -1..3i64).prop_map(|(key, value, (prev_kv, ignore_value, ignore_lease), lease)| {
            let (key, value) = (key.into(), value.into());
            Request::Put(pb::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
        }),
        (text(), text(), any::<bool>()).prop_map(|(key, range_end, prev_kv)| {
            Request::DeleteRange(pb::DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv })
        }),
        (any::<i64>(), any::<i64>()).prop_map(|(id, ttl)| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl })),
        (-1..3i64, -1..3i64).prop_map(|(id, ttl)| Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl })),
        (-1..3i64).prop_map(|id| Request::LeaseRevoke(pb::LeaseRevokeRequest { id })),
        (any::<i64>(), any::<bool>())
            .prop_map(|(revision, physical)| Request::Compaction(pb::CompactionRequest { revision, physical })),
        (0..4i32, any::<u64>(), -1..4i32).prop_map(|(action, member_id, alarm)| Request::Alarm(pb::AlarmRequest {
            action,
            member_id,
            alarm
        })),
        (any::<u64>(), text(), text(), any::<bool>()).prop_map(|(id, name, url, is_learner)| {
            let (peer_ur_ls, client_ur_ls) = (vec![url.clone()], vec![url]);
            Request::MemberAdd(pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner })
        }),
        text().prop_map(|name| Request::AuthUserAdd(pb::AuthUserAddRequest {
            name,
            options: Some(crate::base::proto::authpb::UserAddOptions { no_password: true }),
            ..Default::default()
        })),
        text().prop_map(|name| Request::AuthRoleAdd(pb::AuthRoleAddRequest { name })),
        (text(), text(), text()).prop_map(|(name, key, range_end)| {
            let perm =
                crate::base::proto::authpb::Permission { perm_type: 2, key: key.into(), range_end: range_end.into() };
            Request::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm: Some(perm) })
        }),
        (text(), text())
            .prop_map(|(user, role)| Request::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user, role })),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// If apply accepted a command that the backend file cannot store, the member would fail at every start.
    #[test]
    fn the_file_stores_everything_that_apply_accepts(commands in prop::collection::vec(any_command(), 1..20)) {
        let mut fixture = Fixture::new();
        for command in commands {
            // A refusal is an outcome as well.
            let _ = fixture.apply(command);
        }
        let contents = fixture.contents();
        prop_assert_eq!(fixture.reopen().contents(), contents);
    }
}
