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
    allocator::{PreparedSegment, SegmentAllocator},
    codec::Encoder,
    error::{WalError, io_error},
    extents::{Extents, RecordPosition},
    queue::{AppendQueue, AppendRequest, WriteTimes},
    segment::{SegmentHeader, SegmentName, activate, reserve},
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

/// Maximum number of written bytes that are not synced. A failed sync leaves no earlier bytes in doubt.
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
    /// Number of segments to keep after all their entries were purged (etcd's `--max-wals`).
    pub(crate) purged_segments_kept: usize,
}

impl Default for Options {
    fn default() -> Self {
        Options { segment_bytes: 64_000_000, queue_bytes_max: 64 << 20, purged_segments_kept: 5 }
    }
}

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
}

/// The segment being written.
#[derive(Debug)]
pub(super) struct ActiveSegment {
    pub(super) name: SegmentName,
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    /// Size of the segment, in bytes. When it is reached, the log starts the next segment.
    pub(super) bytes: u64,
    /// End of the initial records; 0 if an earlier process created the segment.
    pub(super) header_end: u64,
    /// Offset of the next record.
    pub(super) offset: u64,
    /// End of the reserved space.
    pub(super) reserved_end: u64,
    pub(super) zeros: ZerosAhead,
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
        let end = self.segment.offset.saturating_add(request.written_bytes_max());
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
        let mut extents = self.extents.lock();
        for record in requests.iter().flat_map(|request| &request.records) {
            self.header.update(record).map_err(WalError::Stopped)?;
            let (begin, crc) = (self.segment.offset + self.buffer.len() as u64, self.encoder.crc());
            self.encoder.record(&mut self.buffer, record);
            let end = self.segment.offset + self.buffer.len() as u64;
            extents.add(record, RecordPosition { segment: self.segment.name, begin, end, crc });
        }
        drop(extents);
        let buffer = &self.buffer;
        if buffer.is_empty() {
            let now = self.metrics.time.now();
            return Ok(WriteTimes { started: now, written: now, synced: now });
        }
        let ActiveSegment { path, file, offset, reserved_end, header_end, zeros, .. } = &mut self.segment;
        debug_assert!(*header_end <= *offset, "records follow the header of their segment");
        debug_assert!(*offset + buffer.len() as u64 <= *reserved_end, "the log writes only to reserved space");
        let write = self.metrics.stages.of(Stage::WalWrite).begin();
        let started = write.began();
        for (part, at) in buffer.chunks(UNSYNCED_BYTES_MAX).zip((*offset..).step_by(UNSYNCED_BYTES_MAX)) {
            if at > *offset {
                file.sync_data().map_err(io_error(path, "syncing"))?;
            }
            file.write_all_at(part, at).map_err(io_error(path, "writing"))?;
        }
        let ahead = zeros.after_write(*offset..*offset + buffer.len() as u64, *reserved_end);
        match disk::write_zeros(file.as_ref(), ahead.start, ahead.end) {
            // The zeros only save time.
            Err(error) if disk::is_full(&error) => {}
            outcome => outcome.map_err(io_error(path, "writing"))?,
        }
        let written = write.end();
        let sync = self.metrics.stages.of(Stage::Fsync).begin_at(written);
        file.sync_data().map_err(io_error(path, "syncing"))?;
        let synced = sync.end();
        self.extents.lock().mark_durable();
        *offset += buffer.len() as u64;
        self.allocator.count_write(buffer.len() as u64);
        self.space.log(|log| log.free_bytes = reserved_end.saturating_sub(*offset));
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
            let ActiveSegment { path, file, offset, reserved_end, header_end, .. } = &mut self.segment;
            let end = offset.saturating_add(bytes);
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
                self.cut(prepared)?;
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
        self.segment.offset >= self.segment.bytes
    }

    fn needs_maintenance(&self) -> bool {
        self.is_full()
            || self.removable_segments(self.kept_segments()) > 0
            || self.allocator.needs_zeros(self.segment.offset)
    }

    /// Starts a new segment if the current one is full, and removes purged segments. If this fails, all later requests
    /// fail.
    fn maintain(&mut self) {
        if let Err(error) = self.release_end() {
            return self.queue.fail(error);
        }
        if !self.is_full() {
            self.allocator.request_zeros(self.segment.offset);
        } else if let Err(error) = self.start_next_segment() {
            return self.queue.fail(error);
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
        let ActiveSegment { path, file, bytes, offset, reserved_end, .. } = &mut self.segment;
        if *reserved_end <= *bytes {
            return Ok(());
        }
        let end = *offset + self.space.log(|log| log.release_current(bytes.saturating_sub(*offset)));
        if end < *reserved_end {
            file.set_len(end).map_err(io_error(path, "cutting off the reserved space"))?;
            *reserved_end = end;
        }
        Ok(())
    }

    /// Continues in the prepared segment. If the disk is full, continues in the current one.
    fn start_next_segment(&mut self) -> Result<(), WalError> {
        self.allocator.take(true)?.map_or(Ok(()), |prepared| self.cut(prepared))
    }

    /// Closes the current segment and continues in the prepared one.
    fn cut(&mut self, prepared: PreparedSegment) -> Result<(), WalError> {
        let ActiveSegment { name, path, file, offset, .. } = &self.segment;
        tracing::debug!(after = %name, zeros_end = prepared.zeros_end, "starting a new WAL segment");
        file.set_len(*offset).map_err(io_error(path, "cutting the segment to its length"))?;
        file.sync_all().map_err(io_error(path, "syncing"))?;
        let last_index = self.header.bounds.last;
        let name = SegmentName { sequence: name.sequence + 1, first_index: last_index.saturating_add(1) };
        let temporary: (&Path, &dyn File) = (&prepared.path, prepared.file.as_ref());
        let offset = activate(self.disk.as_ref(), &self.dir, temporary, name, &mut self.encoder, &self.header)?;
        let PreparedSegment { file, bytes, zeros_end, .. } = prepared;
        let (path, zeros) = (name.path(&self.dir), ZerosAhead::new(zeros_end));
        self.segment =
            ActiveSegment { name, path, file, bytes, header_end: offset, offset, reserved_end: bytes, zeros };
        self.space.log(|log| log.free_bytes = bytes.saturating_sub(offset));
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
