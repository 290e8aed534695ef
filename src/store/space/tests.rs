//! Tests of the account, with facts that no file backs.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use super::*;
use crate::base::{error::ApiError, metrics::Metrics};

const MIB: u64 = 1 << 20;

/// Returns the account of an empty store whose file cannot grow. Its reserve has 1 MiB, and its margin 2 MiB.
fn full_account(end_bytes: u64, metrics: &Metrics) -> Arc<SpaceAccount> {
    let account = SpaceAccount::new(metrics);
    account.log(|log| (log.free_bytes, log.least_bytes) = (64 * MIB, 8 * MIB));
    account.data(|data| {
        (data.file.end_bytes, data.file.growth_bytes, data.has_peers) = (end_bytes, u64::MAX, true);
        data.refused("db: quota exceeded".into());
    });
    account
}

impl Claim {
    fn take(self, role: Role) -> Result<Claim, ApiError> {
        self.settle(role).expect("the disk has refused to grow the file").map(|()| self)
    }
}

fn put(bytes: u64) -> Demand {
    Demand::adds(Effect::of_put(bytes))
}

fn delete(keys: u64) -> Demand {
    Demand::deletes(Effect::of_tombstones(keys, 27 * keys))
}

#[test]
fn claims_add_up_until_they_are_applied_or_dropped() {
    let account = full_account(5 * MIB, &Metrics::new());
    let take = |role| account.claim(put(900_000), 900_000).take(role);
    let (mut first, second) = (take(Role::Proposer).unwrap(), take(Role::Proposer).unwrap());
    assert!(take(Role::Proposer).is_err());
    let in_margin = [take(Role::Follower).unwrap(), take(Role::Follower).unwrap()];
    assert!(take(Role::Follower).is_err());
    first.written();
    assert!(take(Role::Follower).is_err(), "the data file does not have the entry yet");
    first.applied();
    assert!(take(Role::Follower).is_ok());
    drop((first, second, in_margin));
    assert_eq!((account.data(|data| data.pending_bytes()), account.log(|log| log.claimed_bytes)), (0, 0));
}

#[test]
fn a_refused_write_keeps_the_disk_full_until_it_would_fit() {
    let metrics = Metrics::new();
    let account = full_account(3 * MIB + 100_000, &metrics);
    let gauge = || metrics.disk_full.with_label_values(&["db"]).get();
    assert_eq!((account.check(Work::Adds), gauge()), (Ok(()), 0));
    assert!(account.claim(put(500_000), 0).take(Role::Proposer).is_err());
    assert!(account.check(Work::Adds).unwrap_err().to_string().contains("quota exceeded"));
    assert_eq!((account.check(Work::Deletes), gauge(), account.missing_bytes()), (Ok(()), 1, None));
    assert_eq!(account.data(|data| data.free_bytes()), 0, "the refusal overrules statvfs");
    account.data(|data| data.file.end_bytes += 500_000);
    assert_eq!((account.check(Work::Adds), gauge()), (Ok(()), 0));
}

#[test]
fn short_free_runs_count_only_for_short_values() {
    let account = full_account(3 * MIB, &Metrics::new());
    let run_bytes = FileSpace::runs(|leaf_bytes| if leaf_bytes <= 64 << 10 { 50 * MIB } else { 0 });
    account.data(|data| data.file.run_bytes = run_bytes);
    assert!(account.claim(put(200_000), 0).take(Role::Proposer).is_err());
    assert_eq!(account.reason_from(Fullness::Full), None);
    assert!(account.claim(put(10_000), 0).take(Role::Proposer).is_ok());
}

#[test]
fn the_reserve_holds_the_tombstones_of_a_tenth_of_the_keys() {
    let account = full_account(0, &Metrics::new());
    account.data(|data| {
        data.tombstones = delete(10_000_000).effect;
        data.file.end_bytes = data.reserve_bytes();
    });
    assert!(account.claim(delete(1_000_000), 0).take(Role::Proposer).is_ok());
    let error = account.claim(delete(2_000_000), 0).take(Role::Proposer).unwrap_err().to_string();
    assert!(error.contains("delete at most a tenth of the keys"), "{error}");
    assert_eq!(account.missing_bytes(), None);
}

#[test]
fn a_member_names_the_space_that_it_lacks() {
    let metrics = Metrics::new();
    let account = full_account(MIB, &metrics);
    let take = || account.claim(put(100_000), 0).take(Role::Follower);
    assert!(take().is_err());
    let missing_bytes = account.missing_bytes().unwrap();
    assert_eq!(metrics.disk_missing_bytes.get(), missing_bytes as i64);
    assert!(account.check(Work::Deletes).is_err() && account.check(Work::Control).is_ok());
    account.data(|data| data.file.end_bytes += missing_bytes);
    assert!(take().is_ok());
    assert_eq!((account.reason_from(Fullness::Full), metrics.disk_missing_bytes.get()), (None, 0));

    account.data(|data| data.file.end_bytes = 100_000);
    assert!(account.check(Work::Deletes).unwrap_err().to_string().contains("even deletes need free space"));
    assert_eq!(account.missing_bytes().unwrap(), 3 * MIB - 100_000);
}

#[test]
fn an_import_does_not_wait_for_the_write_that_expects_it() {
    let account = full_account(7 * MIB, &Metrics::new());
    let _sent = account.expect(put(3_500_000), 40 * MIB).take(Role::Proposer).unwrap();
    assert!(account.claim(put(3_500_000), 40 * MIB).take(Role::Follower).is_ok());
    assert!(account.expect(put(3_500_000), 0).take(Role::Proposer).is_err());
}

#[test]
fn no_claim_is_refused_unless_the_disk_has_refused_space() {
    let account = full_account(3 * MIB, &Metrics::new());
    account.data(|data| data.allocated());
    for (demand, log_bytes, allocations) in
        [(put(9 * MIB), 0, (false, true)), (Demand::default(), 90 * MIB, (true, false))]
    {
        let claim = account.claim(demand, log_bytes);
        for role in [Role::Proposer, Role::Follower] {
            assert_eq!((claim.settle(role), claim.allocations(role)), (None, allocations));
        }
    }
    assert_eq!((account.reason_from(Fullness::Full), account.missing_bytes()), (None, None));
}

#[test]
fn estimates_warn_the_leader_before_the_disk_counts_as_full() {
    let account = full_account(4 * MIB, &Metrics::new());
    assert_eq!(account.reason_from(Fullness::Filling), None);
    let _taken = account.claim(put(1_500_000), 0).take(Role::Follower).unwrap();
    assert!(account.reason_from(Fullness::Filling).is_some() && account.reason_from(Fullness::Full).is_none());
}

#[test]
fn a_few_short_runs_do_not_hide_a_full_disk() {
    let account = full_account(3 * MIB, &Metrics::new());
    account.data(|data| data.file.run_bytes[0] = 200_000);
    assert!(account.claim(put(10_000), 0).take(Role::Proposer).is_err());
    assert!(account.reason_from(Fullness::Full).is_some());
}

#[test]
fn a_follower_lacks_what_it_needs_to_reach_its_leader() {
    let account = full_account(MIB, &Metrics::new());
    account.data(|data| (data.file.in_use_bytes, data.file.unused_bytes) = (9 * MIB, MIB));
    account.set_leader_bytes(Some(50 * MIB));
    assert_eq!(account.missing_bytes(), None);
    assert!(account.claim(put(100_000), 0).take(Role::Follower).is_err());
    assert_eq!(account.missing_bytes().unwrap(), 40 * MIB);
}

#[test]
fn a_short_disk_gets_free_pages_only_for_the_log() {
    let account = full_account(9 * MIB, &Metrics::new());
    account.log(|log| log.segment_bytes = 64 * MIB);
    assert!(!account.may_shrink_file());
    account.log(|log| log.full_reason = Some("no next segment".into()));
    assert!(account.may_shrink_file());
    account.log(|log| log.full_reason = None);
    account.data(|data| data.allocated());
    assert!(account.fullness() == Fullness::Ample && account.may_shrink_file());
}

#[test]
fn a_disk_passes_all_steps_of_fullness_in_order() {
    let account = full_account(4 * MIB, &Metrics::new());
    let state = || (account.fullness(), account.reason_from(Fullness::Full).is_some());
    account.log(|log| log.segment_bytes = 64 * MIB);
    account.data(|data| data.allocated());
    assert_eq!(state(), (Fullness::Ample, false));
    account.data(|data| data.file.growth_bytes = 128 * MIB - 1);
    assert_eq!(state(), (Fullness::Short, false));
    account.log(|log| log.refusal = Some("wal: no space left".into()));
    assert_eq!(state(), (Fullness::Refused, false));
    account.data(|data| data.refused("db: no space left".into()));
    let _taken = account.claim(put(1_500_000), 0).take(Role::Follower).unwrap();
    assert_eq!(state(), (Fullness::Filling, false));
    assert!(account.claim(put(1_500_000), 0).take(Role::Proposer).is_err());
    assert_eq!(state(), (Fullness::Full, true));
    assert!(account.claim(put(2_000_000), 0).take(Role::Follower).is_err());
    assert_eq!(state(), (Fullness::Behind, true));
}

#[test]
fn a_write_keeps_the_spare_space_only_if_both_of_its_copies_fit_above_it() {
    let account = full_account(0, &Metrics::new());
    let growth_bytes = account.spare_bytes() + 2 * MIB;
    account.data(|data| {
        data.allocated();
        data.file.growth_bytes = growth_bytes;
    });
    assert!(account.keeps_spare_after(MIB - 1) && !account.keeps_spare_after(MIB));
    account.log(|log| log.full_reason = Some("no next segment".into()));
    assert!(!account.keeps_spare_after(0));
}
