//! Tests of the log on a full disk. The log must wait, report the reason, and continue when there is space.

use std::{
    io,
    os::fd::BorrowedFd,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use super::*;
use crate::store::space::{Claim, Demand, Effect, Role, SpaceAccount};

const OUTCOME_WAIT_MAX: Duration = Duration::from_secs(60);
/// Index of the entry that has to wait. The entries before it fit into the first segment.
const LARGE: u64 = 4;

/// The real disk, with a limit on the bytes that one call can reserve.
#[derive(Clone, Debug)]
struct FullDisk(Arc<AtomicU64>);

impl Default for FullDisk {
    fn default() -> FullDisk {
        FullDisk(Arc::new(AtomicU64::new(u64::MAX)))
    }
}

impl FullDisk {
    fn set_full(&self, is_full: bool) {
        self.set_reservation_max(if is_full { 0 } else { u64::MAX });
    }

    fn set_reservation_max(&self, bytes: u64) {
        self.0.store(bytes, Ordering::SeqCst);
    }
}

impl Disk for FullDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        Ok(Box::new(FullFile(RealDisk.open(path, mode)?, self.clone())))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        RealDisk.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        RealDisk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }
}

#[derive(Debug)]
struct FullFile(Box<dyn File>, FullDisk);

impl File for FullFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        // On a full disk, writes beyond the reserved space fail. The log must not attempt them.
        if self.1.0.load(Ordering::SeqCst) == 0 && offset + buf.len() as u64 > self.0.len()? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.write_all_at(buf, offset)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        if len > self.1.0.load(Ordering::SeqCst) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.allocate(offset, len)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
    fn try_lock_exclusive(&self) -> io::Result<bool> {
        self.0.try_lock_exclusive()
    }
    fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.descriptor()
    }
}

fn full_reason(space: &SpaceAccount) -> Option<String> {
    space.log(|log| log.full_reason.clone())
}

fn wait_disk_full(space: &SpaceAccount, is_full: bool) {
    let deadline = std::time::Instant::now() + OUTCOME_WAIT_MAX;
    while full_reason(space).is_some() != is_full {
        assert!(std::time::Instant::now() < deadline, "the log never noticed");
        std::thread::yield_now();
    }
}

/// Appends entries, and makes the disk full after the first entry. The last entry is larger than the reserved space, so
/// it has to wait. Returns the receiver for its result.
fn append_until_it_waits(wal: &Wal, disk: &FullDisk) -> mpsc::Receiver<Result<(), WalError>> {
    append(wal, vec![entry(1, "a")]).unwrap();
    disk.set_full(true);
    fill(wal, 2..=LARGE - 1);
    let (sender, outcome) = mpsc::channel();
    let large = entry(LARGE, vec![1; 3 * SMALL.segment_bytes as usize]);
    wal.append(vec![large], Box::new(move |result| sender.send(result.map(drop)).unwrap()));
    wait_disk_full(&wal.space(), true);
    assert_eq!(outcome.try_recv().unwrap_err(), mpsc::TryRecvError::Empty);
    outcome
}

#[test]
fn a_full_disk_blocks_appends_that_exceed_the_reserve() {
    let temp = TempDir::new().unwrap();
    let disk = FullDisk::default();
    let (wal, _) = open_on(Arc::new(disk.clone()), temp.path(), 1, SMALL).unwrap();
    let space = wal.space();
    let outcome = append_until_it_waits(&wal, &disk);
    let disk_full_reason = full_reason(&space).unwrap();
    assert!(disk_full_reason.contains("reserving space for a segment failed"), "{disk_full_reason}");

    disk.set_full(false);
    outcome.recv_timeout(OUTCOME_WAIT_MAX).unwrap().unwrap();
    wait_disk_full(&space, false);
    fill(&wal, LARGE + 1..=LARGE + 20);
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), (1..=LARGE + 20).collect::<Vec<_>>());
}

#[test]
fn a_log_on_a_full_disk_can_be_closed_and_reopened() {
    let temp = TempDir::new().unwrap();
    let disk = FullDisk::default();
    let (wal, _) = open_on(Arc::new(disk.clone()), temp.path(), 1, SMALL).unwrap();
    let outcome = append_until_it_waits(&wal, &disk);
    assert!(wal.close().is_err());
    assert!(outcome.recv_timeout(OUTCOME_WAIT_MAX).unwrap().is_err());

    // The log can be opened on a full disk, and continues when there is space.
    let (wal, recovered) = open_on(Arc::new(disk.clone()), temp.path(), 1, SMALL).unwrap();
    assert_eq!(indexes(&recovered), (1..LARGE).collect::<Vec<_>>());
    wait_disk_full(&wal.space(), true);
    disk.set_full(false);
    wait_disk_full(&wal.space(), false);
    fill(&wal, LARGE..=LARGE + 5);
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), (1..=LARGE + 5).collect::<Vec<_>>());
}

#[test]
fn prepares_a_smaller_segment_if_the_full_size_does_not_fit() {
    const ENTRY_BYTES: usize = 1 << 20;
    let temp = TempDir::new().unwrap();
    let disk = FullDisk::default();
    disk.set_reservation_max(8 << 20);
    let options = Options { segment_bytes: 64_000_000, ..SMALL };
    let (wal, _) = open_on(Arc::new(disk), temp.path(), 1, options).unwrap();
    for index in 1..=9 {
        append(&wal, vec![entry(index, vec![1; ENTRY_BYTES])]).unwrap();
    }
    assert_eq!(full_reason(&wal.space()), None);
    wal.close().unwrap();
    let segments = segments(temp.path());
    assert_eq!(std::fs::metadata(segments[1].path(temp.path())).unwrap().len(), 8 << 20);
}

#[test]
fn free_space_removes_all_purged_segments() {
    let temp = TempDir::new().unwrap();
    let options = Options { purged_segments_kept: 5, ..SMALL };
    let (wal, _) = open_on(Arc::new(RealDisk), temp.path(), 1, options).unwrap();
    fill(&wal, 1..=20);
    append(&wal, vec![LogRecord::Purge { index: 20, term: 1 }]).unwrap();
    assert!(segments(temp.path()).len() > 4);
    let deadline = std::time::Instant::now() + OUTCOME_WAIT_MAX;
    while segments(temp.path()).len() > 1 {
        assert!(std::time::Instant::now() < deadline);
        wal.free_space();
    }
    fill(&wal, 21..=25);
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), (21..=25).collect::<Vec<_>>());
}

#[test]
fn reuses_purged_segments_if_another_program_takes_all_free_space() {
    let (temp, disk) = (TempDir::new().unwrap(), FullDisk::default());
    let options = Options { segment_bytes: 64 << 10, purged_segments_kept: 1, ..SMALL };
    let (wal, _) = open_on(Arc::new(disk.clone()), temp.path(), 1, options).unwrap();
    for index in 1..=500 {
        disk.set_full(index > 200);
        let (sender, outcome) = mpsc::channel();
        let records = vec![entry(index, vec![1; 1_000]), LogRecord::Purge { index: index - 1, term: 1 }];
        wal.append(records, Box::new(move |result| _ = sender.send(result.map(drop))));
        outcome.recv_timeout(OUTCOME_WAIT_MAX).unwrap().unwrap();
    }
    wal.close().unwrap();
    assert_eq!(indexes(&open(temp.path(), 1).1), [500]);
    let is_torn = |file: std::fs::DirEntry| file.path().extension().is_some_and(|end| end == "broken");
    assert!(!std::fs::read_dir(temp.path()).unwrap().flatten().any(is_torn), "old records follow the new ones");
}

/// Reserves space for an entry as a follower does. Returns `None` if the disk has none.
fn admit(wal: &Wal, space: &Arc<SpaceAccount>, bytes: usize) -> Option<Claim> {
    // The data file has space.
    space.data(|data| data.file.end_bytes = 1 << 30);
    let claim = space.claim(Demand::adds(Effect::default()), bytes as u64);
    loop {
        if claim.allocations(Role::Follower).0 {
            append(wal, Vec::new()).unwrap();
        }
        if let Some(outcome) = claim.settle(Role::Follower) {
            return outcome.ok().map(|()| claim);
        }
    }
}

fn append_in_time(wal: &Wal, index: u64, bytes: usize) {
    let (sender, outcome) = mpsc::channel();
    wal.append(vec![entry(index, vec![1; bytes])], Box::new(move |result| _ = sender.send(result.map(drop))));
    outcome.recv_timeout(OUTCOME_WAIT_MAX).expect("the entry waits for disk space").unwrap();
}

#[test]
fn admitted_entries_fit_and_leave_space_for_deletes_whenever_the_disk_fills_up() {
    const SEGMENT_BYTES: usize = 64 << 10;
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (temp, disk) = (crate::store::disk::sim::scratch(), FullDisk::default());
        let options = Options { segment_bytes: SEGMENT_BYTES as u64, ..SMALL };
        let create = if seed < 200 { open_on } else { open_reusing };
        let (wal, _) = create(Arc::new(disk.clone()), temp.path(), 1, options).unwrap();
        let space = wal.space();
        let (bytes_max, last_free_round) = ((2 * SEGMENT_BYTES) >> random.u32(..5), random.u32(..6));
        let mut last = 0;
        for round in 0.. {
            let sizes = Vec::from_iter((0..random.usize(1..=4)).map(|_| random.usize(1..bytes_max)));
            let admitted = Vec::from_iter(sizes.iter().filter_map(|&bytes| Some((bytes, admit(&wal, &space, bytes)?))));
            assert!(round > last_free_round || admitted.len() == sizes.len(), "seed {seed}: refused on a free disk");
            if admitted.is_empty() {
                break;
            }
            disk.set_full(round >= last_free_round);
            wal.free_space();
            for (bytes, _pending) in admitted {
                last += 1;
                append_in_time(&wal, last, bytes);
            }
        }
        append_in_time(&wal, last + 1, 3 * SEGMENT_BYTES / 8);
        wal.close().unwrap();
        assert_eq!(indexes(&open(temp.path(), 1).1), Vec::from_iter(1..=last + 1), "seed {seed}");
    }
}

#[test]
fn a_shortened_segment_lasts_for_the_entries_that_were_admitted_before_its_end() {
    const SEGMENT_BYTES: usize = 64 << 10;
    let (temp, disk) = (crate::store::disk::sim::scratch(), FullDisk::default());
    let options = Options { segment_bytes: SEGMENT_BYTES as u64, ..SMALL };
    let (wal, _) = open_on(Arc::new(disk.clone()), temp.path(), 1, options).unwrap();
    let space = wal.space();
    // The second segment becomes much larger than the third.
    drop(admit(&wal, &space, 8 * SEGMENT_BYTES).unwrap());
    append_in_time(&wal, 1, SEGMENT_BYTES);
    append_in_time(&wal, 2, SEGMENT_BYTES);
    while space.log(|log| log.prepared_bytes) == 0 {
        std::thread::yield_now();
    }
    assert!(wal.writer.lock().shorten_segment());
    let pending = admit(&wal, &space, 3 * SEGMENT_BYTES).unwrap();
    disk.set_full(true);
    append(&wal, Vec::new()).unwrap();
    append_in_time(&wal, 3, 3 * SEGMENT_BYTES);
    drop(pending);
    append_in_time(&wal, 4, 1);
    wal.close().unwrap();
    let is_segment = |file: &std::fs::DirEntry| file.path().extension().is_some_and(|end| end == "wal");
    assert_eq!(
        std::fs::read_dir(temp.path()).unwrap().flatten().filter(is_segment).count(),
        3,
        "the segment has ended"
    );
    assert_eq!(indexes(&open(temp.path(), 1).1), [1, 2, 3, 4]);
}
