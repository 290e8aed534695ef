//! Saves the key index at a clean stop, so that the next start need not read the data file.
//!
//! The saved index is only a cache. A start compares all its revisions with the sums in the data file, ignores it on any
//! doubt, and then removes it. It therefore takes disk space only while the member is stopped, and a member that finds
//! damage reads its file at the next start.
//!
//! A block has either keys in ascending order, or the records that an unfinished compaction must still delete. A key has
//! its length, its number of revisions, its lease, its name, and the state of each revision.

use std::{
    collections::BTreeMap,
    io,
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use bytes::Bytes;

use super::{
    census::Counts,
    index_file::{BlockWriter, IndexFile, invalid, put_numbers, take_bytes, take_numbers},
    key_scan::{Keys, KeysWanted, Verified},
};
use crate::{
    base::memory::MemoryAccount,
    store::{
        bolt,
        mvcc::{
            KeyValueRef,
            compaction::obsolete::ObsoleteRecords,
            index::{IndexBuilder, KeyState},
            integrity::{
                checksum::{self, BlockSums},
                verify,
            },
            shared::Shared,
        },
    },
};

/// A start reads a smaller data file in about half a second, in bytes.
const LARGE_STORE_BYTES_MIN: u64 = if cfg!(test) { 256 << 10 } else { 64 << 20 };
/// A block ends after the key with which it reaches this size, in bytes.
const BLOCK_BYTES: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// Loading a block takes up to this many times its size.
const BLOCK_COPIES: u64 = 4;
/// Size of a block that the reserve of a start can always load, in bytes.
const SMALL_BLOCK_BYTES_MAX: u64 = 2 << 20;
/// The first byte of a block.
const KEYS: u8 = 1;
const OBSOLETE: u8 = 2;

/// A store that has written all its changes. Its file stays locked until this is dropped.
pub(crate) struct ClosedStore {
    pub(in crate::store::mvcc) shared: Arc<Shared>,
    pub(in crate::store::mvcc) db: bolt::Db,
    pub(in crate::store::mvcc) obsolete: ObsoleteRecords,
}

impl ClosedStore {
    /// Saves the index of a large store, unless the disk is short or the `deadline` passes. `lease_of` returns the lease
    /// of an existing key.
    pub(crate) fn save_index(self, file: &IndexFile<'_>, lease_of: &dyn Fn(&[u8]) -> i64, deadline: Instant) {
        if self.db.size_in_use_bytes() < LARGE_STORE_BYTES_MIN {
            return;
        }
        let started = Instant::now();
        match self.write(file, lease_of, deadline) {
            Ok(bytes) => tracing::info!(bytes, took = ?started.elapsed(), "saved the key index"),
            Err(reason) => {
                file.remove();
                tracing::info!(%reason, "did not save the key index, the next start reads the data file");
            }
        }
    }

    fn write(&self, file: &IndexFile<'_>, lease_of: &dyn Fn(&[u8]) -> i64, deadline: Instant) -> io::Result<u64> {
        let (revisions, tx) = (self.shared.revisions.read(), self.db.read().map_err(io::Error::other)?);
        if self.shared.faults.is_any() || !tx.is_sealed() {
            return Err(io::Error::other("the data file is not known to be intact"));
        }
        if revisions.current != self.shared.flushed_revision.load(Ordering::Acquire) {
            return Err(io::Error::other("the data file lacks the last changes"));
        }
        let bytes_max = self.shared.space.cache_bytes_max();
        let mut blocks = Blocks { writer: file.create(&tx)?, content: vec![KEYS], bytes_max, deadline };
        let mut outcome = Ok(());
        revisions.index.visit_states(|key, states| {
            let lease = if states.last().is_some_and(KeyState::is_leased) { lease_of(key) } else { 0 };
            put_numbers(&mut blocks.content, [key.len() as u64, states.len() as u64, lease.cast_unsigned()]);
            blocks.content.extend_from_slice(key);
            outcome = blocks.end_item(states);
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        outcome?;
        blocks.end_block()?;
        blocks.content = vec![OBSOLETE];
        self.obsolete.states().try_for_each(|state| blocks.end_item(&[state]))?;
        blocks.end_block()?;
        Ok(blocks.writer.written_bytes())
    }
}

/// Writes blocks within the limits on space and time.
struct Blocks {
    writer: BlockWriter,
    content: Vec<u8>,
    bytes_max: u64,
    deadline: Instant,
}

impl Blocks {
    fn end_item(&mut self, states: &[KeyState]) -> io::Result<()> {
        states.iter().for_each(|state| put_numbers(&mut self.content, state.encode()));
        if self.content.len() >= BLOCK_BYTES { self.end_block() } else { Ok(()) }
    }

    /// Writes the block, and begins another one of the same kind.
    fn end_block(&mut self) -> io::Result<()> {
        if self.writer.written_bytes() + self.content.len() as u64 > self.bytes_max {
            return Err(io::Error::other("the disk has too little space"));
        }
        if Instant::now() >= self.deadline {
            return Err(io::Error::other("the time for the stop is over: raise --drain-timeout"));
        }
        self.writer.write(&self.content)?;
        self.content.truncate(1);
        Ok(())
    }
}

/// Reads and removes the saved index. Returns `None` if there is none, if it may differ from the data file, or
/// if the memory is too small for it. The start then names the minimum from the data file.
pub(in crate::store::mvcc) fn load(
    file: &IndexFile<'_>,
    wanted: &KeysWanted<'_>,
) -> Option<(Keys, Verified, ObsoleteRecords)> {
    let started = Instant::now();
    let loaded = read(file, wanted);
    match &loaded {
        Ok((keys, ..)) => {
            tracing::info!(keys = keys.index.len(), took = ?started.elapsed(), "loaded the saved key index")
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            tracing::info!(reason = "it is incomplete", "ignored the saved key index, reading the data file");
        }
        Err(reason) => tracing::info!(%reason, "ignored the saved key index, reading the data file"),
    }
    file.remove();
    loaded.ok()
}

fn read(file: &IndexFile<'_>, wanted: &KeysWanted<'_>) -> io::Result<(Keys, Verified, ObsoleteRecords)> {
    let mut reader = file.open(wanted.tx)?;
    if !wanted.tx.is_sealed() {
        return Err(invalid("the data file has no sums"));
    }
    let stored = verify::stored_blocks(wanted.tx, 0..i64::MAX).map_err(io::Error::other)?;
    let unmatched = stored.iter().map(|(number, sums)| (*number, Unmatched { sums: *sums, has_keys: true })).collect();
    let mut loader = Loader {
        unmatched,
        summed_from: wanted.summed_from,
        counts: Counts::of_leases(wanted.leases),
        ..Loader::default()
    };
    loop {
        if wanted.unwarned.is_some_and(|shares| loader.counts.exceed(shares)) {
            return Err(io::Error::other("the memory limit is too small for it"));
        }
        let bytes_max = wanted.unwarned.map_or(u64::MAX, MemoryAccount::loaded_bytes_max);
        let free_bytes = bytes_max.saturating_sub(loader.counts.peak_and_used_bytes().1);
        let Some(block) = reader.read((free_bytes / BLOCK_COPIES).max(SMALL_BLOCK_BYTES_MAX))? else { break };
        match block.split_first() {
            Some((&KEYS, keys)) => loader.add_keys(keys)?,
            Some((&OBSOLETE, states)) => loader.add_obsolete(states)?,
            _ => return Err(invalid("a block has an unknown kind")),
        }
    }
    if !loader.unmatched.values().all(Unmatched::is_empty) {
        return Err(differs());
    }
    let keys = Keys { index: loader.index.finish(), ..loader.keys };
    Ok((keys, Verified { blocks: stored, damaged: Vec::new() }, loader.obsolete))
}

fn differs() -> io::Error {
    invalid("it differs from the sums in the data file")
}

/// The sums of a block of revisions in the data file, without those of the revisions that were loaded.
struct Unmatched {
    sums: BlockSums,
    /// False if the index lacks the key or the lease of a record, which the sum over the keys includes.
    has_keys: bool,
}

impl Unmatched {
    fn is_empty(&self) -> bool {
        let mut sums = self.sums;
        if !self.has_keys {
            sums.keys = 0;
        }
        sums == BlockSums::default()
    }
}

#[derive(Default)]
struct Loader {
    unmatched: BTreeMap<i64, Unmatched>,
    summed_from: i64,
    /// The results besides the index.
    keys: Keys,
    index: IndexBuilder,
    counts: Counts,
    obsolete: ObsoleteRecords,
    /// The last key of the previous block.
    last_key: Option<Box<[u8]>>,
}

impl Loader {
    fn add_keys(&mut self, mut input: &[u8]) -> io::Result<()> {
        let (mut states, last_key) = (Vec::new(), self.last_key.take());
        let mut previous = last_key.as_deref();
        while !input.is_empty() {
            let [key_bytes, count, lease] = take_numbers(&mut input)?;
            let key = take_bytes(&mut input, key_bytes)?;
            states.clear();
            for _ in 0..count {
                states.push(KeyState::decode(take_numbers(&mut input)?));
            }
            if previous.replace(key) >= Some(key) {
                return Err(invalid("its keys are out of order"));
            }
            self.add_key(key, &states, lease.cast_signed())?;
            self.index.push(key, &states);
            self.counts.add(key, &states);
        }
        self.last_key = previous.map(Box::from);
        Ok(())
    }

    fn add_key(&mut self, key: &[u8], states: &[KeyState], lease: i64) -> io::Result<()> {
        let newest = states.last().filter(|_| states.is_sorted_by(|a, b| a.revision() < b.revision()));
        let newest = newest.ok_or_else(|| invalid("the revisions of a key are out of order"))?;
        if newest.is_leased() != (lease != 0) {
            return Err(invalid("a key references an unknown lease"));
        }
        for state in states {
            let (lease, main) = (if state == newest { lease } else { 0 }, state.revision().main);
            let kv = KeyValueRef {
                key,
                create_revision: state.created,
                version: state.version,
                lease,
                ..KeyValueRef::default()
            };
            // The empty key stands for a revision bump, whose record is empty.
            let record_matches = state.is_leased() == (lease != 0) && !key.is_empty();
            self.subtract(state, record_matches.then_some(kv))?;
            if main >= self.summed_from {
                self.keys.sums.add_changes(checksum::block_of(main).0, [(main, state.term())]);
            }
            if !state.is_tombstone() {
                self.keys.last_put = self.keys.last_put.max(main);
            }
        }
        if !newest.is_tombstone() {
            self.keys.sums.live = self.keys.sums.live.wrapping_add(newest.term());
        }
        if lease != 0 {
            self.keys.lease_attachments.push((lease, Bytes::copy_from_slice(key)));
        }
        Ok(())
    }

    fn add_obsolete(&mut self, mut input: &[u8]) -> io::Result<()> {
        while !input.is_empty() {
            let state = KeyState::decode(take_numbers(&mut input)?);
            if state.revision().main >= self.summed_from {
                return Err(invalid("it would delete a revision that is not compacted"));
            }
            self.subtract(&state, None)?;
            self.obsolete.add(&[state]);
        }
        Ok(())
    }

    /// Subtracts a record from the sums of its block. `kv` has its fields besides the value, if all are known.
    fn subtract(&mut self, state: &KeyState, kv: Option<KeyValueRef<'_>>) -> io::Result<()> {
        let block = self.unmatched.get_mut(&checksum::block_of(state.revision().main).0).ok_or_else(differs)?;
        let sums =
            BlockSums::of_record(state.revision(), state.is_tombstone(), &kv.unwrap_or_default(), state.checksum());
        block.sums = block.sums.minus(sums);
        block.has_keys &= kv.is_some();
        Ok(())
    }
}
