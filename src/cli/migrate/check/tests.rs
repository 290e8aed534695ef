//! Tests of the findings of `migrate check`.

use super::*;
use crate::base::proto::{authpb, etcdserverpb::AlarmMember};

const CAPACITY: Capacity = Capacity { quota_bytes: Some(1_000), key_memory_bytes: 1_000 };

fn member() -> Member {
    Member { version: "3.5.21".into(), cluster_id: "c1".into(), used_bytes: 100, ..Member::default() }
}

/// Returns the findings for a healthy first endpoint, a second one, and a store.
fn found(second: Result<Member, String>, store: Result<Store, String>) -> String {
    let endpoints = vec![("http://a:1".into(), Ok(member())), ("http://b:1".into(), second)];
    let findings = findings(&Survey { endpoints, store: Some(store) }, CAPACITY);
    Vec::from_iter(findings.iter().map(|finding| format!("{} {}", finding.severity, finding.code))).join(", ")
}

#[test]
fn checks_every_endpoint() {
    let with_version = |version: &str| Member { version: version.into(), ..member() };
    for (second, expected) in [
        (with_version("3.4.0"), ""),
        (with_version("3.7.0-rc.1"), ""),
        (with_version("3.3.27"), "critical version"),
        (with_version("3.40.0"), "critical version"),
        (with_version("4.5.0"), "critical version"),
        (Member { cluster_id: "c2".into(), ..member() }, "critical several_clusters"),
        (Member { is_learner: true, ..member() }, "warning unreachable"),
        (Member { used_bytes: 799, quota_bytes: Some(1_000), ..member() }, ""),
        (Member { used_bytes: 799, quota_bytes: Some(1_001), ..member() }, "warning quota_lower"),
        (Member { used_bytes: 800, ..member() }, "warning quota_low"),
        (Member { used_bytes: 1_000, ..member() }, "critical quota_full"),
    ] {
        assert_eq!(found(Ok(second.clone()), Ok(Store::default())), expected, "{second:?}");
    }
}

#[test]
fn an_unread_store_prevents_the_move() {
    assert_eq!(found(Err("refused".into()), Ok(Store::default())), "warning unreachable");
    assert_eq!(found(Ok(member()), Err("etcdserver: no leader".into())), "critical unreachable");
    assert_eq!(found(Ok(member()), Err("etcdserver: permission denied".into())), "critical no_root");
    let none = Survey { endpoints: vec![("http://a:1".into(), Err("refused".into()))], store: None };
    assert!(!can_move(&findings(&none, CAPACITY)));
}

#[test]
fn checks_the_contents() {
    let with_alarm = |kind: AlarmType, member_id| Store {
        alarms: vec![AlarmMember { member_id, alarm: kind.into() }],
        ..Store::default()
    };
    let with_roles = |count| Store {
        users: vec![authpb::User { roles: vec![String::new(); count], ..Default::default() }],
        ..Store::default()
    };
    for (store, expected) in [
        (with_alarm(AlarmType::Corrupt, 1), "critical corrupt"),
        (with_alarm(AlarmType::Corrupt, 0x7265_7667_0000_0001), "critical frozen"),
        (with_alarm(AlarmType::Nospace, 1), "critical nospace"),
        (Store { leases: LEASES_MAX, keys: 3, key_bytes: 333 - KEY_MEMORY_BYTES, ..Store::default() }, ""),
        (Store { leases: LEASES_MAX + 1, keys: 4, ..Store::default() }, "critical leases, warning memory"),
        (with_roles(ROLES_PER_USER_MAX), ""),
        (with_roles(ROLES_PER_USER_MAX + 1), "warning auth_limits"),
    ] {
        assert_eq!(found(Ok(member()), Ok(store)), expected);
    }
}
