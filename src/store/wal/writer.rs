//! Writes records to the current segment, on the log's thread or on an appending thread.
//!
//! The log's thread takes all queued requests, writes them with one call, syncs once and runs their callbacks. Then it
//! starts a new segment if the current one is full, and removes purged segments. The first error of any kind stops the
//! log.

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use super::{
    allocator::SegmentAllocator,
    codec::{Encoder, Stamp},
    error::{WalError, io_error},
    extents::{Extents, RecordPosition},
    layout::Layout,
    queue::{AppendQueue, AppendRequest, WriteTimes},
    segment::{PreparedSegment, SegmentHeader, SegmentName, activate, reserve, reusable_stamp, reuse_stamped},
    zeros_ahead::ZerosAhead,
};
use crate::{
    base::{
        metrics::{Metrics, Stage},
        sync::Mutex,
    },
    store::{
        disk::{self, Disk, File},
        space::{Fullness, SpaceAccount},
    },
};

/// Maximum capacity that the write buffer keeps after a large batch, in bytes.
const BUFFER_BYTES_KEPT_MAX: usize = 4 << 20;

/// Maximum size of the written records that are not synced. A failed sync leaves no earlier bytes in doubt.
pub(super) const UNSYNCED_BYTES_MAX: usize = 2 << 20;

/// Delay before the next attempt to extend the segment on a full disk.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Settings of the log.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// Size of a segment, in bytes (default: 64,000,000). Segments are preallocated with this size. The log starts the
    /// next one when a segment is full. The first segments of a log are smaller.
    pub(crate) segment_bytes: u64,
    /// Maximum size of the queued records, in bytes. Above it, `append` blocks the caller.
    pub(crate) queue_bytes_max: usize,
    /// Maximum number of segments to keep after all their entries were purged (etcd's `--max-wals`). The log reuses
    /// them, unless this is `usize::MAX`.
    pub(crate) purged_segments_kept: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options { segment_bytes: 64_000_000, queue_bytes_max: 64 << 20, purged_segments_kept: 5 }
    }
}

/// A function that returns true if the log may write stamped segments, which older releases cannot read.
pub(crate) type MayStamp = Box<dyn Fn() -> bool + Send>;

/// The state needed to write the log. Used by the log's thread, or by an appending thread if the log is idle.
pub(super) struct Writer {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) options: Options,
    pub(super) metrics: Metrics,
    pub(super) queue: Arc<AppendQueue>,
    pub(super) allocator: SegmentAllocator,
    pub(super) space: Arc<SpaceAccount>,
    /// All segments on disk. The last one is being written.
    pub(super) segments: VecDeque<SegmentName>,
    pub(super) segment: ActiveSegment,
    pub(super) encoder: Encoder,
    pub(super) header: SegmentHeader,
    /// Positions of the entries, for readers.
    pub(super) extents: Arc<Mutex<Extents>>,
    pub(super) buffer: Vec<u8>,
    /// Buffer for a part of `buffer` with its stamps.
    pub(super) stamped_buffer: Vec<u8>,
    pub(super) may_stamp: MayStamp,
}

/// The segment being written.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) name: SegmentName,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) layout: Layout,
    /// Size of the file, in bytes. When it is reached, the log starts the next segment.
    pub(super) bytes: u64,
    /// End of the initial records; 0 if an earlier process created the segment.
    pub(super) header_end: u64,
    /// Offset of the next record.
    pub(super) offset: u64,
    /// File offset of the end of the reserved space.
    pub(super) reserved_end: u64,
    pub(super) zeros: ZerosAhead,
}

impl ActiveSegment {
    /// Returns the length of the file that the records need.
    pub(super) fn used_bytes(&self) -> u64 {
        self.end_with(0)
    }

    /// Returns the length of the file that the records and `bytes` more need.
    fn end_with(&self, bytes: u64) -> u64 {
        self.layout.file_end(self.offset + bytes)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.reserved_end.saturating_sub(self.used_bytes())
    }

    /// Writes records at the end, and syncs all but the last part of them. The caller advances the offset.
    fn write(&mut self, records: &[u8], stamped_buffer: &mut Vec<u8>) -> Result<(), WalError> {
        let written = self.used_bytes()..self.end_with(records.len() as u64);
        debug_assert!(self.header_end <= self.offset, "records follow the header of their segment");
        debug_assert!(written.end <= self.reserved_end, "the log writes only to reserved space");
        let ActiveSegment { path, file, layout, offset, reserved_end, zeros, .. } = self;
        let (mut rest, mut at) = (records, *offset);
        while !rest.is_empty() {
            if at > *offset {
                file.sync_data().map_err(io_error(path, "syncing"))?;
            }
            // A part ends with a sector. If a crash left half a sector within a record, it would look like damage.
            let excess = (at + UNSYNCED_BYTES_MAX as u64) % layout.sector_bytes() as u64;
            let (part, later) = rest.split_at(rest.len().min(UNSYNCED_BYTES_MAX - excess as usize));
            layout.write(&**file, (part, at), *reserved_end, stamped_buffer).map_err(io_error(path, "writing"))?;
            (rest, at) = (later, at + part.len() as u64);
        }
        let ahead = zeros.after_write(written, *reserved_end);
        match disk::write_zeros(&**file, ahead.start, ahead.end) {
            // The zeros only save time.
            Err(error) if disk::is_full(&error) => Ok(()),
            outcome => outcome.map_err(io_error(path, "writing")),
        }
    }
}

/// Guard that abandons the queue when the thread ends, even by a panic.
struct AbandonAtEnd(Arc<AppendQueue>);

impl Drop for AbandonAtEnd {
    fn drop(&mut self) {
        self.0.abandon();
    }
}

/// Runs the log's thread until the queue is closed and empty. Returns the error that stopped the log, if there was one.
pub(super) fn run(writer: &Mutex<Writer>, queue: &Arc<AppendQueue>) -> Result<(), WalError> {
    let _abandon = AbandonAtEnd(Arc::clone(queue));
    let mut requests: Vec<AppendRequest> = Vec::new();
    while queue.wait_filled() {
        // Take the requests under the writer's lock. Otherwise, another thread could lock the writer first and write a
        // later request before these.
        let mut writer = writer.lock();
        queue.take(&mut requests);
        if requests.iter().any(|request| request.records.is_empty()) {
            writer.reserve_for_claims();
        }
        if writer.complete(&mut requests) {
            writer.maintain();
        }
    }
    let stopped = writer.lock().allocator.stop();
    queue.check().and(stopped)
}

impl Writer {
    /// Writes a request on the caller's thread. Returns the request as an error if the log's thread must write it:
    /// other requests are queued, or the reserved space may be too small. Returns `Ok(true)` if the request is complete
    /// and the log's thread has maintenance to do.
    pub(super) fn write_inline(&mut self, request: AppendRequest) -> Result<bool, AppendRequest> {
        let end = self.segment.end_with(request.written_bytes_max());
        if end > self.segment.reserved_end || !self.queue.is_idle() {
            return Err(request);
        }
        Ok(self.complete(&mut vec![request]) && self.needs_maintenance())
    }

    /// Makes the requests durable and runs their callbacks. Returns `false` if the log has failed.
    fn complete(&mut self, requests: &mut Vec<AppendRequest>) -> bool {
        let outcome = self.queue.check().and_then(|()| self.write(requests));
        if let Err(error) = &outcome {
            self.queue.fail(error.clone());
        }
        for request in requests.drain(..) {
            (request.on_durable)(outcome.clone());
        }
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT_MAX);
        outcome.is_ok()
    }

    /// Makes the requests durable. Returns the times of the write and the sync.
    fn write(&mut self, requests: &[AppendRequest]) -> Result<WriteTimes, WalError> {
        self.reserve_space(requests.iter().map(AppendRequest::written_bytes_max).sum())?;
        let (segment, layout) = (self.segment.name, self.segment.layout);
        let mut extents = self.extents.lock();
        for record in requests.iter().flat_map(|request| &request.records) {
            self.header.update(record).map_err(WalError::Stopped)?;
            let (begin, crc) = (self.segment.offset + self.buffer.len() as u64, self.encoder.crc());
            self.encoder.record(&mut self.buffer, record);
            let end = self.segment.offset + self.buffer.len() as u64;
            extents.add(record, RecordPosition { segment, layout, begin, end, crc });
        }
        drop(extents);
        let buffer = &self.buffer;
        if buffer.is_empty() {
            let now = self.metrics.time.now();
            return Ok(WriteTimes { started: now, written: now, synced: now });
        }
        let write = self.metrics.stages.of(Stage::WalWrite).begin();
        let started = write.began();
        self.segment.write(buffer, &mut self.stamped_buffer)?;
        let written = write.end();
        let sync = self.metrics.stages.of(Stage::Fsync).begin_at(written);
        self.segment.file.sync_data().map_err(io_error(&self.segment.path, "syncing"))?;
        let synced = sync.end();
        self.extents.lock().mark_durable();
        self.segment.offset += buffer.len() as u64;
        self.allocator.count_write(buffer.len() as u64);
        self.space.log(|log| log.free_bytes = self.segment.free_bytes());
        self.metrics
            .wal_batch_records
            .observe(requests.iter().map(|request| request.records.len()).sum::<usize>() as f64);
        self.metrics.wal_write_bytes.add(buffer.len() as i64);
        Ok(WriteTimes { started, written, synced })
    }

    /// Reserves space for all claims, and reports a refusal. Does not wait if the disk is full.
    fn reserve_for_claims(&mut self) {
        let needed_bytes = self.space.log(|log| (log.missing_bytes() > 0).then(|| log.needed_bytes()));
        match needed_bytes.map_or(Ok(()), |bytes| self.allocator.enlarge(bytes)) {
            Ok(()) => self.space.log(|log| log.refusal = None),
            Err(error) if error.is_disk_full() => self.space.log(|log| log.refusal = Some(error.to_string())),
            Err(error) => self.queue.fail(error),
        }
    }

    /// Reserves space for `bytes` more bytes, because the log writes only to reserved space. If the disk is full, waits
    /// until there is space or the log is closed.
    fn reserve_space(&mut self, bytes: u64) -> Result<(), WalError> {
        loop {
            let end = self.segment.end_with(bytes);
            let ActiveSegment { path, file, offset, reserved_end, header_end, .. } = &mut self.segment;
            let Err(error) = reserve(file.as_ref(), path, *reserved_end, end) else {
                *reserved_end = end.max(*reserved_end);
                return Ok(());
            };
            if !error.is_disk_full() {
                return Err(error);
            }
            // Continue in the prepared segment, which has reserved space. If the current segment is still empty, this
            // helps only if the records fit there.
            if (*offset > *header_end || end <= self.space.log(|log| log.prepared_bytes))
                && let Some(prepared) = self.allocator.take(false)?
            {
                self.cut(prepared, None)?;
                continue;
            }
            self.space.log(|log| log.full_reason = Some(error.to_string()));
            self.free_space();
            if self.queue.wait_closed(DISK_FULL_RETRY_INTERVAL) {
                return Err(error);
            }
        }
    }

    fn is_full(&self) -> bool {
        self.segment.used_bytes() >= self.segment.bytes
    }

    /// Returns true if zeros are due in the prepared segment. After a reused segment, the log expects to reuse another.
    fn needs_zeros(&self) -> bool {
        !self.segment.layout.is_reused() && self.allocator.needs_zeros(self.segment.used_bytes())
    }

    fn needs_maintenance(&self) -> bool {
        self.is_full() || self.removable_segments(self.kept_segments()) > 0 || self.needs_zeros()
    }

    /// Starts a new segment if the current one is full, and removes purged segments. If this fails, all later requests
    /// fail.
    fn maintain(&mut self) {
        if let Err(error) = self.release_end() {
            return self.queue.fail(error);
        }
        if self.is_full() {
            if let Err(error) = self.start_next_segment() {
                return self.queue.fail(error);
            }
        } else if self.needs_zeros() {
            self.allocator.request_zeros(self.segment.used_bytes());
        }
        self.remove_purged();
    }

    /// Lets a large segment end early, so that a purge can remove it. Returns true if the log's thread has work then.
    pub(super) fn shorten_segment(&mut self) -> bool {
        let least_bytes = self.space.log(|log| (log.needed_bytes() <= log.least_bytes).then_some(log.least_bytes));
        let Some(least_bytes) = least_bytes.filter(|least_bytes| self.segment.bytes > *least_bytes) else {
            return self.is_full();
        };
        self.segment.bytes = least_bytes;
        true
    }

    /// Gives up the reserved space beyond the end of a shortened segment.
    fn release_end(&mut self) -> Result<(), WalError> {
        let used = self.segment.used_bytes();
        let ActiveSegment { path, file, layout, bytes, reserved_end, .. } = &mut self.segment;
        if *reserved_end <= *bytes {
            return Ok(());
        }
        let end = layout.round_up(used + self.space.log(|log| log.release_current(bytes.saturating_sub(used))));
        if end < *reserved_end {
            file.set_len(end).map_err(io_error(path, "cutting off the reserved space"))?;
            *reserved_end = end;
        }
        Ok(())
    }

    /// Continues in a purged segment, or else in the prepared one. Stays in the current one if the disk is full, or
    /// if admitted entries fit only there.
    fn start_next_segment(&mut self) -> Result<(), WalError> {
        if !self.space.log(|log| log.try_leave_current()) {
            return Ok(());
        }
        let Some((older, stamp)) = self.find_reusable() else {
            return self.allocator.take(true)?.map_or(Ok(()), |prepared| self.cut(prepared, None));
        };
        let name = self.segments[older];
        self.remove_segments(older);
        // Readers must not look for entries in a file that another segment has taken.
        self.extents.lock().remove_segments(name);
        self.segments.pop_front();
        let reused = reuse_stamped(self.disk.as_ref(), &self.dir, name, self.options.segment_bytes)?;
        self.cut(reused, Some(stamp))
    }

    fn may_reuse(&self) -> bool {
        self.options.purged_segments_kept != usize::MAX && (self.may_stamp)()
    }

    /// Finds the oldest purged segment that the next one can reuse. Returns the number of older segments, and its stamp.
    fn find_reusable(&self) -> Option<(usize, Stamp)> {
        // A disk that is short needs the space back.
        if !self.may_reuse() || self.space.fullness() >= Fullness::Short {
            return None;
        }
        let stamp_of = |name: &SegmentName| reusable_stamp(&*self.disk, &self.dir, *name, self.options.segment_bytes);
        let purged = self.segments.iter().take(self.removable_segments(0));
        purged.enumerate().find_map(|(older, name)| Some((older, stamp_of(name)?)))
    }

    /// Closes the current segment and continues in the prepared one. `former` is the stamp of a reused file.
    fn cut(&mut self, prepared: PreparedSegment, former: Option<Stamp>) -> Result<(), WalError> {
        let ActiveSegment { name, path, file, .. } = &self.segment;
        tracing::debug!(after = %name, zeros_end = prepared.zeros_end, is_reused = former.is_some(), "starting a new WAL segment");
        // This also leaves only one stamp in the file.
        file.set_len(self.segment.used_bytes()).map_err(io_error(path, "cutting the segment to its length"))?;
        file.sync_all().map_err(io_error(path, "syncing"))?;
        let last_index = self.header.bounds.last;
        let name = SegmentName { sequence: name.sequence + 1, first_index: last_index.saturating_add(1) };
        // Only a segment of the full size is ever reused.
        let is_stamped = former.is_some() || (prepared.bytes >= self.options.segment_bytes && self.may_reuse());
        let layout =
            if is_stamped { Layout::stamped(name.sequence, self.encoder.crc(), former) } else { Layout::Plain };
        let temporary: (&Path, &dyn File) = (&prepared.path, prepared.file.as_ref());
        let offset =
            activate(self.disk.as_ref(), &self.dir, temporary, (name, layout), &mut self.encoder, &self.header)?;
        let PreparedSegment { file, bytes, zeros_end, .. } = prepared;
        let (path, zeros) = (name.path(&self.dir), ZerosAhead::new(zeros_end));
        self.segment =
            ActiveSegment { name, path, file, layout, bytes, header_end: offset, offset, reserved_end: bytes, zeros };
        self.space.log(|log| log.free_bytes = self.segment.free_bytes());
        self.segments.push_back(name);
        Ok(())
    }

    /// Returns the number of segments that may be removed: those whose entries are all purged, except the newest
    /// `kept`.
    fn removable_segments(&self, kept: usize) -> usize {
        let purged_index = self.header.bounds.purged_index();
        let last_purged = self.segments.iter().skip(1).rposition(|next| next.last_before() <= purged_index);
        last_purged.map_or(0, |at| at + 1).saturating_sub(kept)
    }

    /// Returns the number of purged segments that stay.
    fn kept_segments(&self) -> usize {
        if self.space.fullness() >= Fullness::Short { 0 } else { self.options.purged_segments_kept }
    }

    /// Removes the segments whose entries are all purged, except the newest ones that stay.
    pub(super) fn remove_purged(&mut self) {
        self.remove_segments(self.removable_segments(self.kept_segments()));
    }

    /// Removes the oldest segments.
    fn remove_segments(&mut self, count: usize) {
        if let Some(last) = count.checked_sub(1).and_then(|last| self.segments.get(last)) {
            // Readers must not look for entries in a file that no longer exists.
            self.extents.lock().remove_segments(*last);
            self.allocator.remove(self.segments.drain(..count));
        }
    }

    /// Frees space on a full disk: removes every segment whose entries are all purged, and shrinks the prepared
    /// segment.
    pub(super) fn free_space(&mut self) {
        let removable = self.removable_segments(0);
        if removable > 0 {
            tracing::info!(
                segments = removable,
                "disk space is short: removing log segments that are no longer needed"
            );
            self.remove_segments(removable);
        }
        self.allocator.shrink();
    }
}
