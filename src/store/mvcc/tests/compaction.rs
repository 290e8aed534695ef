//! Tests of the threads of a compaction, and of reads and writes during a compaction.

use super::*;
use crate::store::disk::sim::{Call, EIO, Failure, Fault, SimDisk};

/// A store with a compaction of 90 revisions, which takes several steps and waits for an open range read. All other
/// changes are in the file.
struct PausedCompaction {
    dir: tempfile::TempDir,
    disk: SimDisk,
    store: Store,
    list: Option<RangeCursor>,
    finished: mpsc::Receiver<Result<LogPosition, MvccError>>,
}

const REVISIONS: i64 = 90;

impl PausedCompaction {
    fn start(options: StoreOptions) -> PausedCompaction {
        let dir = tempfile::tempdir().unwrap();
        let disk = SimDisk::default();
        let (store, _) = open_on(Arc::new(disk.clone()), &dir.path().join("db"), options).unwrap();
        for n in 0..REVISIONS {
            put(&store, "a", &n.to_string());
        }
        let list = store.range(&RangeQuery::all(everything())).unwrap();
        put(&store, "a", "last");
        let (done, finished) = callback();
        store.compact(store.revision(), Some(done)).unwrap();
        store.end_entry(at(1));
        assert_eq!(flush(&store).unwrap(), at(1));
        assert_eq!(store.compaction().unwrap().phase, CompactionPhase::Reads);
        PausedCompaction { dir, disk, store, list: Some(list), finished }
    }

    /// Lets the compaction continue until it calls the next sync of the file, which then blocks.
    fn continue_until_sync(&mut self) {
        let syncs = self.disk.calls(Call::SyncData);
        self.disk.hold(Call::SyncData);
        self.list.take();
        self.disk.wait_for_calls(Call::SyncData, syncs + 1);
    }

    fn finished(&self) -> Result<LogPosition, MvccError> {
        self.finished.recv_timeout(RESULT_WAIT_MAX).unwrap()
    }

    fn stored(&self) -> usize {
        self.store.bucket_pairs(buckets::KEY).unwrap().len()
    }
}

/// Releases the disk. Otherwise, a failing test would hang, because the store waits for its threads.
impl Drop for PausedCompaction {
    fn drop(&mut self) {
        self.disk.release();
    }
}

#[test]
fn only_the_deletions_run_on_the_low_priority_thread() {
    let mut paused = PausedCompaction::start(options());
    let is_by = |paused: &PausedCompaction, thread| {
        [Call::Write, Call::SyncData].map(|call| paused.disk.was_called_by(call, thread))
    };
    assert_eq!((is_by(&paused, "backend"), is_by(&paused, "compaction")), ([true; 2], [false; 2]));
    paused.continue_until_sync();
    assert_eq!(is_by(&paused, "compaction"), [true; 2]);
    paused.disk.release();
    assert_eq!(paused.finished().unwrap(), at(1));
    assert_eq!(paused.stored(), 1);
}

#[test]
fn an_awaited_compaction_deletes_at_the_normal_priority_and_ends_the_debt() {
    let mut paused = PausedCompaction::start(options());
    let store = paused.store.clone();
    assert!(store.owes_compaction() && !store.owes_replayed_compaction());
    store.mark_compactions_replayed();
    assert!(store.owes_replayed_compaction());
    let awaited = store.await_compactions();
    paused.list.take();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    while store.owes_replayed_compaction() {
        runtime.block_on(awaited.progress().notified());
    }
    assert_eq!((paused.stored(), paused.disk.was_called_by(Call::Write, "compaction")), (1, false));
}

#[test]
fn a_closed_store_owes_no_compaction_but_its_next_start_does() {
    let paused = PausedCompaction::start(options());
    paused.store.close().unwrap();
    assert!(!paused.store.owes_compaction(), "the apply loop would wait forever");
    let (path, disk) = (paused.dir.path().join("copy"), SimDisk::default());
    std::fs::copy(paused.dir.path().join("db"), &path).unwrap();
    let options = StoreOptions { compaction_sleep: Duration::from_secs(3_600), ..options() };
    assert!(open_on(Arc::new(disk), &path, options).unwrap().0.owes_replayed_compaction());
}

/// Reads and writes continue while the disk hangs in the middle of a step, because the step holds no lock that they
/// need.
#[test]
fn reads_and_writes_continue_while_a_step_waits_for_the_disk() {
    let mut paused = PausedCompaction::start(options());
    paused.continue_until_sync();
    let store = &paused.store;
    let revision = put(store, "b", "1");
    store.end_entry(at(2));
    assert_eq!(text(store, 0).unwrap(), "a=last b=1");
    assert_eq!(text(store, revision - 1).unwrap(), "a=last");
    assert_eq!(changes(store, revision).unwrap(), [format!("{revision} b=1")]);
    assert_eq!(store.hash_keys(0).unwrap().revision, revision);
    let progress = store.compaction().unwrap();
    assert_eq!((progress.phase, progress.target_revision), (CompactionPhase::File, revision - 1));
    assert_eq!(store.durable_position(), at(1));
    assert!(paused.finished.try_recv().is_err(), "its deletions are not durable");

    paused.disk.release();
    paused.finished().unwrap();
    assert_eq!(flush(&paused.store).unwrap(), at(2));
    assert_eq!(paused.stored(), 2);
}

/// The compaction pauses for an hour after its first step.
#[test]
fn commits_changes_between_the_steps_of_a_compaction() {
    let mut paused =
        PausedCompaction::start(StoreOptions { compaction_sleep: Duration::from_secs(3_600), ..options() });
    paused.continue_until_sync();
    paused.disk.release();
    for index in 2..5 {
        put(&paused.store, "b", &index.to_string());
        paused.store.end_entry(at(index));
        assert_eq!(flush(&paused.store).unwrap(), at(index));
    }
    let kept = paused.stored();
    assert!(kept > 4, "{kept} revisions are left");
    assert_eq!(paused.store.compaction().unwrap().phase, CompactionPhase::File);
    paused.store.close().unwrap();
    assert!(matches!(paused.finished(), Err(MvccError::Closed)));
    assert_eq!(open(&paused.dir.path().join("db")).1.position, at(4));
}

#[test]
fn a_failed_step_is_fatal() {
    let mut paused = PausedCompaction::start(options());
    let (sender, fatal) = mpsc::channel();
    paused.store.on_fatal(Box::new(move |error| sender.send(error).unwrap()));
    paused.disk.fail(Fault::every(&[Call::SyncData], Failure::Errno(EIO)));
    paused.list.take();
    assert!(matches!(paused.finished(), Err(MvccError::Bolt(_))));
    assert!(matches!(fatal.recv_timeout(RESULT_WAIT_MAX).unwrap(), MvccError::Bolt(_)));
    assert!(paused.disk.was_called_by(Call::SyncData, "compaction"));
    assert!(matches!(flush(&paused.store), Err(MvccError::Bolt(_))));
    assert!(matches!(paused.store.close(), Err(MvccError::Bolt(_))));
}

/// A store that is closed in the middle of a step finishes the step. The next start continues the compaction.
#[test]
fn the_next_start_continues_a_compaction() {
    crate::base::clock::watchdog::arm();
    let mut paused = PausedCompaction::start(options());
    paused.continue_until_sync();
    let store = paused.store.clone();
    let closing = std::thread::spawn(move || store.close());
    paused.disk.release();
    closing.join().unwrap().unwrap();
    // The compaction may have finished before the store was closed.
    assert!(matches!(paused.finished(), Ok(_) | Err(MvccError::Closed)));
    let (store, _) = open(&paused.dir.path().join("db"));
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    while store.bucket_pairs(buckets::KEY).unwrap().len() > 1 {
        assert!(std::time::Instant::now() < deadline);
        std::thread::yield_now();
    }
    assert_eq!(text(&store, 0).unwrap(), "a=last");
}

/// More compactions are requested while the first one waits for a range read, both one by one and several in one
/// commit. Requests that arrive before the first step are merged with the first compaction. Later requests are merged
/// with each other.
#[test]
fn merges_waiting_compactions() {
    crate::base::clock::watchdog::arm();
    const BEHIND: u64 = 20;
    let mut paused = PausedCompaction::start(options());
    let mut results = Vec::new();
    for index in 2..2 + BEHIND {
        put(&paused.store, "b", &index.to_string());
        let (done, result) = callback();
        paused.store.compact(paused.store.revision(), Some(done)).unwrap();
        paused.store.end_entry(at(index));
        results.push(result);
        if index % 3 == 0 {
            flush(&paused.store).unwrap();
        }
    }
    let last = at(1 + BEHIND);
    assert_eq!(flush(&paused.store).unwrap(), last);
    let progress = paused.store.compaction().unwrap();
    assert_eq!(progress.phase, CompactionPhase::Reads);
    assert!(progress.waiting <= BEHIND as usize, "{progress:?}");
    paused.list.take();
    assert_eq!(paused.finished().unwrap(), last);
    for result in results {
        assert_eq!(result.recv_timeout(RESULT_WAIT_MAX).unwrap().unwrap(), last);
        assert!(result.recv().is_err(), "answered twice");
    }
    let walks = paused.store.shared().metrics.compaction_total_duration.get_sample_count();
    assert!((1..=2).contains(&walks), "{walks} walks through the file");
    assert_eq!(text(&paused.store, 0).unwrap(), format!("a=last b={}", 1 + BEHIND));
    assert_eq!(paused.stored(), 2);
}

/// During each commit, enough is applied to make the next one due immediately.
#[test]
fn continuous_commits_do_not_delay_a_compaction_forever() {
    let mut paused = PausedCompaction::start(StoreOptions { commit_ops_max: 1, ..options() });
    let mut index = 2;
    let mut apply = |store: &Store| {
        put(store, "b", &index.to_string());
        store.end_entry(at(index));
        index += 1;
    };
    let disk = paused.disk.clone();
    paused.list.take();
    let deadline = std::time::Instant::now() + RESULT_WAIT_MAX;
    loop {
        // Alternately block the writes and the syncs of the file. Blocking one kind of call releases the other.
        for call in [Call::Write, Call::SyncData] {
            let calls = disk.calls(call);
            disk.hold(call);
            apply(&paused.store);
            disk.wait_for_calls(call, calls + 1);
        }
        if let Ok(finished) = paused.finished.try_recv() {
            finished.unwrap();
            break;
        }
        assert!(std::time::Instant::now() < deadline, "the compaction had no turn");
    }
    disk.release();
}

#[test]
fn finds_the_lowest_revision_that_frees_a_share_of_an_uneven_history() {
    let (_dir, _, store) = fresh();
    let large = "v".repeat(100_000);
    put(&store, "old", &large);
    put(&store, "replaced", &large);
    put(&store, "deleted", &large);
    assert_eq!((store.revision_freeing(1.0, false), store.footprints().0.history()), (None, 0));
    let small = Vec::from_iter((0..98).map(|_| put(&store, "small", "")));
    let (replaced, deleted, last) = (put(&store, "replaced", ""), delete(&store, "deleted"), put(&store, "new", ""));
    for (share, revision) in [(0.0, small[1]), (0.3, replaced), (0.7, deleted), (1.0, last)] {
        assert_eq!(store.revision_freeing(share, false), Some(revision), "{share}");
    }
    assert_eq!(store.revision_freeing(0.5, true), Some(small[50]));
}
