//! Tests of the number and the order of reads, when many watches need history.

use super::rig::*;
use crate::store::watch::{HubOptions, WatchStream};

const REVISIONS: i64 = 2_000;
const STEP: i64 = 10;
/// Number of reads for the whole history.
const PASS: i64 = REVISIONS / STEP;

/// Returns a rig whose last revision is the only one that changes the key `quiet`.
fn rig_with_history() -> Rig {
    let mut rig = Rig::with(HubOptions { catch_up_revisions_max: STEP as usize, ..options() }, 1 << 20);
    (2..REVISIONS).for_each(|_| rig.put("busy", "v"));
    rig.put("quiet", "v");
    rig.settle();
    rig
}

fn resume(rig: &Rig, revision: i64) -> WatchStream {
    let stream = rig.open();
    stream.create(spec(single("quiet"), revision)).unwrap();
    next(&stream).unwrap();
    stream
}

/// Runs one read, and delivers its result. Returns false if no watch needs one.
fn step(rig: &mut Rig) -> bool {
    rig.settle_without_reads();
    let has_read = rig.read_history();
    rig.settle_without_reads();
    has_read
}

/// Returns the number of reads until a watch has its event. Calls `meanwhile` before each one.
fn reads_until_event(rig: &mut Rig, stream: &WatchStream, mut meanwhile: impl FnMut(&Rig, i64)) -> i64 {
    let has_event = |reads: &i64| {
        meanwhile(rig, *reads);
        assert!(step(rig));
        next(stream).is_some()
    };
    (1..10 * PASS).find(has_event).expect("the watch starves")
}

#[test]
fn watches_at_their_own_revisions_share_one_pass() {
    let ascending = Vec::from_iter((2..REVISIONS).step_by(5));
    let descending = Vec::from_iter(ascending.iter().copied().rev());
    let mut shuffled = ascending.clone();
    fastrand::Rng::with_seed(1).shuffle(&mut shuffled);
    for starts in [ascending, descending, shuffled] {
        for arrivals_per_read in [starts.len(), 20] {
            let (mut rig, mut streams, mut reads) = (rig_with_history(), Vec::new(), 0);
            for arrivals in starts.chunks(arrivals_per_read) {
                streams.extend(arrivals.iter().map(|start| resume(&rig, *start)));
                reads += i64::from(step(&mut rig));
            }
            while step(&mut rig) {
                reads += 1;
            }
            assert!((PASS..PASS * 3 / 2).contains(&reads), "{reads} reads");
            assert!(streams.iter().all(|stream| drain(stream) == ["0@2000: 2000+quiet=v"]));
            assert!(rig.engine.history_queue.is_empty());
        }
    }
}

#[test]
fn a_watch_that_is_far_behind_does_not_hold_up_later_ones() {
    let mut rig = rig_with_history();
    let (_far, middle) = (resume(&rig, 2), resume(&rig, REVISIONS - 200));
    step(&mut rig);
    let near = resume(&rig, REVISIONS - 5);
    assert!(reads_until_event(&mut rig, &near, |_, _| {}) <= 4);
    assert!(reads_until_event(&mut rig, &middle, |_, _| {}) <= 3 * 200 / STEP);
}

#[test]
fn clients_that_keep_returning_with_old_revisions_starve_no_watch() {
    for (start, kept_streams) in [(2, usize::MAX), (REVISIONS / 2, usize::MAX), (2, 1)] {
        let mut rig = rig_with_history();
        let (stream, mut others) = (resume(&rig, start), Vec::new());
        let reads = reads_until_event(&mut rig, &stream, |rig, reads| {
            if reads % 20 == 0 {
                others.insert(0, resume(rig, 2));
                others.truncate(kept_streams);
            }
        });
        assert!(reads <= 2 * PASS, "{reads} reads");
    }
    // The older watch is replaced before it reaches the one that waits.
    let mut rig = rig_with_history();
    let (mut other, stream) = (vec![resume(&rig, 2)], resume(&rig, REVISIONS / 2));
    let reads = reads_until_event(&mut rig, &stream, |rig, reads| {
        if reads % 20 == 0 {
            other[0] = resume(rig, 2);
        }
    });
    assert!(reads <= 2 * PASS, "{reads} reads");
}

#[test]
fn a_compaction_behind_a_scan_cancels_no_watch() {
    let mut rig = rig_with_history();
    let stream = resume(&rig, 2);
    (0..PASS / 2).for_each(|_| assert!(step(&mut rig)));
    rig.world.compacted.store(REVISIONS / 4, std::sync::atomic::Ordering::SeqCst);
    rig.settle();
    assert_eq!(drain(&stream), ["0@2000: 2000+quiet=v"]);
}
