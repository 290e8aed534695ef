//! The handle of an open log.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
};

use bytes::Bytes;

use super::{
    allocator::SegmentAllocator,
    bounds::LogBounds,
    codec::Encoder,
    entry_reader::EntryReader,
    error::{WalError, io_error},
    queue::{AppendQueue, AppendRequest, OnDurable},
    reader::{self, LastSegment, Replay, Wanted, replay},
    record::{LogEntry, LogRecord},
    segment::{self, SegmentHeader},
    torn::used_bytes,
    writer::{self, ActiveSegment, MayStamp, Options, Writer},
    zeros_ahead::ZerosAhead,
};
use crate::{
    base::{metrics::Metrics, sync::Mutex},
    store::{
        disk::{Disk, File, OpenMode, create_dir_durably},
        space::SpaceAccount,
    },
};

/// Contents of the log when it was opened.
#[derive(Debug)]
pub(crate) struct Recovered {
    /// Metadata that the log was created with.
    pub(crate) metadata: Bytes,
    /// Newest hard state.
    pub(crate) hard_state: Option<Bytes>,
    /// Index and term of the last purged entry.
    pub(crate) purged: Option<(u64, u64)>,
    /// Entries from `from_index` on, in order and without gaps. Does not contain purged entries.
    pub(crate) entries: Vec<LogEntry>,
    /// Torn tail that was removed, if there was one. The caller should log it.
    pub(crate) repaired: Option<TornTail>,
}

/// Half-written end of a segment, left by a crash. Opening the log removes this part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TornTail {
    /// The segment.
    pub(crate) path: PathBuf,
    /// File offset of the end of the valid records.
    pub(crate) offset: u64,
    /// Copy of the segment from before the repair.
    pub(crate) backup: PathBuf,
}

/// An open write-ahead log. Owns a thread that writes and syncs. Dropping the log, or calling [`Wal::close`], writes
/// all queued records and then stops the thread.
pub(crate) struct Wal {
    queue: Arc<AppendQueue>,
    pub(super) writer: Arc<Mutex<Writer>>,
    space: Arc<SpaceAccount>,
    reader: EntryReader,
    thread: Option<JoinHandle<Result<(), WalError>>>,
    /// Lock file. It stays locked until the thread has ended: `Drop::drop` joins the thread before the fields are
    /// dropped.
    _lock: Box<dyn File>,
}

impl std::fmt::Debug for Wal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Wal").finish_non_exhaustive()
    }
}

impl Wal {
    /// Returns `true` if the directory contains a log.
    pub(crate) fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, WalError> {
        if !disk.exists(dir).map_err(io_error(dir, "looking for the directory"))? {
            return Ok(false);
        }
        Ok(!segment::list(disk, dir)?.is_empty())
    }

    /// Returns the metadata of the log in a directory, or `None` if there is no log or its metadata is damaged.
    pub(crate) fn metadata(disk: &dyn Disk, dir: &Path) -> Result<Option<Bytes>, WalError> {
        if !Wal::exists(disk, dir)? {
            return Ok(None);
        }
        let segments = segment::list(disk, dir)?;
        let start = segments.last().map(|last| reader::read_start(disk, &last.path(dir))).transpose()?;
        Ok(start.and_then(|start| start.metadata))
    }

    /// Returns the index of the last entry of a damaged log, which cannot be opened. Returns `None` if the log is too
    /// damaged to find that entry.
    pub(crate) fn last_entry(disk: &dyn Disk, dir: &Path) -> Option<u64> {
        let segments = segment::list(disk, dir).ok()?;
        reader::last_entry(disk, dir, &segments).ok().flatten()
    }

    /// Returns the term and the index of the last entry of the log in `dir`, or `None` if it has no entry from
    /// `from_index` on. Changes no file.
    pub(crate) fn last_position(disk: &dyn Disk, dir: &Path, from_index: u64) -> Result<Option<(u64, u64)>, WalError> {
        Ok(Wal::entries_from(disk, dir, from_index)?.last().map(|entry| (entry.term, entry.index)))
    }

    /// Returns the entries of the log in `dir` from `from_index` on. Changes no file.
    pub(crate) fn entries_from(disk: &dyn Disk, dir: &Path, from_index: u64) -> Result<Vec<LogEntry>, WalError> {
        if !Wal::exists(disk, dir)? {
            return Ok(Vec::new());
        }
        Ok(replay(disk, dir, &segment::list(disk, dir)?, Wanted::all_from(from_index))?.entries.into())
    }

    /// Returns the index of the last entry of the log in `dir`, even if it is purged. Skips the segments before
    /// `from_index`, and changes no file.
    pub(crate) fn last_index(disk: &dyn Disk, dir: &Path, from_index: u64) -> Result<u64, WalError> {
        if !Wal::exists(disk, dir)? {
            return Ok(0);
        }
        Ok(replay(disk, dir, &segment::list(disk, dir)?, Wanted::all_from(from_index))?.header.bounds.last)
    }

    /// Opens the log in `dir`, or creates one with `metadata` if there is none. Skips segments that hold only entries
    /// below `from_index`, or only entries that were purged before the last segment was created.
    ///
    /// All recovered records are durable on return, even if an earlier process wrote them but did not sync them.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        metadata: &[u8],
        wanted: Wanted,
        options: Options,
        space: Arc<SpaceAccount>,
        metrics: &Metrics,
    ) -> Result<(Wal, Recovered), WalError> {
        create_dir_durably(disk.as_ref(), dir).map_err(io_error(dir, "creating the directory"))?;
        let lock = lock(disk.as_ref(), dir)?;
        let mut segments = segment::list(disk.as_ref(), dir)?;
        if segments.is_empty() {
            let metadata = Bytes::copy_from_slice(metadata);
            let header = SegmentHeader { metadata, hard_state: None, bounds: LogBounds::default() };
            segment::create_log(disk.as_ref(), dir, &header, segment::first_bytes(options.segment_bytes))?;
            segments = segment::list(disk.as_ref(), dir)?;
        }
        let Replay { header, entries, mut extents, crc, last } = replay(disk.as_ref(), dir, &segments, wanted)?;
        segment::remove_temporary(disk.as_ref(), dir)?;
        let (segment, repaired) = resume(disk.as_ref(), dir, &last, options.segment_bytes)?;

        let recovered = Recovered {
            metadata: header.metadata.clone(),
            hard_state: header.hard_state.clone(),
            purged: header.bounds.purged,
            entries: entries.into(),
            repaired,
        };
        let queue = Arc::new(AppendQueue::new(options.queue_bytes_max));
        let free_bytes = segment.free_bytes();
        let least_bytes = segment::first_bytes(options.segment_bytes);
        space.log(|log| {
            (log.free_bytes, log.least_bytes, log.segment_bytes) = (free_bytes, least_bytes, options.segment_bytes);
        });
        let account = Arc::clone(&space);
        let sizes = (segment.used_bytes()..segment.bytes, options.segment_bytes);
        let allocator = SegmentAllocator::start(disk.clone(), dir, sizes, queue.clone(), Arc::clone(&space))?;
        extents.mark_durable();
        let extents = Arc::new(Mutex::new(extents));
        let reader = EntryReader { disk: Arc::clone(&disk), dir: dir.to_owned(), extents: Arc::clone(&extents) };
        let mut writer = Writer {
            disk,
            dir: dir.to_owned(),
            options,
            metrics: metrics.clone(),
            queue: queue.clone(),
            allocator,
            space,
            segments: segments.into(),
            segment,
            encoder: Encoder::new(crc),
            header,
            extents,
            buffer: Vec::new(),
            stamped_buffer: Vec::new(),
            may_stamp: Box::new(|| false),
        };
        writer.remove_purged();
        let writer = Arc::new(Mutex::new(writer));
        let run = {
            let (writer, queue) = (Arc::clone(&writer), Arc::clone(&queue));
            move || writer::run(&writer, &queue)
        };
        let thread = std::thread::Builder::new()
            .name("wal".into())
            .spawn(run)
            .map_err(io_error(dir, "starting a thread of the log"))?;
        Ok((Wal { queue, writer, space: account, reader, thread: Some(thread), _lock: lock }, recovered))
    }

    /// Lets the log stamp its new segments whenever `may_stamp` returns true, and reuse them after their purge.
    pub(crate) fn reuse_segments_if(&self, may_stamp: MayStamp) {
        self.writer.lock().may_stamp = may_stamp;
    }

    pub(crate) fn space(&self) -> Arc<SpaceAccount> {
        Arc::clone(&self.space)
    }

    /// Returns a reader of the entries on the disk.
    pub(crate) fn entry_reader(&self) -> EntryReader {
        self.reader.clone()
    }

    /// Frees disk space that the log does not need. Does nothing while the log is writing: the writer frees space
    /// itself when the disk is full.
    pub(crate) fn free_space(&self) {
        let Some(mut writer) = self.writer.try_lock() else { return };
        writer.free_space();
        let has_work = writer.shorten_segment();
        drop(writer);
        if has_work {
            self.append(Vec::new(), Box::new(drop));
        }
    }

    /// Queues records to be written. Blocks only if the queue is full. Calls `on_durable` when these records and all
    /// earlier ones are durable, or when they have failed. Records that are queued during a sync share the next write
    /// and sync. Callbacks run in order.
    pub(crate) fn append(&self, records: Vec<LogRecord>, on_durable: OnDurable) {
        self.queue.push(AppendRequest { records, on_durable });
    }

    /// Appends records like [`Wal::append`]. If the log is idle and has enough reserved space, writes and syncs them on
    /// the caller's thread, which avoids waking another thread. On return, `on_durable` has been called or the records
    /// are queued.
    pub(crate) fn append_inline(&self, records: Vec<LogRecord>, on_durable: OnDurable) {
        let request = AppendRequest { records, on_durable };
        let written = match self.writer.try_lock() {
            Some(mut writer) => writer.write_inline(request),
            None => Err(request),
        };
        // Push without holding the writer's lock: if the queue is full, `push` waits for the log's thread, which needs
        // the lock.
        match written {
            Ok(false) => {}
            // An empty request wakes the log's thread for maintenance.
            Ok(true) => self.append(Vec::new(), Box::new(drop)),
            Err(request) => self.queue.push(request),
        }
    }

    /// Writes all queued records and stops the thread. Returns the error that stopped the log, if there was one.
    pub(crate) fn close(mut self) -> Result<(), WalError> {
        self.finish()
    }

    fn finish(&mut self) -> Result<(), WalError> {
        self.queue.close();
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(outcome)) => outcome,
            Some(Err(_)) => Err(WalError::Stopped("the log's thread panicked".into())),
            None => Ok(()),
        }
    }
}

impl Drop for Wal {
    fn drop(&mut self) {
        // Ignore the result: callers that need it use `close`, and every callback has been called.
        let _ = self.finish();
    }
}

fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn File>, WalError> {
    let path = dir.join("lock");
    let file = disk.open(&path, OpenMode::CreateOrTruncate).map_err(io_error(&path, "opening the lock file"))?;
    match file.try_lock_exclusive().map_err(io_error(&path, "locking"))? {
        true => Ok(file),
        false => Err(WalError::Locked { path }),
    }
}

/// Prepares the last segment for new records: removes a torn tail and reserves space up to the segment's full size. The
/// whole segment is durable on return.
fn resume(
    disk: &dyn Disk,
    dir: &Path,
    last: &LastSegment,
    segment_bytes: u64,
) -> Result<(ActiveSegment, Option<TornTail>), WalError> {
    let path = last.name.path(dir);
    let (layout, offset) = (last.layout, last.valid_bytes as u64);
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(io_error(&path, "opening a segment"))?;
    let mut length = last.file_bytes;
    let mut repaired = None;
    if last.torn {
        let backup = last.name.backup_path(dir);
        let used = layout.file_end(used_bytes(&last.bytes) as u64).min(length);
        keep_copy(disk, dir, &backup, &*file, used as usize)?;
        length = layout.file_offset(offset);
        // Truncate and reserve again instead of overwriting, so that no part of the torn record can be read later.
        file.set_len(length).map_err(io_error(&path, "cutting off a torn record"))?;
        repaired = Some(TornTail { path: path.clone(), offset: length, backup });
    }
    // Write the last records again, so that the sync below includes them. If a sync failed in the earlier process, the
    // kernel may return these bytes from its cache although they never reached the disk. This also completes the last stamp.
    let doubtful = last.valid_bytes.saturating_sub(writer::UNSYNCED_BYTES_MAX);
    let records = (&last.bytes[doubtful..last.valid_bytes], doubtful as u64);
    layout.write(&*file, records, 0, &mut Vec::new()).map_err(io_error(&path, "writing"))?;
    length = length.max(layout.file_end(offset));
    // An existing segment keeps its size. `segment_bytes` applies to later ones.
    let bytes = last.file_bytes.max(segment::first_bytes(segment_bytes));
    let reserved_end = match segment::reserve(file.as_ref(), &path, length, bytes) {
        // Start even if the disk is full: the first record that does not fit waits for space.
        Err(error) if error.is_disk_full() => length,
        outcome => outcome.map(|()| length.max(bytes))?,
    };
    file.sync_all().map_err(io_error(&path, "syncing"))?;
    disk.sync_dir(dir).map_err(io_error(dir, "syncing the directory"))?;
    // Reserved space also reads as zeros, so a start assumes the usual case: that they were written.
    let zeros = ZerosAhead::new(reserved_end);
    Ok((
        ActiveSegment { name: last.name, path, file, layout, bytes, header_end: 0, offset, reserved_end, zeros },
        repaired,
    ))
}

/// Copies the first `length` bytes of a segment to `path`.
fn keep_copy(disk: &dyn Disk, dir: &Path, path: &Path, segment: &dyn File, length: usize) -> Result<(), WalError> {
    const PART_BYTES: usize = 1 << 20;
    let file = disk.open(path, OpenMode::CreateOrTruncate).map_err(io_error(path, "copying a torn segment"))?;
    for offset in (0..length).step_by(PART_BYTES) {
        let mut part = vec![0; PART_BYTES.min(length - offset)];
        let copied =
            segment.read_exact_at(&mut part, offset as u64).and_then(|()| file.write_all_at(&part, offset as u64));
        copied.map_err(io_error(path, "copying a torn segment"))?;
    }
    file.sync_all().map_err(io_error(path, "syncing the copy of a torn segment"))?;
    disk.sync_dir(dir).map_err(io_error(dir, "syncing the directory"))
}
