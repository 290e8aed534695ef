//! The revisions of one key.

use std::num::NonZero;

use super::packed::reserve;
use crate::store::{
    mvcc::{
        KeyMeta, Revision,
        integrity::checksum::{self, CHECKSUM_BITS},
    },
    usage::Usage,
};

const CHECKSUM_MASK: u32 = (1 << CHECKSUM_BITS) - 1;
const LEASED: u32 = 1 << CHECKSUM_BITS;
/// A bit that is always set, so that [`KeyIndex`] needs no space for its variant.
const PRESENT: NonZero<u32> = NonZero::new(LEASED << 1).expect("the bit is within the word");

/// State of a key after one of its revisions, as stored in the index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store::mvcc) struct KeyState {
    // Main and sub revision are separate fields, because a `Revision` would take 8 more bytes.
    main: i64,
    sub: u32,
    /// Checksum of the stored record, and flags.
    bits: NonZero<u32>,
    /// Main revision that created the key; 0 in a tombstone.
    pub(in crate::store::mvcc) created: i64,
    /// Version of the key; 0 in a tombstone.
    pub(in crate::store::mvcc) version: i64,
    /// Size of the name and the value; 0 in a tombstone.
    bytes: u32,
}

impl KeyState {
    pub(in crate::store::mvcc) fn new(revision: Revision, created: i64, version: i64, leased: bool) -> KeyState {
        KeyState {
            main: revision.main,
            sub: revision.sub,
            bits: PRESENT | (u32::from(leased) * LEASED),
            created,
            version,
            bytes: 0,
        }
    }

    /// Returns the state after a put at `revision`, given the previous state.
    pub(in crate::store::mvcc) fn after_put(revision: Revision, before: Option<KeyState>, leased: bool) -> KeyState {
        let (created, version) = before.map_or((revision.main, 0), |before| (before.created, before.version));
        KeyState::new(revision, created, version.saturating_add(1), leased)
    }

    pub(in crate::store::mvcc) fn tombstone(revision: Revision) -> KeyState {
        KeyState::new(revision, 0, 0, false)
    }

    pub(in crate::store::mvcc) fn with_checksum(self, checksum: u32) -> KeyState {
        KeyState { bits: PRESENT | (self.bits.get() & LEASED) | (checksum & CHECKSUM_MASK), ..self }
    }

    /// Sets the size of the name and the value. A record has less than 2 GiB.
    pub(in crate::store::mvcc) fn with_bytes(self, bytes: usize) -> KeyState {
        KeyState { bytes: if self.is_tombstone() { 0 } else { u32::try_from(bytes).unwrap_or(u32::MAX) }, ..self }
    }

    pub(in crate::store::mvcc) fn bytes(&self) -> u64 {
        self.bytes.into()
    }

    pub(in crate::store::mvcc) fn checksum(&self) -> u32 {
        self.bits.get() & CHECKSUM_MASK
    }

    /// Returns the term that this revision adds to a sum.
    pub(in crate::store::mvcc) fn term(&self) -> u64 {
        checksum::term(self.revision(), self.checksum())
    }

    /// Returns true if a lease is attached to the key. The ID of the lease is only stored with the value.
    pub(in crate::store::mvcc) fn is_leased(&self) -> bool {
        self.bits.get() & LEASED != 0
    }

    pub(in crate::store::mvcc) fn revision(&self) -> Revision {
        Revision { main: self.main, sub: self.sub }
    }

    pub(in crate::store::mvcc) fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// Returns the form in which a saved index stores the state.
    pub(in crate::store::mvcc) fn encode(&self) -> [u64; 5] {
        let KeyState { main, sub, bits, created, version, bytes } = *self;
        let sub_and_bits = u64::from(sub) << u32::BITS | u64::from(bits.get());
        [main.cast_unsigned(), sub_and_bits, created.cast_unsigned(), version.cast_unsigned(), bytes.into()]
    }

    pub(in crate::store::mvcc) fn decode([main, sub_and_bits, created, version, bytes]: [u64; 5]) -> KeyState {
        let [main, created, version] = [main, created, version].map(u64::cast_signed);
        let (sub, bits) = ((sub_and_bits >> u32::BITS) as u32, PRESENT | sub_and_bits as u32);
        KeyState { main, sub, bits, created, version, bytes: bytes as u32 }
    }

    pub(in crate::store::mvcc) fn meta(&self) -> KeyMeta {
        KeyMeta { create_revision: self.created, mod_revision: self.main, version: self.version }
    }
}

/// The history of a key, like `keyIndex` in etcd.
///
/// Most keys have one revision and need no allocation. A put after a tombstone starts a new generation, with version 1
/// and its own create revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyIndex {
    One(KeyState),
    /// At least two states, oldest first, and the size of all but the newest.
    Many(Vec<KeyState>, u64),
}

const _: () = assert!(size_of::<KeyIndex>() == 40, "the memory for each key is part of the limits");

impl KeyIndex {
    pub(super) fn new(first: KeyState) -> Self {
        KeyIndex::One(first)
    }

    /// Returns the history with these states, oldest first, and without spare capacity. Returns `None` without states.
    pub(super) fn from_states(mut states: impl Iterator<Item = KeyState>) -> Option<KeyIndex> {
        let first = states.next()?;
        let Some(second) = states.next() else { return Some(KeyIndex::One(first)) };
        let mut all = Vec::with_capacity(2 + states.size_hint().0);
        all.extend([first, second].into_iter().chain(states));
        let history_bytes = all.iter().rev().skip(1).map(KeyState::bytes).sum();
        Some(KeyIndex::Many(all, history_bytes))
    }

    /// Returns all states, oldest first.
    pub(super) fn states(&self) -> &[KeyState] {
        match self {
            KeyIndex::One(only) => std::slice::from_ref(only),
            KeyIndex::Many(states, _) => states,
        }
    }

    pub(super) fn newest(&self) -> &KeyState {
        self.states().last().expect("a key has at least one state")
    }

    pub(super) fn usage(&self) -> Usage {
        let history_bytes = if let KeyIndex::Many(_, bytes) = self { *bytes } else { 0 };
        Usage { keys: u64::from(!self.newest().is_tombstone()), bytes: self.newest().bytes(), history_bytes }
    }

    /// Adds the newest state.
    pub(super) fn push(&mut self, state: KeyState) {
        debug_assert!(state.revision() > self.newest().revision(), "revisions of a key only grow");
        let replaced_bytes = self.newest().bytes();
        match self {
            KeyIndex::One(first) => *self = KeyIndex::Many(vec![*first, state], replaced_bytes),
            KeyIndex::Many(states, history_bytes) => {
                // Doubling would leave up to half of the memory unused.
                let spare = states.len() / 4;
                reserve(states, 1, spare);
                states.push(state);
                *history_bytes += replaced_bytes;
            }
        }
    }

    /// Removes the newest state. Returns false if it is the only one.
    pub(super) fn pop(&mut self) -> bool {
        match self {
            KeyIndex::One(_) => false,
            KeyIndex::Many(states, history_bytes) => {
                states.pop();
                *history_bytes -= states.last().map_or(0, KeyState::bytes);
                self.shrink();
                true
            }
        }
    }

    /// Returns the state at main revision `at`, or `None` if the key did not exist then.
    pub(super) fn at(&self, at: i64) -> Option<KeyState> {
        let states = self.states();
        let state = match self.newest() {
            newest if newest.main <= at => newest,
            _ => states[..states.partition_point(|state| state.main <= at)].last()?,
        };
        (!state.is_tombstone()).then_some(*state)
    }

    /// Returns true if the history still contains exactly this revision.
    pub(super) fn contains(&self, revision: Revision) -> bool {
        self.states().binary_search_by_key(&revision, KeyState::revision).is_ok()
    }

    /// Removes revisions that no read at `revision` or above needs, and adds them to `obsolete`. Returns false if the
    /// key has no revisions left.
    ///
    /// Keeps everything above `revision`, and all changes at `revision` itself, so that they can still be reported
    /// completely. If there are none at `revision`, also keeps the newest revision below, unless it is a tombstone.
    pub(super) fn compact(&mut self, revision: i64, obsolete: &mut Vec<KeyState>) -> bool {
        let states = self.states();
        let below = states.partition_point(|state| state.main < revision);
        let has_change_at = states.get(below).is_some_and(|state| state.main == revision);
        let is_read = below > 0 && !has_change_at && !states[below - 1].is_tombstone();
        let removed = below - usize::from(is_read);
        obsolete.extend_from_slice(&states[..removed]);
        if removed == states.len() {
            return false;
        }
        if let KeyIndex::Many(states, history_bytes) = self
            && removed > 0
        {
            *history_bytes -= states[..removed].iter().map(KeyState::bytes).sum::<u64>();
            *states = states.split_off(removed);
            self.shrink();
        }
        true
    }

    /// Stores a single remaining state without an allocation.
    fn shrink(&mut self) {
        if let [only] = *self.states() {
            *self = KeyIndex::One(only);
        }
    }
}
