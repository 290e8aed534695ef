//! Refuses txns that change a key twice, in the same cases as etcd.
//!
//! A txn must not put a key twice, and must not put a key that it also deletes. Nested txns count as well. The two
//! branches of a nested txn may change the same keys, because only one of them executes. Deletes may overlap.
//!
//! Two exceptions match etcd 3.5.1. If two txns are nested on the same level, the later one must not put a key that the
//! earlier one deletes, but it may delete a key that the earlier one puts. A delete of all keys from a start key on
//! (`range_end` "\0") conflicts with no put.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use bytes::Bytes;

use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest, request_op::Request},
    },
    store::mvcc::KeyRange,
};

/// Checks one branch of a txn. The txn must have passed the other checks, which limit its depth.
pub(super) fn check(ops: &[RequestOp]) -> Result<(), ApiError> {
    match ops {
        // A single operation cannot overlap another one.
        [only] if !matches!(only.request, Some(Request::RequestTxn(_))) => Ok(()),
        _ => changes(ops).map(drop),
    }
}

#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Spans,
}

/// Returns the keys that a branch changes. Fails if it changes a key twice.
fn changes(ops: &[RequestOp]) -> Result<Changes<'_>, ApiError> {
    let mut all = Changes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(delete)) = &op.request {
            all.deletes.insert_request(delete);
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(txn)) = &op.request {
            add_nested(&mut all, txn)?;
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            let new = all.puts.insert(&put.key);
            if !new || all.deletes.contains(&put.key) {
                return Err(ApiError::DuplicateKey);
            }
        }
    }
    Ok(all)
}

fn add_nested<'a>(all: &mut Changes<'a>, txn: &'a TxnRequest) -> Result<(), ApiError> {
    let branches = [changes(&txn.success)?, changes(&txn.failure)?];
    let mut puts = BTreeSet::new();
    for branch in &branches {
        for key in &branch.puts {
            if all.puts.contains(key) || all.deletes.contains(key) {
                return Err(ApiError::DuplicateKey);
            }
            puts.insert(*key);
        }
    }
    all.puts.append(&mut puts);
    for branch in branches {
        all.deletes.append(branch.deletes);
    }
    Ok(())
}

/// A set of keys, stored as disjoint spans. The map contains the exclusive end of each span by its start.
#[derive(Debug, Default)]
pub(crate) struct Spans {
    ends_by_start: BTreeMap<Bytes, Bytes>,
}

impl Spans {
    fn insert_request(&mut self, delete: &DeleteRangeRequest) {
        let end = if delete.range_end.is_empty() { after(&delete.key) } else { delete.range_end.clone() };
        self.insert(delete.key.clone(), end);
    }

    /// Adds all keys from `start` up to, but not including, `end`. Does nothing if `end` is not above `start`.
    pub(super) fn insert(&mut self, start: Bytes, end: Bytes) {
        if end <= start {
            return;
        }
        let (mut start, mut end) = (start, end);
        // Merge all spans that touch the new one, from right to left. Each of them starts at or before the new end.
        while let Some((left, right)) = self.last_starting_up_to(&end) {
            if *right < start {
                break;
            }
            let left = left.clone();
            if *right > end {
                end = right.clone();
            }
            self.ends_by_start.remove(&left);
            start = start.min(left);
        }
        self.ends_by_start.insert(start, end);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends_by_start.is_empty()
    }

    /// Adds a key or a folder.
    pub(crate) fn insert_range(&mut self, range: &KeyRange) {
        if let Some((start, end)) = span_of(range) {
            self.insert(start, end);
        }
    }

    /// Returns the first name that is both in the set and in a key or a folder.
    pub(super) fn first_common(&self, range: &KeyRange) -> Option<Bytes> {
        let (start, end) = span_of(range)?;
        if self.contains(&start) {
            return Some(start);
        }
        self.ends_by_start.range(start..end).next().map(|(first, _)| first.clone())
    }

    /// Returns true if the set contains a key.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.last_starting_up_to(key).is_some_and(|(_, end)| key < &end[..])
    }

    fn last_starting_up_to(&self, key: &[u8]) -> Option<(&Bytes, &Bytes)> {
        self.ends_by_start.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back()
    }

    fn append(&mut self, mut other: Spans) {
        if other.ends_by_start.len() > self.ends_by_start.len() {
            std::mem::swap(self, &mut other);
        }
        for (start, end) in other.ends_by_start {
            self.insert(start, end);
        }
    }
}

/// Returns the keys that a step of `/kv` may change.
pub(crate) fn written_ranges(step: &Request) -> impl Iterator<Item = KeyRange> {
    let ranges = match step {
        Request::RequestPut(put) => [Some(KeyRange::Single(put.key.clone())), None],
        Request::RequestDeleteRange(delete) => {
            [Some(KeyRange::new(delete.key.clone(), delete.range_end.clone())), None]
        }
        Request::RequestCopy(copy) => {
            [Some(KeyRange::of_name(&copy.destination)), copy.is_move.then(|| KeyRange::of_name(&copy.source))]
        }
        Request::RequestRange(_) | Request::RequestChangedKeys(_) | Request::RequestTxn(_) => [None, None],
    };
    ranges.into_iter().flatten()
}

/// Returns the start and the exclusive end of a key or a folder.
fn span_of(range: &KeyRange) -> Option<(Bytes, Bytes)> {
    match range {
        KeyRange::Single(key) => Some((key.clone(), after(key))),
        KeyRange::Bounded { start, end } if start < end => Some((start.clone(), end.clone())),
        KeyRange::Bounded { .. } | KeyRange::From(_) => None,
    }
}

/// Returns the smallest key above `key`.
fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}
