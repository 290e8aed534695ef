//! The records that a compaction has removed from the index, and must still delete from the file.
//!
//! Only a saved index keeps the list. After any other start, the index again contains every record of the file.
//! Records are deleted oldest first: a put that outlived its tombstone would bring a deleted key back at the next start.

use std::{cmp::Reverse, collections::BinaryHeap, iter, thread, time::Duration};

use crate::store::{
    bolt,
    mvcc::{
        MvccError, Revision, backend::allocation::is_disk_full, index::KeyState, integrity::stored_sums::SummedTx,
        read::values::KeyBucket, shared::Shared, time::pruning,
    },
};

/// Number of deletions between two pauses. With 64, the pauses made a compaction about 20 % longer.
const DELETIONS_PER_PAUSE: usize = 192;
/// Length of a pause between deletions.
const DELETION_PAUSE: Duration = Duration::from_micros(100);
/// A commit takes no further deletions once it copies this many bytes of neighbouring records. That limits how long
/// other commits wait, and the free space that the copies need.
const COPIED_BYTES_MAX: usize = 6 << 20;

/// The name of a record in bucket `key`. A field of type `Revision` would take 8 more bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RecordName {
    main: i64,
    sub: u32,
    /// The checksum of the record, above one bit that is set for a tombstone.
    checksum_and_kind: u32,
}

impl RecordName {
    fn revision(self) -> Revision {
        Revision { main: self.main, sub: self.sub }
    }

    fn is_tombstone(self) -> bool {
        self.checksum_and_kind & 1 == 1
    }
}

/// Records that wait for their deletion. They outlast a compaction that fails, so that the next one deletes them.
#[derive(Debug, Default)]
pub(in crate::store::mvcc) struct ObsoleteRecords {
    names: BinaryHeap<Reverse<RecordName>>,
    /// Revision below which the file may lack obsolete puts, because a commit on a full disk has left them out.
    omitted_below: i64,
    /// Revision from which a compaction merges stamps. It begins at 0, because etcd may have compacted the file.
    pub(super) stamps_merged_below: i64,
}

impl ObsoleteRecords {
    pub(in crate::store::mvcc) fn add(&mut self, states: &[KeyState]) {
        self.names.extend(states.iter().map(|state| {
            let Revision { main, sub } = state.revision();
            Reverse(RecordName {
                main,
                sub,
                checksum_and_kind: state.checksum() << 1 | u32::from(state.is_tombstone()),
            })
        }));
    }

    /// Returns the records in no particular order, each as a state with its revision, its kind and its checksum.
    pub(in crate::store::mvcc) fn states(&self) -> impl Iterator<Item = KeyState> {
        self.names.iter().map(|Reverse(name)| {
            let version = i64::from(!name.is_tombstone());
            KeyState::new(name.revision(), 0, version, false).with_checksum(name.checksum_and_kind >> 1)
        })
    }

    /// Accepts that the file lacks puts which a compaction at this revision removes.
    pub(in crate::store::mvcc) fn allow_omitted_below(&mut self, revision: i64) {
        self.omitted_below = self.omitted_below.max(revision);
    }

    /// Returns the main revision of the oldest record.
    pub(in crate::store::mvcc) fn oldest(&self) -> Option<i64> {
        self.names.peek().map(|Reverse(name)| name.main)
    }

    /// Deletes up to `count_max` records and their stamps in one commit, and returns their number. After an error, all
    /// of them remain.
    pub(in crate::store::mvcc) fn delete_oldest(
        &mut self,
        shared: &Shared,
        db: &bolt::Db,
        compacted: i64,
        count_max: usize,
    ) -> Result<usize, MvccError> {
        let mut oldest = Vec::from_iter(iter::from_fn(|| self.names.pop()).take(count_max).map(|Reverse(name)| name));
        let count = loop {
            let error = match self.delete(shared, db, compacted, &oldest) {
                Ok(count) => break count,
                Err(error) => error,
            };
            // A commit copies the neighbours of its records. On a full disk, a smaller one may still fit.
            let is_full = matches!(&error, MvccError::Bolt(error) if is_disk_full(error));
            self.names.extend(oldest.drain(if is_full { oldest.len() / 2 } else { 0 }..).map(Reverse));
            if oldest.is_empty() {
                return Err(error);
            }
        };
        self.names.extend(oldest.drain(count..).map(Reverse));
        if self.names.is_empty() {
            self.names.shrink_to_fit();
        }
        Ok(count)
    }

    /// Deletes the first of the records in one commit, and returns their number.
    fn delete(&self, shared: &Shared, db: &bolt::Db, compacted: i64, names: &[RecordName]) -> Result<usize, MvccError> {
        let (mut tx, mut count, mut deleted) = (SummedTx::begin(db)?, 0, 0);
        for part in names.chunks(DELETIONS_PER_PAUSE) {
            if db.is_cold() {
                KeyBucket::open(&db.read()?)?
                    .prefetch(part.iter().map(|name| (name.revision(), name.is_tombstone())))?;
            }
            for name in part {
                if tx.remove_record(name.revision(), name.is_tombstone())? {
                    deleted += 1;
                } else if name.is_tombstone() || name.main >= self.omitted_below {
                    return Err(MvccError::damaged(name.revision(), "missing in the file"));
                }
            }
            count += part.len();
            thread::sleep(DELETION_PAUSE);
            if count < names.len() && tx.changed_bytes() >= COPIED_BYTES_MAX {
                break;
            }
        }
        let names = &names[..count];
        pruning::prune(&db.read()?, &mut tx, &Vec::from_iter(names.iter().map(|name| name.revision())), compacted)?;
        shared.commit(tx)?;
        shared.metrics.compaction_keys.inc_by(deleted);
        shared.publish_file_metrics(db);
        Ok(count)
    }
}
