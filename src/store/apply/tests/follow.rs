//! Tests for the steps of following an etcd. A second state machine plays etcd.

use std::sync::Arc;

use bytes::Bytes;

use super::super::fixture::{Fixture, put, put_leased};
use crate::{
    base::{
        error::ApiError,
        proto::{
            authpb::{Role, User},
            etcdserverpb as pb,
            leasepb::Lease,
            mvccpb::KeyValue,
            revgatepb::{command::Request, follow_request::Step, *},
        },
    },
    store::{
        bolt::{self, Db},
        disk::RealDisk,
        lease::PLACEHOLDER_TTL_SECS,
        members::Feature,
        mvcc::{MvccError, SourceFile},
    },
};

fn step(fixture: &mut Fixture, step: Step) -> Result<(), ApiError> {
    fixture.apply(Request::Follow(FollowRequest { step: Some(step) })).map(drop)
}

fn start(compact_revision: i64) -> Step {
    Step::StartCopy(CopyStart { source_cluster_id: 7, compact_revision, ..Default::default() })
}

fn complete() -> Step {
    Step::EqualHash(EqualHash { completes_copy: true, ..Default::default() })
}

fn empty_member() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.apply(Request::FeatureLevelSet(Feature::Following.level())).unwrap();
    fixture
}

/// Returns a member that follows an empty etcd.
fn follower() -> Fixture {
    let mut fixture = empty_member();
    step(&mut fixture, start(-1)).unwrap();
    step(&mut fixture, complete()).unwrap();
    fixture
}

fn live(after_revision: i64, main: i64, lease: i64) -> Step {
    let kv = KeyValue {
        key: "k".into(),
        create_revision: 2,
        mod_revision: main,
        version: main - 1,
        lease,
        ..Default::default()
    };
    let changes = vec![ImportedChange { main, sub: 0, kv: Some(kv) }];
    Step::Changes(ImportedChanges { after_revision, is_copy: false, changes })
}

fn delete(key: &str) -> Request {
    Request::DeleteRange(pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() })
}

/// Compacts a store and waits until its file shows that.
fn compact(etcd: &mut Fixture, revision: i64) {
    let applied = etcd.apply(Request::Compaction(pb::CompactionRequest { revision, physical: true }));
    let Ok(super::super::Applied::Compaction { finished: Some(finished), .. }) = applied else { return };
    flush(etcd);
    finished.blocking_recv().unwrap().unwrap();
}

fn flush(fixture: &Fixture) {
    let (sender, flushed) = std::sync::mpsc::channel();
    fixture.state.store.flush(Box::new(move |result| sender.send(result).unwrap()));
    flushed.recv().unwrap().unwrap();
}

fn snapshot(etcd: &Fixture) -> (SourceFile, tempfile::TempDir) {
    flush(etcd);
    let dir = tempfile::tempdir().unwrap();
    std::fs::copy(etcd.state.store.path().unwrap(), dir.path().join("db")).unwrap();
    let db = Db::open(Arc::new(RealDisk), &dir.path().join("db"), &bolt::Options { map_bytes_max: 1 << 30 }).unwrap();
    (SourceFile::new(db).unwrap(), dir)
}

/// Copies a file one revision at a time. Returns false if it is interrupted after `steps_max` steps.
fn copy(member: &mut Fixture, file: &SourceFile, steps_max: usize) -> bool {
    let store = member.state.store.clone();
    let mut changes = file.first_changes(&store, false).unwrap().expect("the store is an earlier state");
    let (revision, compact_revision) = (file.revision, file.compact_revision);
    let hash = file.hash(compact_revision).unwrap();
    step(member, start(compact_revision)).unwrap();
    for _ in 0..steps_max {
        let after_revision = store.revision();
        step(member, Step::Changes(ImportedChanges { after_revision, is_copy: true, changes })).unwrap();
        changes = file.changes_after(store.revision(), 0).unwrap();
        if changes.is_empty() {
            step(member, Step::EndCopy(CopyEnd { revision, compact_revision })).unwrap();
            assert_eq!(store.hash_keys(revision).unwrap().hash, hash);
            step(member, complete()).unwrap();
            return true;
        }
    }
    false
}

#[test]
fn copies_reach_the_state_of_the_snapshot_after_any_interruption() {
    let mut completed = 0;
    for seed in 0..12 {
        let (mut random, mut etcd, mut member) = (fastrand::Rng::with_seed(seed), Fixture::new(), empty_member());
        for round in 0..5 {
            for _ in 0..random.usize(1..16) {
                let key = format!("k{}", random.u8(..6));
                etcd.apply(if random.u8(..3) == 0 { delete(&key) } else { put(&key, &round.to_string()) }).unwrap();
            }
            let revision = etcd.state.store.revision();
            compact(&mut etcd, random.i64((revision - 6).max(1)..=revision));
            let steps_max = if round < 4 && random.bool() { random.usize(..4) } else { usize::MAX };
            if copy(&mut member, &snapshot(&etcd).0, steps_max) {
                completed += 1;
                let (own, source) = (&member.state.store, &etcd.state.store);
                assert_eq!(member.contents(), etcd.contents(), "seed {seed}");
                assert_eq!(own.hash_keys(0).unwrap(), source.hash_keys(0).unwrap(), "seed {seed}");
                let history = |store: &crate::store::mvcc::Store| {
                    let revisions = store.compact_revision() + 1..=store.revision();
                    Vec::from_iter(revisions.map(|from| store.changes_since(from, 1, 0).unwrap()[0].changes.to_vec()))
                };
                assert_eq!(history(own), history(source), "seed {seed}");
            }
        }
        let contents = member.contents();
        let member = member.reopen();
        assert_eq!((member.contents(), member.state.store.faults().damage()), (contents, None), "seed {seed}");
    }
    assert!(completed > 30, "{completed}");
}

#[test]
fn an_incomplete_copy_hides_its_history() {
    let (mut etcd, mut member) = (Fixture::new(), empty_member());
    etcd.apply_at(1, vec![put("a", "1"), put("b", "1"), put("b", "2"), put("c", "1"), put("d", "1")]);
    compact(&mut etcd, 5);
    assert!(!copy(&mut member, &snapshot(&etcd).0, 3));
    assert!(member.state.store.has_gaps());
    let history = member.state.store.changes_since(2, 10, 1 << 20);
    assert!(matches!(history, Err(MvccError::Compacted { compacted: 5, .. })), "{history:?}");
    for early in [Step::Hold(1), Step::EqualHash(EqualHash::default()), complete()] {
        assert!(step(&mut member, early).is_err());
    }
    let digest = member.state.store.newest_digest();
    assert_eq!(member.reopen().state.store.newest_digest(), digest, "a restart must not make members differ");
}

#[test]
fn a_snapshot_of_another_past_is_refused() {
    let (mut etcd, mut other, mut member) = (Fixture::new(), Fixture::new(), empty_member());
    etcd.apply_at(1, vec![put("a", "1"), put("a", "2")]);
    assert!(copy(&mut member, &snapshot(&etcd).0, usize::MAX));
    other.apply(put("a", "1")).unwrap();
    assert_eq!(snapshot(&other).0.first_changes(&member.state.store, false).unwrap(), None, "a lower revision");
    other.apply_at(2, vec![put("b", "1"), put("b", "2"), put("b", "3")]);
    compact(&mut other, 5);
    assert_eq!(snapshot(&other).0.first_changes(&member.state.store, false).unwrap(), None, "an older value");
}

#[test]
fn only_an_empty_store_begins_to_follow() {
    assert!(step(&mut Fixture::new(), start(-1)).is_err(), "the feature level is too low");
    let mut used = empty_member();
    used.apply(put("a", "1")).unwrap();
    assert!(step(&mut used, start(-1)).is_err());
    assert!(!used.state.members.follow.is_active());
}

#[test]
fn live_changes_must_continue_the_store() {
    let mut member = follower();
    step(&mut member, live(1, 2, 0)).unwrap();
    for wrong in [live(1, 2, 0), live(2, 2, 0), live(2, 4, 0), live(3, 4, 0)] {
        assert!(step(&mut member, wrong).is_err());
    }
    let invalid = ImportedChange { main: 3, sub: 0, kv: Some(KeyValue { version: 1, ..Default::default() }) };
    let changes = ImportedChanges { after_revision: 2, is_copy: false, changes: vec![invalid] };
    assert!(step(&mut member, Step::Changes(changes)).is_err());
    assert_eq!(member.state.store.revision(), 2);
}

#[test]
fn commands_of_clients_are_refused_until_the_takeover() {
    let mut member = follower();
    let grant = Request::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 5 });
    let add_role = Request::AuthRoleAdd(pb::AuthRoleAddRequest { name: "r".into() });
    let requests = [grant, put_leased("a", 1), delete("a"), add_role];
    for request in requests.clone() {
        assert!(matches!(member.apply(request), Err(ApiError::MembershipRefused(_))));
    }
    step(&mut member, Step::Hold(1)).unwrap();
    step(&mut member, Step::TakeOver(Takeover { attempt: 1, revision: 1 })).unwrap();
    for request in requests {
        member.apply(request).unwrap();
    }
    assert!(step(&mut member, start(-1)).is_err());
}

#[test]
fn an_attempt_ends_with_either_a_takeover_or_a_release() {
    let mut member = follower();
    let take_over = |attempt, revision| Step::TakeOver(Takeover { attempt, revision });
    assert!(step(&mut member, take_over(0, 1)).is_err(), "no writes are held");
    step(&mut member, Step::Hold(1)).unwrap();
    assert!(step(&mut member, Step::Thawed(1)).is_err());
    step(&mut member, Step::Release(1)).unwrap();
    assert!(member.state.members.follow.get().unwrap().must_thaw);
    assert!(step(&mut member, take_over(1, 1)).is_err(), "etcd may be thawed");
    step(&mut member, Step::Hold(2)).unwrap();
    for outdated in [Step::Release(1), take_over(1, 1), take_over(2, 2)] {
        assert!(step(&mut member, outdated).is_err());
    }
    step(&mut member, take_over(2, 1)).unwrap();
    assert!(step(&mut member, Step::Release(2)).is_err());
    assert!(member.state.members.follow.has_taken_over());
}

#[test]
fn a_lease_has_a_placeholder_until_its_ttl_arrives_and_stays_while_it_has_keys() {
    let mut member = follower();
    let lessor = Arc::clone(&member.state.lessor);
    step(&mut member, live(1, 2, 9)).unwrap();
    assert_eq!((lessor.granted_ttl(9), lessor.lease_of(b"k")), (Some(PLACEHOLDER_TTL_SECS), 9));
    let granted = vec![Lease { id: 9, ttl: 600, remaining_ttl: 0 }];
    step(&mut member, Step::Leases(ImportedLeases { granted, ended: vec![9] })).unwrap();
    assert_eq!((lessor.granted_ttl(9), lessor.lease_of(b"k")), (Some(600), 9));
    step(&mut member, live(2, 3, 0)).unwrap();
    step(&mut member, Step::Leases(ImportedLeases { granted: Vec::new(), ended: vec![9] })).unwrap();
    assert!(!lessor.contains(9));
}

#[test]
fn users_keep_their_tokens_until_their_password_changes() {
    let mut member = follower();
    let auth = Arc::clone(&member.state.auth);
    let user = |name: &'static str, password: &'static str, roles: &[&str]| User {
        name: name.into(),
        password: password.into(),
        roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        options: None,
    };
    let mut import = |has_passwords, users| {
        let roles = vec![Role { name: Bytes::from("r"), key_permission: Vec::new() }];
        let users = ImportedUsers { is_enabled: true, auth_revision: 5, has_passwords, users, roles };
        step(&mut member, Step::Users(users.clone())).unwrap();
        assert!(!auth.differs_from(&users));
    };
    import(true, vec![user("a", "1", &["r"]), user("b", "1", &[]), user("c", "1", &[])]);
    ["a", "b", "c"].into_iter().for_each(|name| auth.assign_token(name, name, 5).unwrap());
    let logged_in = || ["a", "b", "c"].map(|token| auth.identify(Some(token), None).is_ok());
    import(false, vec![user("a", "", &[]), user("b", "", &[])]);
    assert_eq!((logged_in(), auth.has_role("a", "r")), ([true, true, false], false));
    import(true, vec![user("a", "1", &[]), user("b", "2", &[])]);
    assert_eq!(logged_in(), [true, false, false]);
    let auth = Arc::clone(&member.reopen().state.auth);
    assert_eq!((auth.user_names(), auth.credentials("b").unwrap().hash), (vec!["a".into(), "b".into()], "2".into()));
}

#[test]
fn the_hash_of_a_file_is_that_of_its_store_after_each_compaction() {
    for last in [put("c", "1"), delete("b")] {
        let mut etcd = Fixture::new();
        etcd.apply_at(1, vec![put("a", "1"), put("b", "1"), put("a", "2"), delete("a"), put("b", "2"), last]);
        let (file, _dir) = snapshot(&etcd);
        for revision in 1..=file.revision {
            compact(&mut etcd, revision);
            assert_eq!(file.hash(revision).unwrap(), etcd.state.store.hash_keys(0).unwrap().hash, "{revision}");
        }
    }
}
