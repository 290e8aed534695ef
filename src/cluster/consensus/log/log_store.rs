//! Log storage of the Raft library on top of the write-ahead log.
//!
//! An entry is readable as soon as `append` returns, and durable when its callback runs. The write-ahead log has a
//! single queue, which keeps all records in order.
//!
//! The newest entries are also in memory. If this is the only member, all older entries are purged. If there are
//! other members, older entries stay on the disk for a while, so that a follower that was away can catch up.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::{Notify, oneshot};

use super::{
    durable_log::DurableLog,
    entry_cache::{EntryCache, first_entries, purged_position},
    options::ReplicationOptions,
};
use crate::{
    base::{memory::Shares, metrics::Metrics, sync::Mutex},
    cluster::consensus::{
        error::ConsensusError,
        member_status::MemberStatus,
        state_machine::disk_thread::DiskThread,
        types::{
            Entry, LogId, Payload, TypeConfig, Vote, decode_entry, decode_hard_state, encode_entry, encode_hard_state,
            position_of,
        },
    },
    store::{
        mvcc::LogPosition,
        space::SpaceAccount,
        wal::{EntryReader, LogRecord, OnDurable, Recovered, Wal, WalError, WriteTimes},
    },
};

/// Maximum size of the entries that one read for a follower returns, in bytes. The first entry is always returned.
const ENTRIES_READ_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size that the entries of one read from the disk have without compression, in bytes.
const PLAIN_READ_BYTES_MAX: usize = 4 * ENTRIES_READ_BYTES_MAX;
/// Maximum size of the entries that the Raft thread itself writes to the log, in bytes.
///
/// The Raft thread writes entries itself only if this member is the only voter and all earlier entries are applied,
/// because the thread then has no other work. The log's thread writes larger entries. Meanwhile, the Raft thread
/// batches new requests and applies earlier entries.
const APPEND_INLINE_BYTES_MAX: usize = 64 * 1024;

/// Log storage. Cheap to clone. All clones share one log.
#[derive(Clone, Debug)]
pub(in crate::cluster::consensus) struct LogStore {
    pub(super) shared: Arc<Shared>,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) cache: Mutex<EntryCache>,
    /// The write-ahead log; `None` once it is closed.
    pub(super) wal: Mutex<Option<Wal>>,
    pub(super) durable: Arc<DurableLog>,
    pub(super) entries: EntryReader,
    pub(super) replication: ReplicationOptions,
    /// Size of the appended entries that are not durable yet, in bytes.
    unsynced_bytes: Arc<AtomicU64>,
    pub(super) space: Arc<SpaceAccount>,
    pub(super) purge_requested: Notify,
    /// The last entry that the start has left out. It counts as purged, but its segment stays until the log records that.
    pub(super) skipped: Mutex<Option<LogPosition>>,
    /// In simulations, all writes go to this queue instead of the write-ahead log.
    #[cfg(test)]
    pub(super) intercepted: std::sync::OnceLock<tokio::sync::mpsc::UnboundedSender<(Vec<LogRecord>, OnDurable)>>,
    pub(super) status: Arc<MemberStatus>,
    metrics: Metrics,
}

impl LogStore {
    /// Creates the storage from a recovered log. The backend file holds all entries up to the position `applied`. All
    /// later entries must be in the log.
    ///
    /// # Errors
    /// Fails with [`ConsensusError::Apart`] if entries are missing between the backend file and the log.
    pub(in crate::cluster::consensus) fn new(
        wal: Wal,
        recovered: Recovered,
        applied: LogPosition,
        durable: DurableLog,
        replication: ReplicationOptions,
        status: Arc<MemberStatus>,
        metrics: Metrics,
    ) -> Result<LogStore, ConsensusError> {
        let damaged = |error: io::Error| ConsensusError::Raft(error.to_string());
        let mut cache = EntryCache::default();
        for entry in recovered.entries {
            cache.push(decode_entry(entry).map_err(damaged)?);
        }
        if let Some(encoded) = &recovered.hard_state {
            let (vote, snapshot) = decode_hard_state(encoded).map_err(damaged)?;
            (cache.vote, cache.snapshot) = (Some(vote), snapshot);
        }
        // A crash can occur after a snapshot has replaced the backend file, and before the log is purged.
        let is_interrupted =
            cache.snapshot == Some(applied) && recovered.purged.is_none_or(|(index, _)| index < applied.index);
        if is_interrupted {
            cache.remove(..cache.offset(applied.index));
        }
        let purged = if is_interrupted { Some((applied.index, applied.term)) } else { recovered.purged };
        cache.purged = purged_position(&mut cache, purged, applied).map_err(ConsensusError::Apart)?;
        let is_new = cache.entries.is_empty() && recovered.purged.is_none() && applied == LogPosition::RESTORED;
        if applied == LogPosition::RESTORED {
            // Later terms must be higher than the term in the backend file.
            cache.vote.get_or_insert(Vote::new(applied.term, status.member_id));
        }
        if let Some(vote) = &cache.vote {
            // A restart ends the leadership.
            status.voted(&Vote { committed: false, ..*vote });
        }
        for entry in &cache.entries {
            if let Payload::Membership(membership) = &entry.payload {
                status.membership_appended(position_of(&entry.log_id).index, membership);
            }
        }
        durable.synced(cache.last_log_id().map_or(0, |last| position_of(&last).index), durable.truncations());
        let recorded_index = purged.map_or(0, |(index, _)| index);
        let skipped = cache.purged.as_ref().map(position_of).filter(|skipped| skipped.index > recorded_index);
        let shared = Shared {
            cache: Mutex::new(cache),
            durable: Arc::new(durable),
            entries: wal.entry_reader(),
            replication,
            unsynced_bytes: Arc::default(),
            space: wal.space(),
            wal: Mutex::new(Some(wal)),
            purge_requested: Notify::new(),
            skipped: Mutex::new(skipped),
            #[cfg(test)]
            intercepted: Default::default(),
            status,
            metrics,
        };
        let log = LogStore { shared: Arc::new(shared) };
        log.update_last_index(&log.shared.cache.lock());
        if is_new || is_interrupted {
            // The log begins after the data in the backend file.
            let purge = LogRecord::Purge { index: applied.index, term: applied.term };
            log.write(Wal::append, vec![purge], drop).map_err(damaged)?;
        }
        Ok(log)
    }

    /// Returns true if the entry is applied, or in the log.
    pub(in crate::cluster::consensus) fn has_taken(&self, log_id: &LogId) -> bool {
        let is_logged = || self.cache().slice(log_id.index, log_id.index + 1).any(|entry| entry.log_id == *log_id);
        position_of(log_id).index <= self.shared.status.applied() || is_logged()
    }

    /// Returns the division of the member's memory.
    pub(super) fn shares(&self) -> Shares {
        self.shared.replication.memory.shares()
    }

    pub(in crate::cluster::consensus) fn status(&self) -> Arc<MemberStatus> {
        Arc::clone(&self.shared.status)
    }

    pub(in crate::cluster::consensus) fn snapshot_thread(&self) -> &DiskThread {
        &self.shared.replication.snapshot_thread
    }

    pub(in crate::cluster::consensus) fn disk_thread(&self) -> &DiskThread {
        &self.shared.replication.disk_thread
    }

    /// Returns a reader of the entries on the disk, and the index of the last purged entry.
    pub(in crate::cluster::consensus) fn stored(&self) -> (EntryReader, u64) {
        let purged = self.shared.cache.lock().purged;
        (self.shared.entries.clone(), purged.map_or(0, |purged| position_of(&purged).index))
    }

    /// Returns the position of the last entry.
    pub(in crate::cluster::consensus) fn last_position(&self) -> LogPosition {
        self.shared.cache.lock().last_log_id().as_ref().map(position_of).unwrap_or_default()
    }

    /// Locks the entries in memory.
    pub(in crate::cluster::consensus) fn cache(&self) -> crate::base::sync::MutexGuard<'_, EntryCache> {
        self.shared.cache.lock()
    }

    /// Returns the index of the last durable entry.
    pub(in crate::cluster::consensus) fn durable_index(&self) -> u64 {
        self.shared.durable.index()
    }

    /// Returns the size of the appended entries that are not durable yet, in bytes.
    pub(in crate::cluster::consensus) fn unsynced_bytes(&self) -> u64 {
        self.shared.unsynced_bytes.load(Ordering::Relaxed)
    }

    /// Returns true if too many entries wait for the disk or for apply.
    pub(in crate::cluster::consensus) fn has_backlog(&self) -> bool {
        let Shared { cache, status, .. } = &*self.shared;
        let is_applying = status.committed() > status.applied();
        let bytes_max = self.shares().backlog();
        self.unsynced_bytes() > bytes_max as u64 || (is_applying && cache.lock().bytes > bytes_max)
    }

    /// Durably records that a snapshot will replace the backend file. The next start then accepts a file at this
    /// position, although it is ahead of the log.
    pub(in crate::cluster::consensus) async fn announce_snapshot(&self, position: LogPosition) -> io::Result<()> {
        self.save_hard_state(|cache| cache.snapshot = Some(position)).await
    }

    /// Changes the vote or the position of the snapshot, and waits until both are durable.
    async fn save_hard_state(&self, change: impl FnOnce(&mut EntryCache)) -> io::Result<()> {
        let record = {
            let mut cache = self.shared.cache.lock();
            change(&mut cache);
            let vote =
                cache.vote.ok_or_else(|| io::Error::other("cannot install the snapshot: no vote is stored yet"))?;
            LogRecord::HardState(encode_hard_state(&vote, cache.snapshot))
        };
        let (sender, durable) = oneshot::channel();
        // Sending fails only if the library has stopped.
        self.write(Wal::append, vec![record], move |result| drop(sender.send(result.map(drop))))?;
        durable.await.map_err(io::Error::other)?.map_err(io::Error::other)
    }

    /// Reads entries that are no longer in memory. `range` contains library indexes. Returns at least the first entry.
    async fn read_disk(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        // The log counts entries from 1.
        let (reader, indexes) = (self.shared.entries.clone(), range.start + 1..range.end + 1);
        let status = self.status();
        let read = move || {
            let entries = reader.read(indexes, bytes_max);
            if let Err(damage @ WalError::Damaged { .. }) = &entries {
                status.condemn(damage.to_string());
            }
            entries.map_err(io::Error::other)?.into_iter().map(decode_entry).collect()
        };
        let entries: Vec<Entry> = self.disk_thread().run(read).await?;
        if entries.is_empty() {
            let message = format!("log entry {} is no longer on the disk", range.start + 1);
            return Err(io::Error::new(io::ErrorKind::NotFound, message));
        }
        Ok(entries)
    }

    /// Writes all queued records and closes the log. Every later write fails.
    pub(in crate::cluster::consensus) fn close(&self) -> Result<(), WalError> {
        // The lock must not be held here, because closing waits for the disk.
        let wal = self.shared.wal.lock().take();
        wal.map_or(Ok(()), Wal::close)
    }

    /// Writes records with `append`, which is [`Wal::append`] or [`Wal::append_inline`]. Reports a failure, and then
    /// calls `on_durable`.
    pub(super) fn write(
        &self,
        append: fn(&Wal, Vec<LogRecord>, OnDurable),
        records: Vec<LogRecord>,
        on_durable: impl FnOnce(Result<WriteTimes, WalError>) + Send + 'static,
    ) -> io::Result<()> {
        let status = Arc::clone(&self.shared.status);
        let report = move |result: Result<WriteTimes, WalError>| {
            if let Err(error) = &result {
                status.fail(error.to_string());
            }
            on_durable(result);
        };
        #[cfg(test)]
        if let Some(queue) = self.shared.intercepted.get() {
            return queue.send((records, Box::new(report))).map_err(|_| io::Error::other("the member has crashed"));
        }
        let wal = self.shared.wal.lock();
        append(wal.as_ref().ok_or_else(|| io::Error::other("the log is closed"))?, records, Box::new(report));
        Ok(())
    }

    /// Records the commit time of the entries after `before`, up to and including `through`. Both are indexes of the
    /// log.
    fn record_commit(&self, before: u64, through: u64) {
        let Shared { cache, status, metrics, .. } = &*self.shared;
        let now = metrics.time.now();
        for entry in cache.lock().slice(before, through) {
            if let Payload::Normal(batch) = &entry.payload {
                let _ = batch.times().committed.set(now);
            }
        }
        let lag = through.saturating_sub(status.applied());
        metrics.proposals_committed.set(through as i64);
        metrics.apply_lag_entries.set(lag as i64);
    }

    fn update_last_index(&self, cache: &EntryCache) {
        self.shared.status.set_last_log(cache.last_log_id().map_or(0, |last| position_of(&last).index));
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(end) => end.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (mut start, end) = bounds(&range);
        let mut entries = Vec::new();
        loop {
            let on_disk = {
                let cache = self.shared.cache.lock();
                let Some(on_disk) = cache.on_disk(start, end) else {
                    entries.extend(cache.slice(start, end).cloned());
                    return Ok(entries);
                };
                on_disk
            };
            let read = self.read_disk(on_disk.clone(), usize::MAX).await?;
            start = on_disk.start + read.len() as u64;
            entries.extend(read);
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.cache.lock().vote)
    }

    // A former leader purges its log while its replication tasks may still read. An error would stop the member, and
    // only the later entries would leave a gap in the log of the follower, so the result is empty. The trait forbids
    // that, but its only caller then sends a heartbeat, pauses, and reads the same range again.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let on_disk = {
            let cache = self.shared.cache.lock();
            if cache.is_purged(start) {
                return Ok(Vec::new());
            }
            let Some(on_disk) = cache.on_disk(start, end) else {
                return Ok(first_entries(cache.slice(start, end), ENTRIES_READ_BYTES_MAX));
            };
            on_disk
        };
        match self.read_disk(on_disk, ENTRIES_READ_BYTES_MAX).await {
            Err(_) if self.shared.cache.lock().is_purged(start) => Ok(Vec::new()),
            Err(error) => self.shared.status.outlast_failed_read(error).await.map(|()| Vec::new()),
            Ok(entries) => Ok(first_entries(entries.iter(), PLAIN_READ_BYTES_MAX)),
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let cache = self.shared.cache.lock();
        Ok(LogState { last_purged_log_id: cache.purged, last_log_id: cache.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Update the status before the vote takes effect. Otherwise, a former leader could still serve local reads.
        let status = &self.shared.status;
        status.voted(vote);
        status.election_timer().begin_vote(!vote.committed && vote.leader_id.voted_for == status.member_id);
        self.save_hard_state(|cache| cache.vote = Some(*vote)).await?;
        status.election_timer().end_vote();
        Ok(())
    }

    // The position is kept only in memory. After a restart, reads wait until the entries in the log are committed again
    // and applied.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let before = self.shared.status.committed();
        let now = committed.map_or(0, |committed| position_of(&committed).index);
        self.shared.status.set_committed(now);
        self.record_commit(before, now);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut records = Vec::new();
        let mut batches = Vec::new();
        let mut first_index = None;
        let mut last_index = 0;
        {
            let mut cache = self.shared.cache.lock();
            for entry in entries {
                last_index = position_of(&entry.log_id).index;
                first_index.get_or_insert(last_index);
                if let Payload::Membership(membership) = &entry.payload {
                    self.shared.status.membership_appended(last_index, membership);
                }
                // A new log may start at any index. This record sets the start.
                if cache.entries.is_empty() && cache.purged.is_none() && entry.log_id.index > 0 {
                    records.push(LogRecord::Purge { index: entry.log_id.index, term: 0 });
                }
                records.push(LogRecord::Entry(encode_entry(&entry)));
                if let Payload::Normal(batch) = &entry.payload {
                    batches.push(batch.clone());
                }
                cache.push(entry);
            }
            self.update_last_index(&cache);
        }
        let bytes: usize = records.iter().map(LogRecord::data_bytes).sum();
        let status = &self.shared.status;
        let is_idle = status.is_ready() && first_index == Some(status.applied() + 1);
        let append = if is_idle && bytes <= APPEND_INLINE_BYTES_MAX { Wal::append_inline } else { Wal::append };
        let durable = Arc::clone(&self.shared.durable);
        let truncations = durable.truncations();
        let (unsynced_bytes, status) = (Arc::clone(&self.shared.unsynced_bytes), Arc::clone(status));
        unsynced_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.write(append, records, move |result| {
            unsynced_bytes.fetch_sub(bytes as u64, Ordering::Relaxed);
            if let Ok(written) = &result {
                durable.synced(last_index, truncations);
                *status.sync_time.lock() = written.synced.saturating_sub(written.started);
                for batch in &batches {
                    batch.set_written(*written);
                }
            }
            callback.io_completed(result.map(drop).map_err(io::Error::other));
        })
    }

    // There is no need to wait for the disk: the record precedes every later append, and acknowledged entries are never
    // truncated.
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        // The library counts entries from 0, the log from 1. So this number is the log's index of the last entry to
        // keep, and the library's index of the first entry to remove.
        let last_index = last.map_or(0, |last| position_of(&last).index);
        if last_index < self.shared.status.applied() {
            let reason = format!("the leader lacks the entries after {last_index}, which this member has applied");
            self.shared.status.diverge(reason.clone());
            return Err(io::Error::other(reason));
        }
        {
            let mut cache = self.shared.cache.lock();
            let offset = cache.offset(last_index);
            cache.remove(offset..);
            self.update_last_index(&cache);
        }
        let durable = Arc::clone(&self.shared.durable);
        let truncations = durable.truncated(last_index);
        // Report the remaining entries as durable here, because the callbacks of earlier appends have no effect after a
        // truncation.
        self.write(Wal::append, vec![LogRecord::Truncate { last_index }], move |result| {
            if result.is_ok() {
                durable.synced(last_index, truncations);
            }
        })
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        {
            let mut cache = self.shared.cache.lock();
            if cache.purged.is_some_and(|purged| purged.index >= upto.index) {
                return Ok(());
            }
            let offset = cache.offset(upto.index + 1);
            cache.remove(..offset);
            cache.purged = Some(upto);
            self.update_last_index(&cache);
        }
        let LogPosition { term, index } = position_of(&upto);
        self.write(Wal::append, vec![LogRecord::Purge { index, term }], drop)
    }
}
