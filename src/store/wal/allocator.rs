//! Prepares the next segment file and removes purged ones, on a thread of its own.
//!
//! The space of the next segment is reserved at once, so the log can continue there at any time. The thread fills the
//! next segment with zeros while the log writes to the current one, and finishes when half of the free space of that one
//! is used. An idle log writes no zeros, not even after a start, and large writes cause none.
//!
//! Zeros are written and synced in small pieces, so that a sync of the log never waits for much other data. If the log
//! needs the segment earlier, it waits only for the current piece. The rest of the segment is then reserved, but not
//! filled with zeros.
//!
//! While the log reuses stamped segments, the prepared one stays in reserve, and gets no more zeros.
//!
//! On a full disk, a purged segment becomes the next one. If it were removed, another program could take its space.
//!
//! The thread runs at normal priority, because the log may wait for it.

use std::{
    mem,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::Duration,
};

use super::{
    error::{WalError, io_error},
    queue::AppendQueue,
    segment::{
        PreparedSegment, SegmentName, create_temporary, discard_temporary, first_bytes, next_bytes, remove_backup,
        reuse_with_zeros, temporary_path,
    },
};
use crate::{
    base::sync::{Condvar, Mutex, MutexGuard},
    store::{
        disk::{Disk, OpenMode, ZEROS_BYTES_MAX, write_zeros},
        space::{Fullness, SpaceAccount},
    },
};

/// Delay before the next attempt to create a segment on a full disk. Each attempt briefly uses all free space.
const ALLOCATION_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Bytes of zeros to write to the next segment for each byte written to the current one, if both have the same size.
const ZEROS_PER_LOG_BYTE: u64 = 2;
/// After a start late in a segment, the zeros come at most this many times as fast.
const CATCH_UP_FACTOR_MAX: u64 = 4;
/// For a write of this size, the zeros would cost more than the metadata that they save.
pub(super) const LARGE_WRITE_BYTES_MIN: u64 = if cfg!(test) { 6 << 20 } else { 32 << 10 };
/// Granularity in which zeros are requested, in bytes.
const ZEROS_STEP_BYTES: u64 = 1 << 20;

/// Handle to the allocator's thread. A failed removal stops the log. On a full disk, the thread tries to create the
/// next segment until there is space, and meanwhile continues to remove segments.
#[derive(Debug)]
pub(super) struct SegmentAllocator {
    shared: Arc<Shared>,
    space: Arc<SpaceAccount>,
    thread: Option<JoinHandle<()>>,
    /// Full size of a segment. The first segments of a log are smaller.
    full_bytes: u64,
    /// The part of the current segment that this process writes.
    current: Range<u64>,
    /// Size of the next segment.
    next_bytes: u64,
    /// End of the zeros requested so far for the next segment.
    zeros_requested: u64,
    /// Size of the large writes in the current segment.
    large_bytes: u64,
}

#[derive(Debug)]
struct Shared {
    work: Mutex<Work>,
    changed: Condvar,
}

/// The next segment, and the work that is due.
#[derive(Debug, Default)]
struct Work {
    next: NextSegment,
    /// Size of the next segment, in bytes.
    next_bytes: u64,
    /// End of the zeros that are due in the next segment.
    zeros_due: u64,
    shrink: bool,
    /// Purged segments to remove, oldest first.
    removals: Vec<SegmentName>,
    /// True if a thread waits for the segment or for the allocator to stop. No more zeros are written then.
    is_awaited: bool,
    is_closed: bool,
}

#[derive(Debug, Default)]
enum NextSegment {
    /// The segment does not exist yet, or is being created.
    #[default]
    Missing,
    Ready(PreparedSegment),
    /// The allocator's thread is writing zeros to the segment, or shrinking it.
    Busy,
    /// The disk is full. The allocator's thread retries periodically.
    DiskFull(WalError),
    Failed(WalError),
}

#[derive(Debug)]
enum Job {
    /// Create a segment of this size, in bytes.
    Create(u64),
    Remove(Vec<SegmentName>),
    Shrink(PreparedSegment),
    /// Write zeros up to this offset.
    WriteZeros(PreparedSegment, u64),
}

impl Work {
    /// Returns the next job. `retry` allows another attempt to create a segment on a full disk.
    fn next_job(&mut self, least_bytes: u64, retry: bool) -> Option<Job> {
        if matches!(self.next, NextSegment::Missing) && !self.is_closed {
            return Some(Job::Create(self.next_bytes));
        }
        if !self.removals.is_empty() {
            return Some(Job::Remove(mem::take(&mut self.removals)));
        }
        let shrink = mem::take(&mut self.shrink);
        if self.is_awaited {
            return None;
        }
        if matches!(self.next, NextSegment::DiskFull(_)) {
            return retry.then_some(Job::Create(self.next_bytes));
        }
        let zeros_due = self.zeros_due;
        match mem::replace(&mut self.next, NextSegment::Busy) {
            NextSegment::Ready(prepared) if shrink && prepared.bytes > least_bytes => Some(Job::Shrink(prepared)),
            NextSegment::Ready(prepared) if prepared.zeros_end < zeros_due.min(prepared.bytes) => {
                let end = zeros_due.min(prepared.bytes).min(prepared.zeros_end + ZEROS_BYTES_MAX as u64);
                Some(Job::WriteZeros(prepared, end))
            }
            other => {
                self.next = other;
                None
            }
        }
    }
}

impl Shared {
    /// Waits for the next job. Returns `None` if the allocator is closed and has no more segments to remove.
    fn wait_job(&self, least_bytes: u64, mut retry: bool) -> Option<Job> {
        let mut work = self.work.lock();
        loop {
            let job = work.next_job(least_bytes, retry);
            if job.is_some() || work.is_closed {
                return job;
            }
            let is_full = matches!(work.next, NextSegment::DiskFull(_));
            self.changed.wait_for(&mut work, if is_full { ALLOCATION_RETRY_INTERVAL } else { Duration::MAX });
            retry = true;
        }
    }

    /// Waits until the allocator's thread has released the next segment. With `wait`, also waits for its creation.
    fn lock_next(&self, wait: bool) -> MutexGuard<'_, Work> {
        let mut work = self.work.lock();
        work.is_awaited = true;
        while matches!(work.next, NextSegment::Busy) || wait && matches!(work.next, NextSegment::Missing) {
            self.changed.wait(&mut work);
        }
        work.is_awaited = false;
        work
    }

    fn update(&self, change: impl FnOnce(&mut Work)) {
        change(&mut self.work.lock());
        self.changed.notify_all();
    }
}

impl SegmentAllocator {
    /// Starts the thread, which immediately prepares the next segment. `current` is the free part of the current one.
    pub(super) fn start(
        disk: Arc<dyn Disk>,
        dir: &Path,
        (current, full_bytes): (Range<u64>, u64),
        queue: Arc<AppendQueue>,
        space: Arc<SpaceAccount>,
    ) -> Result<Self, WalError> {
        let next_bytes = next_bytes(current.end, full_bytes);
        let work = Mutex::new(Work { next_bytes, ..Work::default() });
        let shared = Arc::new(Shared { work, changed: Condvar::new() });
        let worker = Worker {
            disk,
            dir: dir.to_owned(),
            least_bytes: first_bytes(full_bytes),
            shared: Arc::clone(&shared),
            space: Arc::clone(&space),
            file_number: 0,
        };
        let thread = std::thread::Builder::new()
            .name("wal-allocator".into())
            .spawn(move || worker.run(&queue))
            .map_err(io_error(dir, "starting a thread of the log"))?;
        Ok(SegmentAllocator {
            shared,
            space,
            thread: Some(thread),
            full_bytes,
            current,
            next_bytes,
            zeros_requested: 0,
            large_bytes: 0,
        })
    }

    /// Requests the zeros that are due in the next segment when the log is at `offset` of the current one.
    pub(super) fn request_zeros(&mut self, offset: u64) {
        if self.needs_zeros(offset) {
            self.zeros_requested = self.zeros_due(offset);
            self.shared.update(|work| work.zeros_due = self.zeros_requested);
        }
    }

    /// Records a write to the current segment.
    pub(super) fn count_write(&mut self, bytes: u64) {
        if bytes >= LARGE_WRITE_BYTES_MIN {
            self.large_bytes += bytes;
        }
    }

    /// Returns `true` if more zeros are due when the log is at `offset`.
    pub(super) fn needs_zeros(&self, offset: u64) -> bool {
        self.zeros_due(offset) > self.zeros_requested
    }

    fn zeros_due(&self, offset: u64) -> u64 {
        let Range { start, end } = self.current;
        let free = end.saturating_sub(start).max(end / CATCH_UP_FACTOR_MAX).max(1);
        let due = offset
            .saturating_sub(start + self.large_bytes)
            .saturating_mul(ZEROS_PER_LOG_BYTE)
            .saturating_mul(self.next_bytes)
            / free;
        if due < self.next_bytes { due - due % ZEROS_STEP_BYTES } else { self.next_bytes }
    }

    /// Takes the prepared segment and requests the next one. Returns `None` if the disk is full, or if the segment is
    /// still being created and `wait` is `false`.
    pub(super) fn take(&mut self, wait: bool) -> Result<Option<PreparedSegment>, WalError> {
        let mut work = self.shared.lock_next(wait);
        match mem::replace(&mut work.next, NextSegment::Missing) {
            NextSegment::Ready(prepared) => {
                self.space.log(|log| log.free_bytes = mem::take(&mut log.prepared_bytes));
                self.current = 0..prepared.bytes;
                self.next_bytes = next_bytes(prepared.bytes, self.full_bytes);
                (self.zeros_requested, self.large_bytes) = (0, 0);
                (work.next_bytes, work.zeros_due) = (self.next_bytes, 0);
                self.shared.changed.notify_all();
                Ok(Some(prepared))
            }
            other => {
                let outcome = if let NextSegment::Failed(error) = &other { Err(error.clone()) } else { Ok(None) };
                work.next = other;
                outcome
            }
        }
    }

    /// Waits for the next segment, and enlarges it if it has less than `bytes`.
    pub(super) fn enlarge(&self, bytes: u64) -> Result<(), WalError> {
        let mut work = self.shared.lock_next(true);
        match &mut work.next {
            NextSegment::Ready(prepared) => {
                // The thread has paused its zeros for this call.
                self.shared.changed.notify_all();
                prepared.enlarge(bytes)?;
                self.space.log(|log| log.prepared_bytes = prepared.bytes);
                Ok(())
            }
            NextSegment::DiskFull(error) | NextSegment::Failed(error) => Err(error.clone()),
            NextSegment::Missing | NextSegment::Busy => unreachable!("`lock_next` waits until these states end"),
        }
    }

    /// Shrinks the prepared segment to the minimum size, to free disk space. Pending entries keep their space.
    pub(super) fn shrink(&self) {
        self.shared.update(|work| work.shrink = true);
    }

    /// Removes segments in the background, in the given order, which must be oldest first.
    pub(super) fn remove(&self, names: impl IntoIterator<Item = SegmentName>) {
        self.shared.update(|work| work.removals.extend(names));
    }

    /// Stops the thread after all requested removals. The next opening of the log removes the prepared segment.
    pub(super) fn stop(&mut self) -> Result<(), WalError> {
        self.shared.update(|work| (work.is_awaited, work.is_closed) = (true, true));
        self.thread.take().map_or(Ok(()), JoinHandle::join).map_err(|_| thread_ended())
    }
}

impl Drop for SegmentAllocator {
    fn drop(&mut self) {
        // Ignore the result: it matters only to a log that is still in use.
        let _ = self.stop();
    }
}

fn thread_ended() -> WalError {
    WalError::Stopped("the thread that prepares segments has ended".into())
}

/// State of the allocator's thread.
struct Worker {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Minimum size of a segment, for a disk that has no space for a larger one.
    least_bytes: u64,
    shared: Arc<Shared>,
    space: Arc<SpaceAccount>,
    /// Number in the next temporary file name, alternating between 0 and 1: the segment taken last may still have its
    /// temporary name.
    file_number: u64,
}

impl Drop for Worker {
    /// Runs when the thread ends, even by a panic, so that no thread waits for a segment forever.
    fn drop(&mut self) {
        self.shared.update(|work| work.next = NextSegment::Failed(thread_ended()));
    }
}

impl Worker {
    fn run(mut self, queue: &AppendQueue) {
        let mut has_removed = false;
        while let Some(job) = self.shared.wait_job(self.least_bytes, has_removed) {
            has_removed = matches!(job, Job::Remove(_));
            match job {
                Job::Create(_) if self.space.fullness() >= Fullness::Short => self.create(self.least_bytes),
                Job::Create(bytes) => self.create(bytes),
                Job::Shrink(prepared) => self.shrink(prepared),
                Job::WriteZeros(prepared, end) => self.write_zeros(prepared, end),
                Job::Remove(names) => {
                    if let Err(error) = self.remove(&names) {
                        return queue.fail(error);
                    }
                }
            }
        }
    }

    /// Removes purged segments. If the disk has no space for the next segment, reuses one of them.
    fn remove(&mut self, names: &[SegmentName]) -> Result<(), WalError> {
        let (disk, temporary) = (&*self.disk, temporary_path(&self.dir, self.file_number));
        let is_full = matches!(self.shared.work.lock().next, NextSegment::DiskFull(_));
        // A segment that ended early is too short for the next one.
        let is_long = |name: &&SegmentName| {
            let length = disk.open(&name.path(&self.dir), OpenMode::Read).and_then(|file| file.len());
            length.is_ok_and(|bytes| bytes >= self.least_bytes / 2)
        };
        let reused = names.iter().filter(|_| is_full).find(is_long);
        for name in names {
            let path = name.path(&self.dir);
            let removed = if reused == Some(name) { disk.rename(&path, &temporary) } else { disk.remove(&path) };
            removed.map_err(io_error(&path, "removing a purged segment"))?;
            remove_backup(disk, &self.dir, *name)?;
        }
        // The old name must be durably gone before the content changes.
        disk.sync_dir(&self.dir).map_err(io_error(&self.dir, "syncing the directory"))?;
        match reused.map(|_| reuse_with_zeros(disk, &temporary, self.least_bytes)) {
            Some(Ok((file, bytes))) => {
                self.file_number = 1 - self.file_number;
                self.finish(PreparedSegment { path: temporary, file, bytes, zeros_end: bytes });
            }
            Some(Err(error)) => self.fail(&temporary, error),
            None => {}
        }
        Ok(())
    }

    /// Creates the next segment, with a smaller size if the disk has no space for the full one.
    fn create(&mut self, mut bytes: u64) {
        let path = temporary_path(&self.dir, self.file_number);
        let mut created = create_temporary(&*self.disk, &path, bytes);
        while bytes > self.least_bytes && created.as_ref().is_err_and(WalError::is_disk_full) {
            discard_temporary(&*self.disk, &path);
            bytes = (bytes / 2).max(self.least_bytes);
            created = create_temporary(&*self.disk, &path, bytes);
        }
        match created {
            Ok(file) => {
                self.file_number = 1 - self.file_number;
                self.finish(PreparedSegment { path, file, bytes, zeros_end: 0 });
            }
            Err(error) => self.fail(&path, error),
        }
    }

    /// Writes one piece of zeros. On a file system that cannot reserve space, this fails if the disk is full.
    fn write_zeros(&mut self, mut prepared: PreparedSegment, end: u64) {
        let PreparedSegment { path, file, zeros_end, .. } = &mut prepared;
        let written = write_zeros(file.as_ref(), *zeros_end, end)
            .map_err(io_error(path, "writing zeros to a segment"))
            .and_then(|()| file.sync_data().map_err(io_error(path, "syncing the zeros of a segment")));
        match written {
            Ok(()) => {
                *zeros_end = end;
                self.finish(prepared);
            }
            Err(error) => {
                // Use the same name again. The other name may still belong to the segment taken last.
                self.file_number = 1 - self.file_number;
                self.fail(&prepared.path, error);
            }
        }
    }

    fn shrink(&self, mut prepared: PreparedSegment) {
        prepared.bytes = self.space.log(|log| log.release_prepared());
        prepared.zeros_end = prepared.zeros_end.min(prepared.bytes);
        let cut = prepared.file.set_len(prepared.bytes).and_then(|()| prepared.file.sync_all());
        let next = match cut {
            Ok(()) => NextSegment::Ready(prepared),
            Err(error) => NextSegment::Failed(io_error(&prepared.path, "cutting a prepared segment")(error)),
        };
        self.shared.update(|work| work.next = next);
    }

    fn finish(&self, prepared: PreparedSegment) {
        self.space.log(|log| log.prepared_bytes = prepared.bytes);
        // A successful reservation does not guarantee that the space can be written. So a disk that was full still
        // counts as full until the zeros that are due are written.
        if prepared.zeros_end >= self.shared.work.lock().zeros_due.min(prepared.bytes) {
            self.space.log(|log| (log.full_reason, log.refusal) = (None, None));
        }
        self.shared.update(|work| work.next = NextSegment::Ready(prepared));
    }

    fn fail(&self, path: &Path, error: WalError) {
        self.space.log(|log| log.prepared_bytes = 0);
        let next = if error.is_disk_full() {
            discard_temporary(&*self.disk, path);
            self.space.log(|log| log.full_reason = Some(error.to_string()));
            NextSegment::DiskFull(error)
        } else {
            NextSegment::Failed(error)
        };
        self.shared.update(|work| work.next = next);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tempfile::TempDir;

    use super::*;
    use crate::{
        base::metrics::Metrics,
        store::disk::sim::{Call, ENOSPC, Failure, Fault, Op, SimDisk, scratch},
    };

    /// Size of four pieces of zeros.
    const SEGMENT_BYTES: u64 = 1 << 20;

    fn allocator(disk: &SimDisk, dir: &TempDir) -> (SegmentAllocator, Arc<SpaceAccount>) {
        let space = SpaceAccount::new(&Metrics::new());
        let queue = Arc::new(AppendQueue::new(1 << 20));
        let disk = Arc::new(disk.clone());
        (
            SegmentAllocator::start(disk, dir.path(), (0..SEGMENT_BYTES, SEGMENT_BYTES), queue, Arc::clone(&space))
                .unwrap(),
            space,
        )
    }

    /// Requests all zeros, and blocks the sync of the first piece.
    fn hold_first_piece(disk: &SimDisk, allocator: &mut SegmentAllocator) {
        disk.hold(Call::SyncData);
        allocator.request_zeros(SEGMENT_BYTES / ZEROS_PER_LOG_BYTE);
        disk.wait_for_calls(Call::SyncData, 1);
    }

    /// Waits until another thread waits for the allocator.
    fn wait_awaited(shared: &Shared) {
        while !shared.work.lock().is_awaited {
            std::thread::yield_now();
        }
    }

    #[test]
    fn taking_a_segment_waits_for_one_piece_of_zeros_and_ends_the_writing() {
        let dir = scratch();
        let disk = SimDisk::recording(dir.path());
        let (mut allocator, _) = allocator(&disk, &dir);
        hold_first_piece(&disk, &mut allocator);
        let shared = Arc::clone(&allocator.shared);
        let taker = std::thread::spawn(move || (allocator.take(true).unwrap().unwrap(), allocator));
        wait_awaited(&shared);
        disk.release();
        let (prepared, mut allocator) = taker.join().unwrap();
        assert_eq!(prepared.zeros_end, SEGMENT_BYTES / 4);
        prepared.file.write_all_at(&[1; 1000], 500_000).unwrap();
        disk.wait_for_calls(Call::Open, 2);
        allocator.stop().unwrap();
        let found = std::fs::read(&prepared.path).unwrap();
        assert_eq!(found.len() as u64, SEGMENT_BYTES);
        assert!(found[500_000..501_000].iter().all(|byte| *byte == 1));
        assert_eq!(found.iter().filter(|byte| **byte != 0).count(), 1000);
        assert_eq!(disk.calls(Call::Write), 2, "one piece of zeros, and the write above");
        assert!(
            disk.recorded().ops().iter().any(|op| matches!(op, Op::Create { path, .. } if path.ends_with("1.tmp")))
        );
    }

    #[test]
    fn stopping_waits_for_one_piece_of_zeros() {
        let dir = scratch();
        let disk = SimDisk::default();
        let (mut allocator, _) = allocator(&disk, &dir);
        hold_first_piece(&disk, &mut allocator);
        let shared = Arc::clone(&allocator.shared);
        let stopper = std::thread::spawn(move || allocator.stop());
        wait_awaited(&shared);
        disk.release();
        stopper.join().unwrap().unwrap();
        assert_eq!(disk.calls(Call::Write), 1);
    }

    #[test]
    fn writes_zeros_only_when_they_are_due() {
        let dir = scratch();
        let disk = SimDisk::default();
        let (mut allocator, _) = allocator(&disk, &dir);
        allocator.request_zeros(SEGMENT_BYTES / ZEROS_PER_LOG_BYTE - 1);
        let purged = SegmentName { sequence: 0, first_index: 0 };
        std::fs::write(purged.path(dir.path()), "").unwrap();
        allocator.remove([purged]);
        // Wait until the segment is removed. The thread writes zeros only when there are no segments to remove.
        disk.wait_for_calls(Call::SyncDir, 1);
        assert_eq!(disk.calls(Call::Write), 0);
        allocator.request_zeros(SEGMENT_BYTES / ZEROS_PER_LOG_BYTE);
        disk.wait_for_calls(Call::SyncData, 4);
        assert_eq!(allocator.take(true).unwrap().unwrap().zeros_end, SEGMENT_BYTES);
        allocator.stop().unwrap();
        assert_eq!(disk.calls(Call::Write), 4);
    }

    #[test]
    fn recreates_a_segment_if_the_disk_fills_up_while_zeros_are_written() {
        let dir = scratch();
        let disk = SimDisk::recording(dir.path());
        let (mut allocator, space) = allocator(&disk, &dir);
        disk.fail(Fault::after(2, &[Call::Write], Failure::Short(ENOSPC)));
        hold_first_piece(&disk, &mut allocator);
        assert_eq!(space.log(|log| log.full_reason.clone()), None);
        // The first attempt has opened the file once. Block the second attempt.
        disk.hold(Call::Open);
        disk.wait_for_calls(Call::Open, 2);
        assert!(space.log(|log| log.full_reason.clone()).unwrap().contains("writing zeros to a segment failed"));
        assert!(allocator.take(true).unwrap().is_none());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "the reserved space must be free again");
        disk.release();
        disk.wait_for_calls(Call::SyncData, 2 + 4);
        let prepared = allocator.take(true).unwrap().unwrap();
        while space.log(|log| log.full_reason.clone()).is_some() {
            std::thread::yield_now();
        }
        assert_eq!((prepared.zeros_end, prepared.path.file_name().unwrap()), (SEGMENT_BYTES, "0.tmp".as_ref()));
        allocator.stop().unwrap();
    }
}
