//! Range reads in chunks at one revision.

use std::{ops::ControlFlow, sync::Arc, vec};

use bytes::Bytes;
use memchr::memmem;

use super::{
    open_reads::{ReadGuard, ReadKind},
    read_view::{ReadView, VIEW_VALUES_MAX},
    sorted_range::sorted_keys,
    values::Location,
};
use crate::store::{
    bolt,
    mvcc::{
        KeyRange, KeyValueRef, MvccError, RangeQuery, Selection, SortOrder,
        index::{Direction, KeyState, ResumeKey},
        selected_ranges,
        shared::{Revisions, Shared},
    },
};

/// Work of matching after which a page ends, as a number of keys. Small in tests, so that they reach it.
const MATCHED_KEYS_MAX: usize = if cfg!(test) { 7 } else { 10_000 };
/// Maximum work of matching under the lock of the index, as a number of keys.
const LOCKED_MATCHED_KEYS_MAX: usize = 1_000;

/// A range read in progress. It returns pairs in chunks at one revision and holds no lock between chunks.
///
/// A compaction above the revision of the cursor waits for the cursor, but only for a limited time. After that, the
/// next chunk fails with [`MvccError::Compacted`].
#[derive(Debug)]
pub(crate) struct RangeCursor {
    view: ReadView,
    query: RangeQuery,
    _guard: ReadGuard,
    store_revision: i64,
    rest: Rest,
    /// Number of pairs returned so far by a scan.
    returned: usize,
    more: bool,
    count: i64,
    /// Last key returned, if the limit cut off keys after it.
    page_end: ResumeKey,
    /// The keys to read, from the start of the query's range on. `None` reads that whole range.
    selection: Option<Arc<Selection>>,
    /// Work of matching so far, as a number of keys.
    matched: usize,
}

/// An entry visited by [`RangeCursor::read_level`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum LevelEntry<'e> {
    /// A key.
    Pair(KeyValueRef<'e>),
    /// The common prefix of one or more keys, up to and including the delimiter.
    Folder(&'e [u8]),
}

/// Pairs that the cursor has not returned yet.
#[derive(Debug)]
enum Rest {
    Single,
    /// The keys after this one, in the order of the index.
    Scan(ResumeKey),
    Sorted(vec::IntoIter<KeyState>),
    Done,
}

impl RangeCursor {
    /// Opens a range read at the revision of the query, or at `txn_revision` to include the changes of a write
    /// transaction.
    pub(in crate::store::mvcc) fn open(
        shared: &Arc<Shared>,
        query: &RangeQuery,
        selection: Option<Arc<Selection>>,
        txn_revision: Option<i64>,
        sorted_bytes_max: usize,
    ) -> Result<RangeCursor, MvccError> {
        shared.backend.check_usable()?;
        let revisions = shared.revisions.read();
        let revision = txn_revision.map_or_else(|| revisions.readable(query.revision), Ok)?;
        let guard = shared.reads.register(ReadKind::Range, revision);
        let store_revision = revisions.current;
        drop(revisions);
        shared.metrics.range_total.inc();
        let view = ReadView { shared: Arc::clone(shared), revision };
        let (mut count, mut more) = (0, false);
        let rest = match query.range {
            KeyRange::Single(_) if !query.count_only => Rest::Single,
            _ => {
                let ranges = selected_ranges(&query.range, selection.as_ref());
                count = query.known_count.map_or_else(|| ranges.iter().map(|range| view.count(range)).sum(), Ok)?;
                if query.count_only {
                    Rest::Done
                } else if query.is_in_key_order() {
                    Rest::Scan(query.after.as_deref().map(Into::into))
                } else {
                    let (keys, has_more) = sorted_keys(&view, query, sorted_bytes_max)?;
                    more = has_more;
                    Rest::Sorted(keys.into_iter())
                }
            }
        };
        let query = query.clone();
        Ok(RangeCursor {
            view,
            query,
            _guard: guard,
            store_revision,
            rest,
            returned: 0,
            more,
            count,
            page_end: None,
            selection,
            matched: 0,
        })
    }

    /// Returns the revision of the store when the cursor was opened, for the response header.
    pub(crate) fn store_revision(&self) -> i64 {
        self.store_revision
    }

    /// Visits up to `keys_max` further pairs in the order of the result. Returns false if nothing is left.
    pub(crate) fn next_chunk(
        &mut self,
        keys_max: usize,
        visit: &mut dyn FnMut(KeyValueRef<'_>),
    ) -> Result<bool, MvccError> {
        self.next_chunk_while(keys_max, &mut |kv| {
            visit(kv);
            ControlFlow::Continue(())
        })
    }

    /// Visits up to `keys_max` further pairs in the order of the result. The chunk ends early after a pair for which
    /// `visit` breaks. Returns false if nothing is left.
    pub(crate) fn next_chunk_while(
        &mut self,
        keys_max: usize,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<bool, MvccError> {
        let (keys_max, keys_only) = (keys_max.max(1), self.query.keys_only);
        let mut visit = |kv: KeyValueRef<'_>| visit(if keys_only { KeyValueRef { value: &[], ..kv } } else { kv });
        match std::mem::replace(&mut self.rest, Rest::Done) {
            Rest::Single => self.read_single(&mut visit)?,
            Rest::Scan(after) => self.rest = self.scan(after, keys_max, &mut visit)?,
            Rest::Sorted(mut keys) => {
                let chunk = &keys.as_slice()[..keys_max.min(keys.len())];
                let visited = self.view.visit_values(chunk, &mut visit)?;
                keys.by_ref().take(visited).for_each(drop);
                if keys.len() > 0 {
                    self.rest = Rest::Sorted(keys);
                }
            }
            Rest::Done => {}
        }
        Ok(!matches!(self.rest, Rest::Done))
    }

    /// Visits the encoded sizes of all remaining pairs. A result in key order takes most of them from the index, unless
    /// the store has damaged values, which must fail the read.
    pub(crate) fn measure(&mut self, visit: &mut dyn FnMut(usize)) -> Result<(), MvccError> {
        if !self.query.keys_only && matches!(self.rest, Rest::Scan(_)) && self.view.shared.faults.damage().is_none() {
            self.query.keys_only = true;
            let limit = self.query.limit().unwrap_or(usize::MAX);
            while self.returned < limit
                && let Rest::Scan(after) = std::mem::replace(&mut self.rest, Rest::Done)
            {
                let (tx, found, next) = self.find(after, (limit - self.returned).min(VIEW_VALUES_MAX))?;
                let mut locations = found.iter();
                self.returned += self.view.shared.visit(&tx, &found, &mut |kv| {
                    visit(match locations.next() {
                        Some(Location::Index(key, state)) => kv.encoded_len_with(state.bytes() as usize - key.len()),
                        _ => kv.encoded_len(),
                    });
                    ControlFlow::Continue(())
                })?;
                self.rest = if next.is_some() { Rest::Scan(next) } else { Rest::Done };
            }
        }
        while self.next_chunk(VIEW_VALUES_MAX, &mut |kv| visit(kv.encoded_len()))? {}
        Ok(())
    }

    /// Ends a result in key order after the pairs returned so far, as if the limit were reached. At least one pair must
    /// have been returned.
    pub(crate) fn end_page(&mut self) -> Result<(), MvccError> {
        if let Rest::Scan(after) = std::mem::replace(&mut self.rest, Rest::Done) {
            self.query.limit = i64::try_from(self.returned).unwrap_or(i64::MAX).max(1);
            self.rest = self.scan(after, 1, &mut |_| ControlFlow::Break(()))?;
        }
        Ok(())
    }

    /// Returns true if the limit cut off further pairs, and the number of keys in the range at the revision of the
    /// cursor. Both are only valid after the last chunk.
    pub(crate) fn more_and_count(&self) -> (bool, i64) {
        (self.more, self.count)
    }

    /// Returns the revision at which the pairs are read.
    pub(crate) fn revision(&self) -> i64 {
        self.view.revision
    }

    /// Returns the key after which the next page starts, if the limit cut off a result in key order. Only valid after
    /// the last chunk.
    pub(crate) fn page_end(&self) -> Option<&[u8]> {
        self.page_end.as_deref()
    }

    /// Visits one level of the keys: each key without `delimiter` after its first `prefix_bytes` bytes, and each
    /// folder, which is the part of a key up to the delimiter. All keys of the range must have the same first
    /// `prefix_bytes` bytes. Stops at the limit of the query, or when `visit` breaks. Takes one index lookup per entry,
    /// however many keys a folder contains.
    pub(crate) fn read_level(
        &mut self,
        prefix_bytes: usize,
        delimiter: &[u8],
        visit: &mut dyn FnMut(LevelEntry<'_>) -> ControlFlow<()>,
    ) -> Result<(), MvccError> {
        self.rest = Rest::Done;
        let limit = self.query.limit().unwrap_or(usize::MAX);
        let finder = memmem::Finder::new(delimiter);
        let folder_of = |key: &[u8]| {
            let name = key.get(prefix_bytes..)?;
            let end = finder.find(name)?;
            Some(prefix_bytes + end + delimiter.len())
        };
        let mut last = self.query.after.clone();
        let mut is_full = false;
        loop {
            // Continue after the last entry. If it is a folder, skip all keys in the folder.
            let range = match last.as_deref() {
                None => self.query.range.clone(),
                Some(last) if folder_of(last) == Some(last.len()) => self.query.range.after_prefix(last),
                Some(last) => self.query.range.after(last),
            };
            let Some(key) = self.first_key(&range)? else { return Ok(()) };
            if is_full {
                self.more = true;
                self.page_end = last.map(|last| last.as_ref().into());
                return Ok(());
            }
            let (entry, flow) = match folder_of(&key) {
                Some(end) => (Bytes::copy_from_slice(&key[..end]), visit(LevelEntry::Folder(&key[..end]))),
                None => {
                    let at = |revisions: &Revisions| revisions.still_readable(self.view.revision);
                    let kv = self.view.shared.get(&key, at)?;
                    let flow = kv.as_ref().map_or(ControlFlow::Continue(()), |kv| visit(LevelEntry::Pair(kv.into())));
                    (key.into(), flow)
                }
            };
            last = Some(entry);
            self.returned += 1;
            is_full = flow.is_break() || self.returned == limit;
        }
    }

    /// Returns the first key of a range that exists at the revision of the cursor.
    fn first_key(&self, range: &KeyRange) -> Result<Option<Box<[u8]>>, MvccError> {
        let (mut after, mut found) = (None, None);
        loop {
            let revisions = self.view.shared.revisions.read();
            after = self.view.scan(&revisions, range, Direction::Ascending, after, &mut |key, _| {
                found = Some(key.into());
                ControlFlow::Break(())
            })?;
            if found.is_some() || after.is_none() {
                return Ok(found);
            }
        }
    }

    fn read_single(&mut self, visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>) -> Result<(), MvccError> {
        let KeyRange::Single(key) = &self.query.range else { return Ok(()) };
        let found = self.view.shared.get(key, |revisions| revisions.still_readable(self.view.revision))?;
        self.count = i64::from(found.is_some());
        if let Some(kv) = found.filter(|kv| self.query.filter.admits(kv.mod_revision, kv.create_revision)) {
            let _ = visit((&kv).into());
        }
        Ok(())
    }

    /// Visits up to `keys_max` pairs after the key `after`, or fewer if `visit` breaks. Returns the rest.
    fn scan(
        &mut self,
        mut after: ResumeKey,
        mut keys_max: usize,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<Rest, MvccError> {
        let limit = self.query.limit().unwrap_or(usize::MAX);
        while keys_max > 0 && self.returned < limit {
            let (tx, found, next) = self.find(after, keys_max.min(limit - self.returned).min(VIEW_VALUES_MAX))?;
            after = next;
            let visited = self.view.shared.visit(&tx, &found, &mut |kv| {
                let flow = visit(kv);
                if flow.is_break() {
                    after = Some(kv.key.into());
                    keys_max = 0;
                }
                flow
            })?;
            self.returned += visited;
            keys_max = keys_max.saturating_sub(visited);
            if after.is_none() {
                return Ok(Rest::Done);
            }
            if self.has_matched_enough() {
                (self.more, self.page_end) = (true, after);
                return Ok(Rest::Done);
            }
        }
        if self.returned < limit {
            return Ok(Rest::Scan(after));
        }
        let mut next = after.clone();
        while next.is_some() && !self.more {
            let (_, found, resume) = self.find(next, 1)?;
            self.more = !found.is_empty() || (resume.is_some() && self.has_matched_enough());
            next = resume;
        }
        self.page_end = after.filter(|_| self.more);
        Ok(Rest::Done)
    }

    /// Returns true if a page must end although it is not full.
    fn has_matched_enough(&self) -> bool {
        self.matched >= MATCHED_KEYS_MAX && self.query.limit().is_some()
    }

    /// Finds up to `keys_max` pairs of the result after the key `after`. Checks a limited number of keys. Returns the
    /// key after which to continue, or `None` at the end.
    fn find(
        &mut self,
        after: ResumeKey,
        keys_max: usize,
    ) -> Result<(bolt::ReadTx, Vec<Location>, ResumeKey), MvccError> {
        let (query, direction) = (
            &self.query,
            match self.query.order {
                SortOrder::Descend => Direction::Descending,
                SortOrder::None | SortOrder::Ascend => Direction::Ascending,
            },
        );
        let selection = self.selection.as_deref();
        let (mut found, mut matched, mut is_last_unmatched) = (Vec::with_capacity(keys_max), 0, false);
        let (tx, next) = self.view.shared.view(|revisions| {
            let mut visit = |key: &[u8], state: KeyState| {
                matched += selection.map_or(0, |selection| selection.cost(key));
                // One long name can exceed the maximum, so the key that does is matched without the lock.
                let is_over = matched > LOCKED_MATCHED_KEYS_MAX;
                if query.admits(key, &state) && (is_over || selection.is_none_or(|selection| selection.admits(key))) {
                    // The ID of a lease is only stored with the value.
                    let is_in_index = query.keys_only && !state.is_leased();
                    found.push(if is_in_index { Location::Index(key.into(), state) } else { revisions.locate(state) });
                    is_last_unmatched = is_over;
                }
                let is_full = found.len() == keys_max || is_over || matched >= MATCHED_KEYS_MAX;
                if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            let Some(selection) = selection else {
                return self.view.scan(revisions, &query.range, direction, after, &mut visit);
            };
            let start = after.map_or_else(|| query.range.start().clone(), |key| [&key[..], b"\0"].concat().into());
            self.view.scan_ranges(revisions, selection.ranges_from(&start), &mut visit)
        })?;
        // The scan has stopped at that key.
        if is_last_unmatched && selection.zip(next.as_deref()).is_some_and(|(selection, key)| !selection.admits(key)) {
            found.pop();
        }
        self.matched += matched;
        Ok((tx, found, next))
    }
}
