//! Reads the changes after a position for a backup, from the journal or from the history.

use super::{
    journal::{Batch, Journal, Position, revision_record},
    tables,
};
use crate::{
    base::proto::backup::{Content, StateDigest, TablesRecord},
    store::mvcc::{MvccError, Stamp, Store, integrity::verify, restore},
};

/// Relation between a position of a backup and the past of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Past {
    /// The store was at this position, and has the later changes.
    Same,
    /// The position is compacted.
    Unknown,
    /// The store never was at this position.
    Other,
}

impl Store {
    /// Starts the journal. Must be called before the first entry is applied.
    pub(crate) fn start_journal(&self, bytes_max: usize) -> Result<(), MvccError> {
        let position = Position::of_file(&self.shared().read_file()?)?;
        *self.shared().journal.lock() = Some(Journal::new(position, self.shared().state_digest(), bytes_max));
        Ok(())
    }

    /// Sets the maximum size of the journal, and returns its current size, both in bytes.
    pub(crate) fn limit_journal(&self, bytes_max: usize) -> usize {
        self.shared().journal.lock().as_mut().map_or(0, |journal| journal.limit(bytes_max))
    }

    /// Returns the position after the last complete entry of the journal.
    pub(crate) fn journal_end(&self) -> Position {
        self.shared().journal.lock().as_ref().map(Journal::end).unwrap_or_default()
    }

    /// Returns the size of the records after a position, or `None` if the journal does not reach back to it.
    pub(crate) fn journal_bytes_after(&self, position: Position) -> Option<u64> {
        self.shared().journal.lock().as_ref()?.bytes_after(position)
    }

    /// Returns the digest of the state at a position, if the journal reaches back to it.
    pub(crate) fn journal_digest(&self, position: Position) -> Option<StateDigest> {
        self.shared().journal.lock().as_ref()?.digest_at(position)
    }

    /// Returns the entries of the journal after a position, up to the one that reaches `bytes_max`.
    pub(crate) fn journal_batch(&self, from: Position, bytes_max: usize) -> Option<Batch> {
        self.shared().journal.lock().as_ref()?.batch_after(from, bytes_max)
    }

    /// Returns the tables of the last commit, and then the revisions after a position, up to the one that reaches
    /// `bytes_max`. The caller must flush the store first.
    pub(crate) fn history_batch(&self, from: Position, bytes_max: usize) -> Result<Batch, MvccError> {
        let tx = self.shared().read_file()?;
        verify::verify_small_buckets(&tx).map_err(|error| self.faults().note(error))?;
        let (end, mut records) = (Position::of_file(&tx)?, Vec::new());
        if end.index > from.index {
            let rows = restore::read_tables(&tx)?.into_iter();
            let rows = rows.map(|((bucket, key), value)| tables::row(bucket, key, Some(value))).collect();
            let record = TablesRecord {
                index: end.index,
                millis: end.millis,
                complete_at: Some(end.revision),
                rows,
                digest: None,
            };
            Content::Tables(record).append_to(&mut records);
        }
        drop(tx);
        let mut to = Position { index: end.index.max(from.index), ..from };
        // A backup has consecutive revisions, so it continues after a jump with a snapshot.
        let last = match self.next_jump(from.revision) {
            Some(jump) if jump.from <= from.revision => {
                return Err(MvccError::Compacted { requested: from.revision + 1, compacted: jump.to });
            }
            jump => jump.map_or(end.revision, |jump| jump.from.min(end.revision)),
        };
        if let Ok(count @ 1..) = usize::try_from(last - from.revision) {
            let (requested, mut stamps) = (from.revision + 1, self.stamps());
            for set in self.changes_since(requested, count, bytes_max)? {
                let stamp = stamps.of(set.revision);
                let stamp = stamp.as_ref().map(|Stamp { millis, user }| (*millis, &**user));
                revision_record(set.revision, &set.changes, stamp).append_to(&mut records);
                to = Position { revision: set.revision, millis: stamp.map_or(0, |(millis, _)| millis), ..to };
            }
            // A compaction in between hides stamps.
            let compacted = self.compact_revision();
            if compacted > requested {
                return Err(MvccError::Compacted { requested, compacted });
            }
        }
        Ok(Batch {
            from,
            to,
            digest: self.journal_digest(to),
            records: vec![records.into()],
            is_newest: to.covers(self.journal_end()),
        })
    }

    /// Returns the tables of the last commit.
    #[cfg(test)]
    pub(crate) fn tables(&self) -> Result<tables::Tables, MvccError> {
        restore::read_tables(&self.shared().read_file()?)
    }

    /// Compares a position of a backup with the past of this store, which must have applied all committed entries.
    pub(crate) fn past_of(&self, position: Position) -> Past {
        if self.journal_bytes_after(position).is_some() {
            return Past::Same;
        }
        if !self.journal_end().covers(position) || self.jump_over(position.revision).is_some() {
            return Past::Other;
        }
        let millis = self.stamps().of(position.revision).map_or(0, |stamp| stamp.millis);
        match position.revision < self.compact_revision() {
            true => Past::Unknown,
            false if millis == position.millis => Past::Same,
            false => Past::Other,
        }
    }
}
