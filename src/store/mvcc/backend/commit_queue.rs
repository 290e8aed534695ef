//! Queue of applied log entries that are not in the backend file yet.
//!
//! The queue merges neighbouring entries into small groups. A commit takes whole groups up to a limit in bytes, so its
//! memory is bounded even after many applied entries. The queue only counts changes of keys; the changes themselves are
//! in [`RecentChanges`](crate::store::mvcc::read::recent_changes::RecentChanges).

use std::{
    collections::{HashMap, VecDeque, hash_map::Entry},
    time::Instant,
};

use bytes::Bytes;

use crate::store::{mvcc::MvccError, space::Effect};

/// Overhead in bytes counted for a bucket write, in addition to its key and value.
const BUCKET_WRITE_OVERHEAD_BYTES: u64 = 64;

/// A position in the replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct LogPosition {
    /// Raft term of the entry.
    pub(crate) term: u64,
    /// Raft index of the entry.
    pub(crate) index: u64,
}

impl LogPosition {
    /// Position of a file that was restored or imported, before its new log has an entry. No real entry has this
    /// position, because the entry at index 1 always has term 0.
    pub(crate) const RESTORED: LogPosition = LogPosition { term: 1, index: 1 };
}

/// A write to a bucket other than `key`, committed together with its log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BucketWrite {
    /// Name of the bucket, one of [`buckets`](crate::store::mvcc::buckets).
    pub(crate) bucket: &'static [u8],
    /// Key inside the bucket.
    pub(crate) key: Bytes,
    /// New value, or `None` to delete the key.
    pub(crate) value: Option<Bytes>,
}

/// A callback for the result of a request, called once. It runs on a thread of the store, or on the caller's thread if
/// the request is refused immediately.
pub(crate) type Callback = Box<dyn FnOnce(Result<LogPosition, MvccError>) + Send>;

/// One or more requests to compact, which share one compaction.
pub(in crate::store::mvcc) struct CompactionRequest {
    /// The compact revision. History below it is removed.
    pub(in crate::store::mvcc) revision: i64,
    /// Number of requests, with or without a callback.
    pub(in crate::store::mvcc) count: usize,
    pub(in crate::store::mvcc) callbacks: Vec<Callback>,
}

impl CompactionRequest {
    pub(in crate::store::mvcc) fn new(revision: i64, done: Option<Callback>) -> CompactionRequest {
        CompactionRequest { revision, count: 1, callbacks: done.into_iter().collect() }
    }

    /// Merges `other` into `request`.
    pub(in crate::store::mvcc) fn merge(request: &mut Option<CompactionRequest>, other: CompactionRequest) {
        match request {
            Some(request) => {
                request.revision = request.revision.max(other.revision);
                request.count += other.count;
                request.callbacks.extend(other.callbacks);
            }
            None => *request = Some(other),
        }
    }
}

/// Writes of one or more log entries.
#[derive(Default)]
pub(in crate::store::mvcc) struct PendingWrites {
    /// Values to write, or `None` for keys to delete, by bucket and key.
    pub(in crate::store::mvcc) buckets: HashMap<(&'static [u8], Bytes), Option<Bytes>>,
    pub(in crate::store::mvcc) compaction: Option<CompactionRequest>,
    ops: usize,
    bytes: u64,
    effect: Effect,
}

impl PendingWrites {
    pub(in crate::store::mvcc) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Counts changes of keys.
    pub(in crate::store::mvcc) fn count_changes(&mut self, ops: usize, bytes: u64, effect: Effect) {
        self.ops += ops;
        self.bytes += bytes;
        self.effect = self.effect + effect;
    }

    /// Adds a write, which replaces an earlier one to the same key.
    pub(in crate::store::mvcc) fn write(&mut self, BucketWrite { bucket, key, value }: BucketWrite) {
        self.ops += 1;
        let bytes = cost_bytes(&key, value.as_ref());
        self.bytes += bytes;
        self.effect = self.effect + Effect::ROW.or(Effect::of_put(bytes));
        match self.buckets.entry((bucket, key)) {
            Entry::Vacant(entry) => _ = entry.insert(value),
            Entry::Occupied(mut entry) => {
                let replaced = entry.insert(value);
                self.bytes -= cost_bytes(&entry.key().1, replaced.as_ref());
            }
        }
    }

    /// Returns the size that these writes would have after merging `later` into them.
    fn merged_bytes(&self, later: &PendingWrites) -> u64 {
        let replaced =
            later.buckets.keys().filter_map(|name| Some(cost_bytes(&name.1, self.buckets.get(name)?.as_ref())));
        self.bytes + later.bytes - replaced.sum::<u64>()
    }
}

fn cost_bytes(key: &Bytes, value: Option<&Bytes>) -> u64 {
    (key.len() + value.map_or(0, Bytes::len)) as u64 + BUCKET_WRITE_OVERHEAD_BYTES
}

/// Neighbouring log entries that are written in the same commit.
pub(in crate::store::mvcc) struct EntryGroup {
    pub(in crate::store::mvcc) writes: PendingWrites,
    /// Position of the last entry.
    pub(in crate::store::mvcc) position: LogPosition,
    /// Revision of the store after the last entry.
    pub(in crate::store::mvcc) revision: i64,
    /// Time when the first entry was added.
    since: Instant,
}

/// A queue of entry groups, oldest first.
#[derive(Default)]
pub(in crate::store::mvcc) struct CommitQueue {
    groups: VecDeque<EntryGroup>,
    /// Size of the groups that a commit is writing, in bytes.
    committing_bytes: u64,
    committing_effect: Effect,
}

impl CommitQueue {
    /// Approximate number of groups in a commit of full size. Small groups allow small commits, which may still fit on
    /// a nearly full disk.
    const GROUPS_PER_COMMIT: u64 = 16;

    /// Returns the time when the oldest entry was added.
    pub(in crate::store::mvcc) fn since(&self) -> Option<Instant> {
        self.groups.front().map(|group| group.since)
    }

    /// Returns the size of all entries that are not in the file yet, in bytes.
    pub(in crate::store::mvcc) fn unwritten_bytes(&self) -> u64 {
        self.committing_bytes + self.waiting_bytes()
    }

    /// Returns the space that these entries will take in the file.
    pub(in crate::store::mvcc) fn unwritten_effect(&self) -> Effect {
        self.groups.iter().fold(self.committing_effect, |sum, group| sum + group.writes.effect)
    }

    fn waiting_bytes(&self) -> u64 {
        self.groups.iter().map(|group| group.writes.bytes).sum()
    }

    /// Returns true if a commit should start before the commit interval is over.
    pub(in crate::store::mvcc) fn is_urgent(&self, ops_max: usize, bytes_max: u64) -> bool {
        let ops: usize = self.groups.iter().map(|group| group.writes.ops).sum();
        let has_compaction = self.groups.iter().any(|group| group.writes.compaction.is_some());
        !self.groups.is_empty() && (ops >= ops_max || has_compaction || self.waiting_bytes() >= bytes_max)
    }

    /// Adds an entry.
    pub(in crate::store::mvcc) fn push(
        &mut self,
        entry: PendingWrites,
        position: LogPosition,
        revision: i64,
        commit_bytes_max: u64,
    ) {
        if let Some(last) = self.groups.back_mut() {
            let bytes = last.writes.merged_bytes(&entry);
            if bytes <= last.writes.bytes.max(commit_bytes_max / Self::GROUPS_PER_COMMIT) {
                last.writes.ops += entry.ops;
                last.writes.bytes = bytes;
                last.writes.effect = last.writes.effect + entry.effect;
                last.writes.buckets.extend(entry.buckets);
                if let Some(request) = entry.compaction {
                    CompactionRequest::merge(&mut last.writes.compaction, request);
                }
                (last.position, last.revision) = (position, revision);
                return;
            }
        }
        self.groups.push_back(EntryGroup { writes: entry, position, revision, since: Instant::now() });
    }

    /// Takes the oldest groups for a commit: at least one, and more while their total stays within `bytes_max`.
    pub(in crate::store::mvcc) fn take(&mut self, bytes_max: u64) -> Vec<EntryGroup> {
        let mut bytes = 0;
        let fits = |group: &&EntryGroup| {
            bytes += group.writes.bytes;
            bytes <= bytes_max
        };
        let count = self.groups.iter().take_while(fits).count().max(1).min(self.groups.len());
        self.take_first(count)
    }

    /// Takes all groups up to the last one with a compaction, or none if there is no compaction.
    pub(in crate::store::mvcc) fn take_compacted(&mut self) -> Vec<EntryGroup> {
        let last = self.groups.iter().rposition(|group| group.writes.compaction.is_some());
        self.take_first(last.map_or(0, |last| last + 1))
    }

    fn take_first(&mut self, count: usize) -> Vec<EntryGroup> {
        let taken: Vec<_> = self.groups.drain(..count).collect();
        self.committing_bytes = taken.iter().map(|group| group.writes.bytes).sum();
        self.committing_effect = taken.iter().fold(Effect::default(), |sum, group| sum + group.writes.effect);
        taken
    }

    /// Puts groups back at the front of the queue after a failed commit.
    pub(in crate::store::mvcc) fn put_back(&mut self, groups: Vec<EntryGroup>) {
        self.committed();
        groups.into_iter().rev().for_each(|group| self.groups.push_front(group));
    }

    /// Marks the groups taken last as written to the file.
    pub(in crate::store::mvcc) fn committed(&mut self) {
        (self.committing_bytes, self.committing_effect) = Default::default();
    }

    /// Removes all groups with an entry after `index`. Returns their compactions.
    pub(in crate::store::mvcc) fn discard_after(&mut self, index: u64) -> impl Iterator<Item = CompactionRequest> {
        let kept = self.groups.partition_point(|group| group.position.index <= index);
        self.groups.split_off(kept).into_iter().filter_map(|group| group.writes.compaction)
    }

    /// Removes the compactions from all groups and returns them.
    pub(in crate::store::mvcc) fn take_compactions(&mut self) -> impl Iterator<Item = CompactionRequest> {
        self.groups.iter_mut().filter_map(|group| group.writes.compaction.take())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT_BYTES_MAX: u64 = 16_000;

    fn changes(bytes: u64) -> PendingWrites {
        let mut writes = PendingWrites::default();
        writes.count_changes(1, bytes, Effect::of_put(bytes));
        writes
    }

    fn role(bytes: usize) -> PendingWrites {
        let mut writes = PendingWrites::default();
        let value = Some(Bytes::from(vec![0; bytes]));
        writes.write(BucketWrite { bucket: b"authRoles", key: Bytes::from_static(b"role"), value });
        writes
    }

    fn queue(entries: Vec<PendingWrites>) -> CommitQueue {
        let mut queue = CommitQueue::default();
        for (entry, index) in entries.into_iter().zip(1..) {
            queue.push(entry, LogPosition { term: 1, index }, 0, COMMIT_BYTES_MAX);
        }
        queue
    }

    /// Writes the whole queue. Returns the index of the last log entry of each commit.
    fn commits(mut queue: CommitQueue) -> Vec<u64> {
        let mut positions = Vec::new();
        while let Some(last) = queue.take(COMMIT_BYTES_MAX).last() {
            positions.push(last.position.index);
            queue.committed();
        }
        assert_eq!(queue.unwritten_bytes(), 0);
        positions
    }

    #[test]
    fn takes_whole_entries_up_to_the_limit() {
        assert_eq!(commits(queue((0..40).map(|_| changes(1_000)).collect())), [16, 32, 40]);
        assert_eq!(commits(queue((0..40).map(|_| changes(100)).collect())), [40]);
    }

    #[test]
    fn commits_an_entry_above_the_limit_alone() {
        assert_eq!(commits(queue(vec![changes(2_000), changes(50_000), changes(2_000), changes(2_000)])), [1, 2, 4]);
    }

    #[test]
    fn keeps_one_copy_of_a_value_that_many_entries_write() {
        let mut queue = queue((0..400).map(|_| role(30_000)).collect());
        assert_eq!(queue.unwritten_bytes(), 30_000 + 4 + BUCKET_WRITE_OVERHEAD_BYTES);
        queue.push(role(10), LogPosition { term: 1, index: 401 }, 0, COMMIT_BYTES_MAX);
        assert_eq!(queue.unwritten_bytes(), 10 + 4 + BUCKET_WRITE_OVERHEAD_BYTES);
        assert_eq!(commits(queue), [401]);
    }

    #[test]
    fn keeps_the_order_of_entries_that_are_put_back() {
        let mut queue = queue((0..40).map(|_| changes(1_000)).collect());
        let bytes = queue.unwritten_bytes();
        let taken = queue.take(COMMIT_BYTES_MAX);
        assert_eq!(queue.unwritten_bytes(), bytes);
        queue.put_back(taken);
        assert_eq!(queue.unwritten_bytes(), bytes);
        assert_eq!(commits(queue), [16, 32, 40]);
    }
}
