//! The ledger of the data file.
//!
//! Only space inside the file counts for a claim, because another program can take the rest of the volume at any time.

use super::{
    Effect, Role,
    demand::{LEAF_CLASSES, leaf_bytes_max},
    rule::Level,
};

/// The base of the reserve is this part of the bytes in use, within a minimum and a maximum.
const BASE_DIVISOR: u64 = 16;
const BASE_BYTES_MIN: u64 = 1 << 20;
const BASE_BYTES_MAX: u64 = 16 << 20;
/// The reserve also holds the tombstones of this part of all keys.
const DELETED_DIVISOR: u64 = 8;
/// Part of the reserve that deletes leave to compactions, in bytes.
const COMPACTION_BYTES: u64 = 512 << 10;
/// Smallest margin of a member with peers, in bytes. It holds a request of the default maximum size.
const MARGIN_BYTES_MIN: u64 = 2 << 20;
/// A refused write keeps the disk full until it would fit, up to this size in bytes.
const WANTED_BYTES_MAX: u64 = 2 << 20;

/// A defragmentation may leave this part of the bytes in use in short free runs, and a few pages.
const SCRAPS_DIVISOR: u64 = 32;
const SCRAPS_BYTES_MIN: u64 = 256 << 10;

/// The measured space of the data file, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FileSpace {
    pub(crate) in_use_bytes: u64,
    /// Free pages and the unused end, even those that a read still needs.
    pub(crate) unused_bytes: u64,
    /// The unused end, which holds leaves of any length.
    pub(crate) end_bytes: u64,
    /// Free pages that certainly hold the leaves of each class.
    pub(crate) run_bytes: [u64; LEAF_CLASSES],
    /// Space by which the file can grow, according to `statvfs`.
    pub(crate) growth_bytes: u64,
    /// True if the volume reports no size. `growth_bytes` is then only an upper bound, which no report may show.
    pub(crate) is_growth_unmeasured: bool,
}

impl FileSpace {
    /// Returns [`FileSpace::run_bytes`], from a function that returns the space for leaves up to a length in bytes.
    pub(crate) fn runs(usable_bytes: impl Fn(u64) -> u64) -> [u64; LEAF_CLASSES] {
        std::array::from_fn(|class| usable_bytes(leaf_bytes_max(class)))
    }
}

/// The sizes of several effects, by their class.
#[derive(Debug, Default)]
pub(super) struct Effects([u64; LEAF_CLASSES]);

impl Effects {
    pub(super) fn add(&mut self, effect: Effect) {
        self.0[effect.class] += effect.bytes;
    }

    pub(super) fn remove(&mut self, effect: Effect) {
        self.0[effect.class] -= effect.bytes;
    }

    fn total(&self) -> Effect {
        Effect { bytes: self.0.iter().sum(), class: self.0.iter().rposition(|bytes| *bytes > 0).unwrap_or(0) }
    }
}

#[derive(Debug, Default)]
pub(crate) struct DataLedger {
    pub(crate) file: FileSpace,
    /// Effect of deleting all keys.
    pub(crate) tombstones: Effect,
    /// Effect of the applied entries that are not in the file yet.
    pub(crate) unwritten: Effect,
    /// True while a commit waits for space.
    pub(crate) is_stalled: bool,
    pub(crate) has_peers: bool,
    /// Effects of the entries that the member has taken, and not yet applied.
    pub(super) claimed: Effects,
    /// Effects of the writes that the member has sent to a followed etcd.
    pub(super) expected: Effects,
    /// Effect of the last refused write, until the file has space for it.
    wanted: Effect,
    /// Error of the last allocation.
    refusal: Option<String>,
}

impl DataLedger {
    fn base_bytes(&self) -> u64 {
        (self.file.in_use_bytes / BASE_DIVISOR).clamp(BASE_BYTES_MIN, BASE_BYTES_MAX)
    }

    /// Returns the space that only deletes and compactions may use.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.base_bytes() + self.tombstones.bytes / DELETED_DIVISOR
    }

    /// Returns the space above the reserve that a member fills only as a follower.
    pub(super) fn margin_bytes(&self) -> u64 {
        if self.has_peers { self.base_bytes().max(MARGIN_BYTES_MIN) } else { 0 }
    }

    /// Returns the effects that a claim must leave space for. The import of an expected write must not count it twice.
    fn pending(&self, role: Role) -> Effect {
        let taken = self.unwritten + self.claimed.total();
        match role {
            Role::Proposer => taken + self.expected.total(),
            Role::Follower => taken,
        }
    }

    pub(super) fn pending_bytes(&self) -> u64 {
        self.pending(Role::Proposer).bytes
    }

    /// Returns the space that the file must have for commits.
    pub(crate) fn needed_bytes(&self) -> u64 {
        self.pending_bytes() + self.reserve_bytes() + self.margin_bytes() + self.wanted.bytes
    }

    fn usable_bytes(&self, class: usize) -> u64 {
        self.file.end_bytes + self.file.run_bytes[class]
    }

    /// Returns the space by which the file must grow.
    pub(crate) fn missing_bytes(&self) -> u64 {
        let usable_bytes = self.usable_bytes(self.pending(Role::Proposer).class).min(self.wanted_space_bytes());
        self.needed_bytes().saturating_sub(usable_bytes)
    }

    /// Returns the space for the refused write. Many short runs count too: they hold small writes now, and a
    /// defragmentation joins them.
    fn wanted_space_bytes(&self) -> u64 {
        let scraps_bytes = self.file.in_use_bytes / SCRAPS_DIVISOR + SCRAPS_BYTES_MIN;
        self.usable_bytes(self.wanted.class).max(self.usable_bytes(0).saturating_sub(scraps_bytes))
    }

    /// Returns the further space that a growing file takes, because each growth costs a sync.
    pub(crate) fn step_bytes(&self) -> u64 {
        (self.base_bytes() + self.pending_bytes()) / 2
    }

    /// Returns the space in the file and on its volume. A refused allocation overrules `statvfs`.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.file.unused_bytes.saturating_add(self.growth_bytes())
    }

    /// Returns the space by which the file can grow.
    pub(crate) fn growth_bytes(&self) -> u64 {
        if self.refusal.is_some() { 0 } else { self.file.growth_bytes }
    }

    /// Returns the space that further writes can take.
    pub(crate) fn writable_bytes(&self) -> u64 {
        (self.usable_bytes(0).saturating_add(self.growth_bytes())).saturating_sub(self.needed_bytes())
    }

    /// Returns true if writes can add less than the margin, or than a sixteenth of the data, before only the reserve is
    /// left. Unlike [`Fullness`](super::Fullness), this depends on the size of the store.
    pub(crate) fn is_near_reserve(&self) -> bool {
        self.writable_bytes() < self.margin_bytes().max(self.file.in_use_bytes / BASE_DIVISOR)
    }

    /// Returns the space that is left for a claim.
    pub(super) fn left_bytes(&self, role: Role) -> u64 {
        let pending = self.pending(role);
        self.usable_bytes(pending.class).saturating_sub(pending.bytes)
    }

    pub(super) fn level(&self, role: Role) -> Level {
        let left_bytes = self.left_bytes(role);
        if self.is_stalled || left_bytes < COMPACTION_BYTES {
            Level::Exhausted
        } else if left_bytes < self.reserve_bytes() {
            Level::Reserved
        } else if left_bytes < self.reserve_bytes() + self.margin_bytes() || self.full_reason().is_some() {
            Level::Full
        } else {
            Level::Ample
        }
    }

    /// Returns the reason if the file cannot grow, and would be full even if the pending changes took no space.
    pub(crate) fn full_reason(&self) -> Option<&String> {
        let is_full = || self.needed_bytes() - self.pending_bytes() > self.wanted_space_bytes();
        self.refusal.as_ref().filter(|_| self.is_stalled || is_full())
    }

    pub(crate) fn refusal(&self) -> Option<&String> {
        self.refusal.as_ref()
    }

    /// Records that the file system has refused to extend the file.
    pub(crate) fn refused(&mut self, reason: String) {
        self.refusal = Some(reason);
    }

    /// Records that the file has all the space that it needs.
    pub(crate) fn allocated(&mut self) {
        (self.refusal, self.wanted) = Default::default();
    }

    /// Records that a write was refused.
    pub(super) fn want(&mut self, effect: Effect) {
        self.wanted = Effect { bytes: effect.bytes.min(WANTED_BYTES_MAX), ..effect };
    }

    /// Returns the length to which the unused end may be cut, in bytes. From now on, no claim counts on more.
    pub(crate) fn release_end(&mut self) -> u64 {
        let kept_bytes = self.needed_bytes();
        self.file.end_bytes = self.file.end_bytes.min(kept_bytes);
        kept_bytes
    }
}
