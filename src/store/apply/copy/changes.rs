//! Compares the source of a copy with its destination, in key order and with little memory.

use std::{collections::VecDeque, ops::ControlFlow};

use bytes::Bytes;

use super::missing_slash::Namesakes;
use crate::{
    base::{
        error::{ApiError, shown_name},
        proto::{
            mvccpb::KeyValue,
            revgatepb::{CopyRequest, CopySize, copy_request::Leases},
        },
    },
    store::{
        apply::{Failure, ReplicatedState},
        mvcc::{KeyRange, MvccError, RangeCursor, RangeQuery, Store},
    },
};

/// A chunk of pairs ends after this number, or this size in bytes.
const CHUNK_KEYS_MAX: usize = 256;
const CHUNK_BYTES_MAX: usize = 256 << 10;

pub(super) enum Change {
    Put {
        key: Bytes,
        value: Bytes,
        lease: i64,
        is_new: bool,
    },
    /// The key is only in the destination.
    DeleteSurplus(Bytes),
    DeleteSource(Bytes),
}

impl Change {
    pub(super) fn size(&self) -> CopySize {
        match self {
            Change::Put { key, value, .. } => CopySize::of_put(key.len(), value.len()),
            Change::DeleteSurplus(key) | Change::DeleteSource(key) => CopySize::of_delete(key.len()),
        }
    }
}

type Visit<'v> = dyn FnMut(Change) -> Result<(), Failure> + 'v;

pub(super) struct Comparison<'c> {
    pub(super) state: &'c ReplicatedState,
    /// Revision of the store before the txn.
    pub(super) revision: i64,
    pub(super) copy: &'c CopyRequest,
}

impl Comparison<'_> {
    /// Visits the changes of the copy, and returns the number of keys that it has read.
    pub(super) fn visit(&self, visit: &mut Visit<'_>) -> Result<u64, Failure> {
        let (store, copy) = (&self.state.store, self.copy);
        let source_revision = if copy.revision == 0 { self.revision } else { copy.revision };
        let mut source = Pairs::open(store, &copy.source, source_revision)?;
        let mut destination = Pairs::open(store, &copy.destination, self.revision)?;
        if source.next_name().is_none() {
            let when = if copy.revision == 0 { String::new() } else { format!(" in revision {}", copy.revision) };
            return Err(ApiError::SourceMissing(format!("'{}'{when}", shown_name(&copy.source))).into());
        }
        if !copy.replace && destination.next_name().is_some() {
            return Err(ApiError::DestinationExists(shown_name(&copy.destination)).into());
        }
        let (mut read_keys, mut namesakes) = (0, Namesakes::of(copy));
        while let Some(name) = [source.next_name(), destination.next_name()].into_iter().flatten().min() {
            let (original, existing) = (source.take_if(&name)?, destination.take_if(&name)?);
            read_keys += 1;
            if copy.is_excepted(&name) {
                namesakes.found(&name);
                continue;
            }
            namesakes.check(&name)?;
            match (original, existing) {
                (Some(original), existing) => self.visit_key(&name, original, existing, visit)?,
                (None, Some(surplus)) => visit(Change::DeleteSurplus(surplus.key))?,
                (None, None) => {}
            }
        }
        Ok(read_keys)
    }

    fn visit_key(
        &self,
        name: &[u8],
        original: KeyValue,
        existing: Option<KeyValue>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Failure> {
        let lease = self.lease_of_copy(&original)?;
        if existing.as_ref().is_none_or(|kv| kv.value != original.value || kv.lease != lease) {
            let key = [&self.copy.destination, name].concat().into();
            visit(Change::Put { key, value: original.value, lease, is_new: existing.is_none() })?;
        }
        if self.copy.is_move { visit(Change::DeleteSource(original.key)) } else { Ok(()) }
    }

    fn lease_of_copy(&self, original: &KeyValue) -> Result<i64, ApiError> {
        match self.copy.leases() {
            _ if original.lease == 0 => Ok(0),
            Leases::Refuse => Err(ApiError::SourceLeased(shown_name(&original.key))),
            Leases::Keep | Leases::DropEnded if self.state.lessor.contains(original.lease) => Ok(original.lease),
            Leases::Keep => Err(ApiError::SourceLeaseEnded(shown_name(&original.key))),
            Leases::Drop | Leases::DropEnded => Ok(0),
        }
    }
}

/// The pairs of a key or a folder.
struct Pairs {
    cursor: RangeCursor,
    prefix_bytes: usize,
    /// Empty only at the end.
    chunk: VecDeque<KeyValue>,
}

impl Pairs {
    fn open(store: &Store, name: &Bytes, revision: i64) -> Result<Pairs, MvccError> {
        let query = RangeQuery { revision, known_count: Some(0), ..RangeQuery::all(KeyRange::of_name(name)) };
        let mut pairs = Pairs { cursor: store.range(&query)?, prefix_bytes: name.len(), chunk: VecDeque::new() };
        pairs.fill()?;
        Ok(pairs)
    }

    /// Returns the name of the next pair, relative to the folder.
    fn next_name(&self) -> Option<Bytes> {
        self.chunk.front().map(|kv| kv.key.slice(self.prefix_bytes..))
    }

    /// Takes the next pair if it has this relative name.
    fn take_if(&mut self, name: &[u8]) -> Result<Option<KeyValue>, MvccError> {
        let pair = self.chunk.pop_front_if(|kv| kv.key[self.prefix_bytes..] == *name);
        self.fill()?;
        Ok(pair)
    }

    fn fill(&mut self) -> Result<(), MvccError> {
        let (mut bytes, mut has_more) = (0, true);
        while self.chunk.is_empty() && has_more {
            has_more = self.cursor.next_chunk_while(CHUNK_KEYS_MAX, &mut |kv| {
                bytes += kv.key.len() + kv.value.len();
                self.chunk.push_back(kv.to_owned());
                if bytes < CHUNK_BYTES_MAX { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        Ok(())
    }
}
