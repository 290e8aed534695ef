//! Tests of the log's thread on a disk whose syncs can be blocked or fail.

use super::*;
use crate::store::disk::sim::{Call, EIO, ENOSPC, Failure, Fault, SimDisk};

const LARGE: Options = Options { segment_bytes: 1 << 20, ..SMALL };

fn open_sim(dir: &Path, options: Options) -> (SimDisk, Wal) {
    let disk = SimDisk::default();
    let (wal, _) = open_on(Arc::new(disk.clone()), dir, 1, options).unwrap();
    (disk, wal)
}

type Outcomes = mpsc::Receiver<(u64, Result<(), WalError>)>;

/// Appends each entry in its own batch. Returns the results in the order of the callbacks.
fn append_each(wal: &Wal, range: std::ops::RangeInclusive<u64>) -> Outcomes {
    let (sender, outcomes) = mpsc::channel();
    for index in range {
        let sender = sender.clone();
        wal.append(vec![entry(index, "x")], Box::new(move |outcome| sender.send((index, outcome.map(drop))).unwrap()));
    }
    outcomes
}

#[test]
fn requests_queued_during_a_sync_share_the_next_sync() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    let writes_before = disk.calls(Call::Write);
    disk.hold(Call::SyncData);
    let first = append_each(&wal, 1..=1);
    disk.wait_for_calls(Call::SyncData, 1);
    let rest = append_each(&wal, 2..=101);
    assert!(first.try_recv().is_err() && rest.try_recv().is_err(), "answered before the sync");
    disk.release();
    assert!(first.recv().unwrap().1.is_ok());
    let order: Vec<u64> = rest.iter().map(|(index, outcome)| outcome.map(|()| index).unwrap()).collect();
    assert_eq!(order, (2..=101).collect::<Vec<_>>());
    assert_eq!(disk.calls(Call::SyncData), 2);
    assert_eq!(disk.calls(Call::Write) - writes_before, 2);
    wal.close().unwrap();
    assert_eq!(indexes(&open_on(Arc::new(RealDisk), temp.path(), 1, LARGE).unwrap().1).len(), 101);
}

/// Appends one entry with [`Wal::append_inline`]. Returns the thread that called the callback, and the result.
fn append_inline(wal: &Wal, index: u64) -> mpsc::Receiver<(ThreadId, Result<(), WalError>)> {
    let (sender, outcome) = mpsc::channel();
    let done = move |result: Result<_, _>| sender.send((thread::current().id(), result.map(drop))).unwrap();
    wal.append_inline(vec![entry(index, "x")], Box::new(done));
    outcome
}

#[test]
fn an_idle_log_is_written_by_the_appending_thread() {
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    for index in 1..=3 {
        let (thread, outcome) = append_inline(&wal, index).try_recv().expect("it is durable when the call returns");
        assert_eq!(thread, thread::current().id());
        outcome.unwrap();
        assert_eq!(disk.calls(Call::SyncData), index as usize);
    }
    wal.close().unwrap();
    assert_eq!(indexes(&open_on(Arc::new(RealDisk), temp.path(), 1, LARGE).unwrap().1), [1, 2, 3]);
}

#[test]
fn an_inline_append_to_a_busy_log_is_queued() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    disk.hold(Call::SyncData);
    let first = append_each(&wal, 1..=1);
    disk.wait_for_calls(Call::SyncData, 1);
    let second = append_inline(&wal, 2);
    assert!(second.try_recv().is_err(), "the call waits for nobody");
    disk.release();
    first.recv().unwrap().1.unwrap();
    let (thread, outcome) = second.recv().unwrap();
    assert_ne!(thread, thread::current().id());
    outcome.unwrap();
    wal.close().unwrap();
    assert_eq!(indexes(&open_on(Arc::new(RealDisk), temp.path(), 1, LARGE).unwrap().1), [1, 2]);
}

#[test]
fn inline_appends_start_and_remove_segments() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let options = Options { segment_bytes: 4096, purged_segments_kept: 1, ..SMALL };
    let (_disk, wal) = open_sim(temp.path(), options.clone());
    let segments = || segment::list(&RealDisk, temp.path()).unwrap().len();
    let mut index = 0;
    let mut most = 0;
    while most < 4 {
        index += 1;
        let (_, outcome) = append_inline(&wal, index).recv().unwrap();
        outcome.unwrap();
        most = most.max(segments());
    }
    let (sender, purged) = mpsc::channel();
    let done = move |outcome: Result<_, _>| sender.send(outcome.map(drop)).unwrap();
    wal.append_inline(vec![LogRecord::Purge { index, term: 1 }], Box::new(done));
    purged.recv().unwrap().unwrap();
    // Wait for the threads to finish.
    wal.close().unwrap();
    assert_eq!(segments(), 2, "the one that is written, and one that is kept");
}

#[test]
fn a_failed_inline_sync_is_final() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    let (_, failed) = append_inline(&wal, 1).recv().unwrap();
    assert!(matches!(failed, Err(WalError::Io { action: "syncing", .. })), "{failed:?}");
    disk.heal();
    let syncs = disk.calls(Call::SyncData);
    assert!(matches!(append_inline(&wal, 2).recv().unwrap().1, Err(WalError::Stopped(_))));
    assert!(matches!(append_each(&wal, 3..=3).recv().unwrap().1, Err(WalError::Stopped(_))));
    assert_eq!(disk.calls(Call::SyncData), syncs);
    assert!(matches!(wal.close(), Err(WalError::Stopped(_))));
}

#[test]
fn a_failed_sync_is_final_and_never_repeated() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    append_each(&wal, 1..=1).recv().unwrap().1.unwrap();
    disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    let failed = append_each(&wal, 2..=2).recv().unwrap().1;
    assert!(matches!(failed, Err(WalError::Io { action: "syncing", .. })), "{failed:?}");
    disk.heal();
    let (writes, syncs) = (disk.calls(Call::Write), disk.calls(Call::SyncData));
    for (_, outcome) in append_each(&wal, 3..=5) {
        let Err(WalError::Stopped(reason)) = outcome else { panic!("{outcome:?}") };
        assert!(reason.contains("syncing failed"), "{reason}");
    }
    assert!(matches!(wal.close(), Err(WalError::Stopped(_))));
    assert_eq!((disk.calls(Call::Write), disk.calls(Call::SyncData)), (writes, syncs));
}

#[test]
fn a_short_write_is_final_and_is_removed_when_the_log_is_reopened() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), LARGE);
    append_each(&wal, 1..=1).recv().unwrap().1.unwrap();
    disk.fail(Fault::every(&[Call::Write], Failure::Short(ENOSPC)));
    assert!(matches!(append(&wal, vec![entry(2, vec![3; 99])]), Err(WalError::Io { action: "writing", .. })));
    disk.heal();
    assert!(append(&wal, vec![entry(2, "x")]).is_err());
    drop(wal);
    let (_wal, recovered) = open_on(Arc::new(RealDisk), temp.path(), 1, LARGE).unwrap();
    assert_eq!(indexes(&recovered), [1]);
    assert!(recovered.repaired.is_some());
}

#[test]
fn a_failed_removal_stops_the_log() {
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), SMALL);
    disk.fail(Fault::every(&[Call::Remove], Failure::Errno(EIO)));
    fill(&wal, 1..=5);
    append(&wal, vec![LogRecord::Purge { index: 4, term: 1 }]).unwrap();
    // The removal fails on another thread. `close` waits for that thread.
    let closed = wal.close();
    assert!(
        matches!(&closed, Err(WalError::Stopped(reason)) if reason.contains("removing a purged segment failed")),
        "{closed:?}"
    );
}

#[test]
fn appending_blocks_while_the_queue_is_full() {
    crate::base::clock::watchdog::arm();
    let temp = TempDir::new().unwrap();
    let (disk, wal) = open_sim(temp.path(), Options { queue_bytes_max: 1000, ..LARGE });
    disk.hold(Call::SyncData);
    let first = append_each(&wal, 1..=1);
    disk.wait_for_calls(Call::SyncData, 1);
    // Each of these batches needs more than half of the queue's capacity, so each waits until the previous one was
    // taken.
    let wal = Arc::new(wal);
    let appender = std::thread::spawn({
        let wal = wal.clone();
        move || (2..=6).for_each(|index| wal.append(vec![entry(index, vec![1; 600])], Box::new(|_| {})))
    });
    assert!(!appender.is_finished());
    disk.release();
    appender.join().unwrap();
    first.recv().unwrap().1.unwrap();
    append(&wal, vec![]).unwrap();
    assert!(
        disk.calls(Call::SyncData) >= 4,
        "five batches, no two of which fit into the queue together, but for the first"
    );
    Arc::into_inner(wal).unwrap().close().unwrap();
}

#[test]
fn dropping_the_log_writes_all_queued_records() {
    let temp = TempDir::new().unwrap();
    let (_, wal) = open_sim(temp.path(), LARGE);
    let outcomes = append_each(&wal, 1..=50);
    drop(wal);
    assert_eq!(outcomes.try_iter().filter(|(_, outcome)| outcome.is_ok()).count(), 50);
}
