//! Finds the memory that the keys of a data file need, without building their index.
//!
//! A start whose limit is too small uses this to name the minimum, before the kernel can end the process.

use std::collections::HashMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::{
    base::memory::{
        MemoryAccount, Shares,
        costs::{LEASE_PEAK_BYTES, OWNER_BYTES, attachment_bytes, found_attachment_bytes},
    },
    store::{
        bolt,
        mvcc::{
            MvccError,
            index::{Index, KeyState},
            integrity::verify::ScannedBlocks,
            read::values::KeyBucket,
            restore::key_scan::scan_part,
        },
    },
};

/// Maximum number of keys in the sample, which then takes about 1 MiB.
const SAMPLE_KEYS_MAX: usize = if cfg!(test) { 3_000 } else { 50_000 };
/// The named minimum has a margin of `1 / MARGIN_DIVISOR`, for the error of the sample.
const MARGIN_DIVISOR: u64 = 32;

/// The figures from which the memory of the stored data follows.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store::mvcc) struct Counts {
    /// Keys with a revision, deleted ones included.
    pub(in crate::store::mvcc) keys: u64,
    pub(in crate::store::mvcc) live: u64,
    pub(in crate::store::mvcc) revisions: u64,
    pub(in crate::store::mvcc) key_bytes: u64,
    /// Size of the names and values of all revisions.
    pub(in crate::store::mvcc) pair_bytes: u64,
    leases: u64,
    leased_keys: u64,
    leased_key_bytes: u64,
}

/// A key, with the state of its newest revision.
#[derive(Clone, Copy, Debug)]
struct Key {
    bytes: u32,
    is_live: bool,
    is_leased: bool,
}

impl Key {
    fn new(name: &[u8], newest: &KeyState) -> Key {
        let bytes = name.len().try_into().unwrap_or(u32::MAX);
        Key { bytes, is_live: !newest.is_tombstone(), is_leased: newest.is_leased() }
    }
}

impl Counts {
    pub(in crate::store::mvcc) fn of_leases(leases: u64) -> Counts {
        Counts { leases, ..Counts::default() }
    }

    /// Adds a key with all its states, oldest first.
    pub(in crate::store::mvcc) fn add(&mut self, name: &[u8], states: &[KeyState]) {
        states.iter().for_each(|state| self.add_revision(state));
        states.last().into_iter().for_each(|newest| self.add_keys(Key::new(name, newest), 1));
    }

    fn add_revision(&mut self, state: &KeyState) {
        self.revisions += 1;
        self.pair_bytes += state.bytes();
    }

    fn add_keys(&mut self, key: Key, count: u64) {
        let leased = count * u64::from(key.is_leased);
        self.keys += count;
        self.live += count * u64::from(key.is_live);
        self.key_bytes += count * u64::from(key.bytes);
        self.leased_keys += leased;
        self.leased_key_bytes += leased * u64::from(key.bytes);
    }

    /// Returns the figure that the share of the keys limits, and the memory during the start, in bytes.
    pub(in crate::store::mvcc) fn peak_and_used_bytes(&self) -> (u64, u64) {
        let (peak, used) = Index::bytes_for(self);
        let length = (self.leased_key_bytes / self.leased_keys.max(1)) as usize;
        // A lease with a single key costs the least for that key.
        let alone = self.leased_keys.min(self.leases);
        let attached = alone * attachment_bytes(length, 0) + (self.leased_keys - alone) * attachment_bytes(length, 2);
        let lease_bytes = self.leases * LEASE_PEAK_BYTES;
        (peak + lease_bytes + attached, used + lease_bytes + self.leased_keys * found_attachment_bytes(length))
    }

    pub(in crate::store::mvcc) fn exceed(&self, shares: Shares) -> bool {
        let (peak_bytes, used_bytes) = self.peak_and_used_bytes();
        MemoryAccount::is_too_small(shares, peak_bytes, used_bytes)
    }
}

/// Reads bucket `key`, and counts its revisions. With many keys, their figures are estimated from a sample.
pub(in crate::store::mvcc) fn count(tx: &bolt::ReadTx, leases: u64) -> Result<Counts, MvccError> {
    // The sample has the keys whose hash begins with `zeros` zero bits.
    let (mut counts, mut sample, mut zeros) = (Counts::of_leases(leases), HashMap::new(), 0);
    scan_part(&KeyBucket::open(tx)?, &[], None, &mut ScannedBlocks::default(), &mut |stored| {
        counts.add_revision(&stored.state);
        let hash = xxh3_64(stored.key);
        if hash.leading_zeros() >= zeros {
            sample.insert(hash, Key::new(stored.key, &stored.state));
        }
        if sample.len() > SAMPLE_KEYS_MAX {
            zeros += 1;
            sample.retain(|hash, _| hash.leading_zeros() >= zeros);
        }
    })?;
    sample.into_values().for_each(|key| counts.add_keys(key, 1 << zeros));
    counts.revisions = counts.revisions.max(counts.keys);
    Ok(counts)
}

/// Logs the lowest limit that holds the data of a file.
pub(in crate::store::mvcc) fn warn_of_small_limit(
    tx: &bolt::ReadTx,
    leases: u64,
    shares: Shares,
) -> Result<(), MvccError> {
    // Any lease can have an owner.
    let bytes = count(tx, leases)?.peak_and_used_bytes().0 + leases * OWNER_BYTES;
    MemoryAccount::warn_of_small_limit(shares, bytes + bytes / MARGIN_DIVISOR);
    Ok(())
}
