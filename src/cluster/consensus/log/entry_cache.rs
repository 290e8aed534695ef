//! The part of the log that is in memory.

use std::{
    collections::VecDeque,
    ops::{Range, RangeBounds},
};

use crate::{
    base::proto::revgatepb::command::Request,
    cluster::consensus::types::{Entry, LogId, Payload, Vote, log_id_of, memory_bytes, plain_bytes, position_of},
    store::mvcc::LogPosition,
};

/// The newest entries, and the vote.
#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct EntryCache {
    pub(in crate::cluster::consensus) entries: VecDeque<Entry>,
    /// Size of the entries without compression, in bytes.
    pub(in crate::cluster::consensus) bytes: usize,
    pub(in crate::cluster::consensus) memory_bytes: usize,
    pub(in crate::cluster::consensus) purged: Option<LogId>,
    /// Library index of the oldest entry that was removed from memory and left on the disk.
    evicted_from: Option<u64>,
    pub(in crate::cluster::consensus) vote: Option<Vote>,
    /// Position of the last snapshot that this member has begun to install.
    pub(in crate::cluster::consensus) snapshot: Option<LogPosition>,
}

impl EntryCache {
    pub(in crate::cluster::consensus) fn last_log_id(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }

    pub(in crate::cluster::consensus) fn push(&mut self, entry: Entry) {
        self.bytes += plain_bytes(&entry);
        self.memory_bytes += memory_bytes(&entry);
        self.entries.push_back(entry);
    }

    /// Removes the entries at these offsets.
    pub(in crate::cluster::consensus) fn remove(&mut self, offsets: impl RangeBounds<usize>) {
        for entry in self.entries.drain(offsets) {
            self.bytes -= plain_bytes(&entry);
            self.memory_bytes -= memory_bytes(&entry);
        }
    }

    /// Removes the oldest entries from memory, up to the library's index `last`, until half of `bytes_max` is free.
    /// Keeps the newest entry.
    pub(super) fn evict(&mut self, last: u64, bytes_max: usize) {
        while self.bytes > bytes_max / 2
            && self.entries.len() > 1
            && let Some(oldest) = self.entries.front().map(|entry| entry.log_id.index).filter(|oldest| *oldest <= last)
        {
            self.evicted_from.get_or_insert(oldest);
            self.remove(..1);
        }
    }

    /// Returns the part of `start..end` whose entries are only on the disk. All indexes are those of the library.
    pub(super) fn on_disk(&self, start: u64, end: u64) -> Option<Range<u64>> {
        let first = self.purged.map_or(0, |purged| purged.index + 1).max(self.evicted_from?).max(start);
        let end = self.entries.front()?.log_id.index.min(end);
        (first < end).then_some(first..end)
    }

    /// Returns the offset of the first entry whose library index is at least `index`.
    pub(in crate::cluster::consensus) fn offset(&self, index: u64) -> usize {
        let first = self.entries.front().map_or(index, |entry| entry.log_id.index);
        usize::try_from(index.saturating_sub(first)).unwrap_or(usize::MAX).min(self.entries.len())
    }

    /// Returns the entries in memory whose library indexes are in `start..end`.
    pub(in crate::cluster::consensus) fn slice(&self, start: u64, end: u64) -> impl Iterator<Item = &Entry> {
        self.entries.range(self.offset(start)..self.offset(end.max(start)))
    }

    /// Returns the first known position from an index of the log on, with the id of its batch, or else 0.
    pub(in crate::cluster::consensus) fn position_from(&self, index: u64) -> Option<(LogPosition, u64)> {
        let cached = self.entries.get(self.offset(index.saturating_sub(1))).map(|entry| match &entry.payload {
            Payload::Normal(batch) => (entry.log_id, batch.id()),
            Payload::Blank | Payload::Membership(_) => (entry.log_id, 0),
        });
        let known = self.purged.map(|purged| (purged, 0)).into_iter().chain(cached);
        known.map(|(log_id, id)| (position_of(&log_id), id)).find(|(position, _)| position.index >= index)
    }

    /// Returns false if no entry behind this index of the log has a command that `is_wanted` accepts.
    pub(in crate::cluster::consensus) fn may_have_after(&self, index: u64, is_wanted: fn(&Request) -> bool) -> bool {
        let has_wanted = |entry: &Entry| match &entry.payload {
            Payload::Normal(batch) => batch
                .commands()
                .map_or(true, |commands| commands.iter().any(|it| it.request.as_ref().is_none_or(is_wanted))),
            Payload::Blank | Payload::Membership(_) => false,
        };
        // The library counts from 0, so this is its index of the next entry.
        self.on_disk(index, u64::MAX).is_some() || self.slice(index, u64::MAX).any(has_wanted)
    }

    /// Returns true if the entry with this library index is purged.
    pub(super) fn is_purged(&self, index: u64) -> bool {
        self.purged.is_some_and(|purged| index <= purged.index)
    }
}

/// Returns the first entry, and further ones up to a plain size of `bytes_max`.
pub(super) fn first_entries<'a>(entries: impl Iterator<Item = &'a Entry>, bytes_max: usize) -> Vec<Entry> {
    let mut bytes = 0;
    let fits = |entry: &&Entry| {
        let is_first = bytes == 0;
        bytes += plain_bytes(entry);
        is_first || bytes <= bytes_max
    };
    entries.take_while(fits).cloned().collect()
}

/// Returns the position of the last purged entry.
///
/// If its term is not known, the first entry of the cache counts as purged too, and is removed.
pub(super) fn purged_position(
    cache: &mut EntryCache,
    purged: Option<(u64, u64)>,
    applied: LogPosition,
) -> Result<Option<LogId>, String> {
    let purged = purged.map_or_else(LogPosition::default, |(index, term)| LogPosition { term, index });
    let positions = cache.entries.front().zip(cache.entries.back());
    let positions = positions.map(|(first, last)| (position_of(&first.log_id), position_of(&last.log_id)));
    // Entries are purged only after the backend file holds them durably. A gap therefore means that the backend file is
    // an older copy, or belongs to another log.
    let first_index = positions.map_or(purged.index + 1, |(first, _)| first.index);
    if first_index > applied.index + 1 {
        let applied = applied.index;
        return Err(format!(
            "the log begins at entry {first_index}, but the backend file holds entries only up to {applied}"
        ));
    }
    let Some((first, last)) = positions else {
        if purged.index < applied.index && applied != LogPosition::RESTORED {
            return Err(format!("the log is empty, but the backend file holds entries up to {}", applied.index));
        }
        return Ok(log_id_of(applied));
    };
    if last.index < applied.index {
        let (last, applied) = (last.index, applied.index);
        return Err(format!("the log ends at entry {last}, but the backend file holds entries up to {applied}"));
    }
    if first.index == 1 {
        return Ok(None);
    }
    if let Some(before) = [applied, purged].into_iter().find(|position| position.index + 1 == first.index) {
        return Ok(log_id_of(before));
    }
    // The backend file already holds the first entry. Only its term is needed here.
    cache.remove(..1);
    Ok(log_id_of(first))
}
