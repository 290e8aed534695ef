//! Write transactions.
//!
//! A transaction adds its changes to the index immediately, with the next revision. Readers cannot request that
//! revision until the transaction ends. The create revision and the version of a key come from the index alone. The
//! file is read only for previous values that the caller asks for.

use std::{
    ops::{Add, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;

use crate::{
    base::{
        memory::SORTED_BYTES_MAX,
        proto::mvccpb,
        sync::{MutexGuard, RwLockWriteGuard},
    },
    store::{
        mvcc::{
            ChangeSet, KeyChange, KeyMeta, KeyRange, KeyValueRef, MvccError, RangeQuery, Revision,
            index::{Direction, KeyState},
            integrity::checksum,
            read::{range_cursor::RangeCursor, read_view::ReadView, usage_view::UsageView},
            revision::REVISION_MAX,
            shared::Shared,
        },
        usage::Effect,
    },
};

/// Maximum number of pairs visited at once by [`WriteTxn::range`].
const RANGE_CHUNK_KEYS: usize = 1_000;
/// Maximum number of changes undone under one lock. Small in tests, so that the model tests reach it.
const UNDONE_CHANGES_MAX: usize = if cfg!(test) { 3 } else { 1_024 };

/// A write transaction. All its changes get the same main revision and become visible together on [`end`](Self::end).
///
/// Reads through the transaction include its own changes. Only one write transaction exists at a time. Dropping it
/// without a call to `end` discards the changes.
#[derive(Debug)]
pub(crate) struct WriteTxn<'a> {
    shared: &'a Arc<Shared>,
    base_revision: i64,
    changes: Vec<Arc<KeyChange>>,
    /// For each change, the size of the version that it replaces; `None` unless sizes are tracked.
    replaced_bytes: Option<Vec<Option<u64>>>,
    puts: u64,
    deletes: u64,
    /// Sum over the changes, and the amount by which they change the sum over the current values.
    changes_sum: u64,
    live_sum: u64,
    /// Buffer for the stored form of a change. Its lock admits one transaction at a time.
    encoded: MutexGuard<'a, Vec<u8>>,
}

impl<'a> WriteTxn<'a> {
    pub(in crate::store::mvcc) fn begin(shared: &'a Arc<Shared>) -> WriteTxn<'a> {
        let encoded = shared.writer.lock();
        let base_revision = shared.revisions.read().current;
        WriteTxn {
            shared,
            base_revision,
            changes: Vec::new(),
            replaced_bytes: None,
            puts: 0,
            deletes: 0,
            changes_sum: 0,
            live_sum: 0,
            encoded,
        }
    }

    /// Returns the revision of the store after this transaction: the base revision, plus one if anything changed.
    pub(crate) fn revision(&self) -> i64 {
        self.base_revision + i64::from(!self.changes.is_empty())
    }

    /// Returns the current state of a key, including this transaction's changes.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<mvccpb::KeyValue>, MvccError> {
        self.shared.get(key, |_| Ok(self.revision()))
    }

    /// Returns the current revisions and version of a key, including this transaction's changes. Does not read the
    /// value or the file.
    pub(crate) fn key_meta(&self, key: &[u8]) -> Option<KeyMeta> {
        self.shared.revisions.read().index.get(key, self.revision()).map(|state| state.meta())
    }

    /// Records what [`effects`](Self::effects) needs. Call this before the first change.
    pub(crate) fn track_sizes(&mut self) {
        self.replaced_bytes = Some(Vec::new());
    }

    /// Returns the changes with their sizes, if those are tracked.
    pub(crate) fn effects(&self) -> impl Iterator<Item = Effect<'_>> + Clone {
        self.changes.iter().zip(self.replaced_bytes.iter().flatten()).map(|(change, before)| {
            let after = (!change.tombstone).then(|| bytes_of(change) as u64);
            Effect { key: &change.kv.key, before: *before, after }
        })
    }

    /// Reads sizes, including this transaction's changes.
    pub(crate) fn read_usage<T>(&self, read: impl FnOnce(UsageView<'_>) -> T) -> T {
        read(UsageView { index: &self.shared.revisions.read().index, revision: self.revision() })
    }

    /// Sets a key. `lease` is the ID of a lease, or 0 for none. The caller must check that the lease exists.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes, lease: i64) -> Result<(), MvccError> {
        self.check_writable()?;
        let revision = self.next_revision();
        // Only this transaction changes the key. Readers need not wait for the checksum.
        let before = self.shared.revisions.read().index.get(&key, revision.main);
        let state = KeyState::after_put(revision, before, lease != 0);
        let KeyMeta { create_revision, mod_revision, version } = state.meta();
        let kv = mvccpb::KeyValue { key, create_revision, mod_revision, version, value, lease };
        let (state, change) = self.add(before, state, KeyChange { revision, tombstone: false, kv });
        self.shared.revisions.write().add(state, change);
        self.puts += 1;
        Ok(())
    }

    /// Deletes all existing keys of the range, in key order. Each deletion is a separate change. Returns their number.
    pub(crate) fn delete_range(&mut self, range: &KeyRange) -> Result<i64, MvccError> {
        self.check_writable()?;
        let view = ReadView { shared: Arc::clone(self.shared), revision: self.revision() };
        let (mut deleted, mut after) = (0, None);
        loop {
            let (mut keys, mut states) = (Vec::new(), Vec::new());
            let revisions = self.shared.revisions.read();
            after = view.scan(&revisions, range, Direction::Ascending, after, &mut |key, state| {
                keys.push(Bytes::copy_from_slice(key));
                states.push(state);
                ControlFlow::Continue(())
            })?;
            drop(revisions);
            deleted += keys.len() as i64;
            let shared = self.shared;
            let mut revisions = shared.revisions.write();
            for (key, before) in keys.into_iter().zip(states) {
                let revision = self.next_revision();
                let (state, change) =
                    self.add(Some(before), KeyState::tombstone(revision), KeyChange::deletion(revision, key));
                revisions.add(state, change);
            }
            if after.is_none() {
                break;
            }
        }
        self.deletes += 1;
        Ok(deleted)
    }

    /// Adds a change that another store has made. All changes of the transaction must have one main revision, above that
    /// of the store, and ascending sub revisions.
    pub(in crate::store::mvcc) fn import(&mut self, change: KeyChange) -> Result<(), MvccError> {
        let KeyChange { revision, tombstone, ref kv } = change;
        self.base_revision = revision.main - 1;
        self.check_writable()?;
        let before = self.shared.revisions.read().index.get(&kv.key, revision.main);
        let state = match tombstone {
            true => KeyState::tombstone(revision),
            // The record of a revision bump.
            false if kv.key.is_empty() => KeyState::after_put(revision, None, false),
            false => KeyState::new(revision, kv.create_revision, kv.version, kv.lease != 0),
        };
        *if tombstone { &mut self.deletes } else { &mut self.puts } += 1;
        let (state, change) = self.add(before, state, change);
        self.shared.revisions.write().add(state, change);
        Ok(())
    }

    /// Reads a range, including this transaction's changes. If the query asks for an older revision, reads that
    /// revision instead.
    ///
    /// Returns the same values as [`RangeCursor::more_and_count`]. The read ends when `visit` breaks; the values are
    /// then incomplete.
    pub(crate) fn range(
        &self,
        query: &RangeQuery,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<(bool, i64), MvccError> {
        let current = self.revision();
        if query.revision > current {
            return Err(MvccError::Future { requested: query.revision, current });
        }
        let is_current = query.revision <= 0 || query.revision == current;
        // All members must get the same outcome, so this limit does not follow the memory.
        let mut cursor = RangeCursor::open(self.shared, query, None, is_current.then_some(current), SORTED_BYTES_MAX)?;
        let (mut flow, mut has_more) = (ControlFlow::Continue(()), true);
        while has_more && flow.is_continue() {
            has_more = cursor.next_chunk_while(RANGE_CHUNK_KEYS, &mut |kv| {
                flow = visit(kv);
                flow
            })?;
        }
        Ok(cursor.more_and_count())
    }

    /// Publishes the changes to readers. Returns `None` if there were none.
    pub(crate) fn end(mut self) -> Option<ChangeSet> {
        let metrics = &self.shared.metrics;
        metrics.put_total.inc_by(self.puts);
        metrics.delete_total.inc_by(self.deletes);
        let changes = std::mem::take(&mut self.changes);
        if changes.is_empty() {
            return None;
        }
        let revision = self.base_revision + 1;
        let bytes = changes.iter().map(|change| change.cost_bytes() as u64).sum();
        let effect = changes.iter().map(|change| change.effect()).reduce(Add::add).unwrap_or_default();
        self.shared.backend.count_changes(changes.len(), bytes, effect);
        let mut revisions = self.shared.revisions.write();
        revisions.current = revision;
        if self.puts > 0 {
            revisions.last_put = revision;
        }
        let stamp = self.shared.next_stamp.lock();
        let stamp = stamp.as_ref().map(|stamp| (revisions.stamps.push(revision, stamp), &*stamp.user));
        revisions.sums.live = revisions.sums.live.wrapping_add(self.live_sum);
        revisions.sums.add_changes(checksum::block_of(revision).0, [(revision, self.changes_sum)]);
        revisions.publish_sizes(metrics, &self.shared.memory);
        drop(revisions);
        metrics.current_revision.set(revision);
        let (mut activity, user) = (self.shared.activity.lock(), stamp.map_or("", |(_, user)| user));
        changes.iter().for_each(|change| activity.record(&change.kv.key, user, bytes_of(change) as u64));
        drop(activity);
        if let Some(journal) = &mut *self.shared.journal.lock() {
            journal.add_revision(&changes, bytes, stamp);
        }
        Some(ChangeSet { revision, changes: changes.into() })
    }

    /// Adds a change to the transaction. Returns its state with the checksum, for the index.
    fn add(&mut self, before: Option<KeyState>, state: KeyState, change: KeyChange) -> (KeyState, Arc<KeyChange>) {
        self.encoded.clear();
        change.encode(&mut self.encoded);
        let state = state.with_checksum(checksum::of_record(&self.encoded)).with_bytes(bytes_of(&change));
        if let Some(replaced_bytes) = &mut self.replaced_bytes {
            replaced_bytes.push(before.map(|before| before.bytes()));
        }
        let (term, replaced) = (state.term(), before.map_or(0, |before| before.term()));
        self.changes_sum = self.changes_sum.wrapping_add(term);
        self.live_sum = self.live_sum.wrapping_add(if change.tombstone { 0 } else { term }).wrapping_sub(replaced);
        let change = Arc::new(change);
        self.changes.push(Arc::clone(&change));
        (state, change)
    }

    fn check_writable(&self) -> Result<(), MvccError> {
        if self.base_revision >= REVISION_MAX {
            return Err(MvccError::RevisionsUsedUp);
        }
        self.shared.backend.check_usable()
    }

    fn next_revision(&self) -> Revision {
        Revision { main: self.base_revision + 1, sub: self.changes.len() as u32 }
    }
}

fn bytes_of(change: &KeyChange) -> usize {
    change.kv.key.len() + change.kv.value.len()
}

impl Drop for WriteTxn<'_> {
    /// Discards the changes, unless `end` has taken them.
    fn drop(&mut self) {
        while !self.changes.is_empty() {
            let rest = self.changes.len().saturating_sub(UNDONE_CHANGES_MAX);
            let mut revisions = self.shared.revisions.write();
            self.changes.drain(rest..).rev().for_each(|change| revisions.undo(&change));
            // Let waiting readers continue between two parts.
            RwLockWriteGuard::unlock_fair(revisions);
        }
    }
}
