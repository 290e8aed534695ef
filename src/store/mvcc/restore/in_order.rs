//! Builds the key index in the order of the file, for a member with little memory.
//!
//! This method reads each page once, and needs no more memory than the finished index. It uses only one thread.

use std::{collections::BTreeMap, time::Instant};

use super::{
    census,
    key_scan::{IndexMemory, Keys, KeysWanted, PROGRESS_LOG_INTERVAL, Verified, marked, part_starts, scan_part},
    key_sort::StoredRevision,
};
use crate::{
    base::memory::{
        MemoryAccount, Shares,
        costs::{LEASE_PEAK_BYTES, attachment_bytes, found_attachment_bytes},
    },
    store::mvcc::{
        MvccError,
        integrity::{checksum, verify::ScannedBlocks},
        read::values::KeyBucket,
    },
};

/// Reads bucket `key`. A start warns as soon as the index outgrows its memory.
pub(in crate::store::mvcc) fn read(
    wanted: &KeysWanted<'_>,
    memory: IndexMemory,
) -> Result<(Keys, Verified), MvccError> {
    let KeysWanted { tx, summed_from, leases, .. } = *wanted;
    let builder = || Builder { summed_from, lease_bytes: leases * LEASE_PEAK_BYTES, ..Builder::default() };
    let (keys, blocks) = read_once(wanted, builder(), memory, &[])?;
    let verified = Verified::new(tx, &blocks)?;
    if verified.damaged.is_empty() {
        return Ok((keys, verified));
    }
    // Damaged values are known only after the whole scan.
    drop(keys);
    let (keys, _) = read_once(&KeysWanted { unwarned: None, ..*wanted }, builder(), memory, &verified.damaged)?;
    Ok((keys, verified))
}

fn read_once(
    &KeysWanted { tx, leases, mut unwarned, .. }: &KeysWanted<'_>,
    mut builder: Builder,
    memory: IndexMemory,
    damaged: &[i64],
) -> Result<(Keys, ScannedBlocks), MvccError> {
    let bucket = KeyBucket::open(tx)?;
    let starts = part_starts(&bucket)?;
    let mut blocks = ScannedBlocks::default();
    let mut reported = Instant::now();
    for (part, start) in starts.iter().enumerate() {
        let mut add = |stored: StoredRevision<'_>| {
            if builder.keys.omitted_bytes.is_none() {
                builder.add(&StoredRevision { state: marked(stored.state, damaged), ..stored });
            }
            if let Some(shares) = unwarned.take_if(|shares| builder.exceeds(*shares)) {
                // This scan reports the same damage.
                drop(census::warn_of_small_limit(tx, leases, shares));
            }
        };
        scan_part(&bucket, start, starts.get(part + 1).copied(), &mut blocks, &mut add)?;
        let for_all_parts = |bytes: u64| bytes / (part as u64 + 1) * starts.len() as u64 + builder.lease_bytes;
        if let IndexMemory::Within(bytes_max) = memory
            && builder.keys.omitted_bytes.is_none()
            && builder.used_bytes() + builder.lease_bytes > bytes_max
        {
            let omitted_bytes = Some(for_all_parts(builder.used_bytes()));
            builder = Builder { keys: Keys { omitted_bytes, ..Keys::default() }, ..Builder::default() };
        }
        if reported.elapsed() >= PROGRESS_LOG_INTERVAL {
            reported = Instant::now();
            tracing::info!(parts_done = part, parts_total = starts.len(), "building the key index");
        }
    }
    let lease_attachments = builder.leases.into_iter().map(|(key, lease)| (lease, key.into())).collect();
    Ok((Keys { lease_attachments, ..builder.keys }, blocks))
}

#[derive(Default)]
struct Builder {
    keys: Keys,
    /// The lease of each existing key that has one.
    leases: BTreeMap<Box<[u8]>, i64>,
    /// Total length of the keys in `leases`, in bytes.
    leased_key_bytes: usize,
    /// Memory that the leases will need without their keys, in bytes.
    lease_bytes: u64,
    summed_from: i64,
}

impl Builder {
    /// Returns the sum of `cost` over the keys that have a lease, as if all had the same length.
    fn attachments_bytes(&self, cost: fn(usize) -> u64) -> u64 {
        self.leases.len() as u64 * cost(self.leased_key_bytes / self.leases.len().max(1))
    }

    /// Returns the figure that the share of the keys limits, without `lease_bytes`.
    fn peak_bytes(&self) -> u64 {
        self.keys.index.start_bytes() + self.attachments_bytes(|length| attachment_bytes(length, 0))
    }

    fn used_bytes(&self) -> u64 {
        self.keys.index.memory_bytes() + self.attachments_bytes(found_attachment_bytes)
    }

    fn exceeds(&self, shares: Shares) -> bool {
        MemoryAccount::is_too_small(shares, self.peak_bytes() + self.lease_bytes, self.used_bytes() + self.lease_bytes)
    }

    /// Adds the newest revision of a key.
    fn add(&mut self, &StoredRevision { key, state, lease }: &StoredRevision<'_>) {
        let Keys { index, sums, last_put, .. } = &mut self.keys;
        let main = state.revision().main;
        if let Some(replaced) = index.get(key, i64::MAX) {
            sums.live = sums.live.wrapping_sub(replaced.term());
        }
        if !state.is_tombstone() {
            sums.live = sums.live.wrapping_add(state.term());
            *last_put = main;
        }
        if main >= self.summed_from {
            sums.add_changes(checksum::block_of(main).0, [(main, state.term())]);
        }
        if lease == 0 {
            self.leased_key_bytes -= self.leases.remove(key).map_or(0, |_| key.len());
        } else if self.leases.insert(key.into(), lease).is_none() {
            self.leased_key_bytes += key.len();
        }
        index.record(key, state);
    }
}
