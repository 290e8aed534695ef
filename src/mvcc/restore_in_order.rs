//! Builds the key index in the order of the file, for a member with little memory.
//!
//! This method reads each page once, and needs no more memory than the finished index. It uses only one thread.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;

use super::{
    MvccError, checksum,
    key_scan::{Keys, PROGRESS_LOG_INTERVAL, Verified, marked, part_starts, scan_part},
    key_sort::StoredRevision,
    values::KeyBucket,
    verify::ScannedBlocks,
};
use crate::{bolt, memory};

/// Reads bucket `key`, and sums the changes from `summed_from` on. Warns if the keys need more than `memory_bytes`.
pub(super) fn read(tx: &bolt::ReadTx, summed_from: i64, memory_bytes: u64) -> Result<(Keys, Verified), MvccError> {
    let (keys, blocks) = read_once(tx, summed_from, memory_bytes, &[])?;
    let verified = Verified::new(tx, &blocks)?;
    if verified.damaged.is_empty() {
        return Ok((keys, verified));
    }
    // Damaged values are known only after the whole scan.
    drop(keys);
    let (keys, _) = read_once(tx, summed_from, memory_bytes, &verified.damaged)?;
    Ok((keys, verified))
}

fn read_once(
    tx: &bolt::ReadTx,
    summed_from: i64,
    memory_bytes: u64,
    damaged: &[i64],
) -> Result<(Keys, ScannedBlocks), MvccError> {
    let bucket = KeyBucket::open(tx)?;
    let starts = part_starts(&bucket)?;
    let mut builder = Builder { summed_from, ..Builder::default() };
    let mut blocks = ScannedBlocks::default();
    let mut reported = Instant::now();
    let mut has_warned = false;
    for (part, start) in starts.iter().enumerate() {
        let mut add = |stored: StoredRevision<'_>| {
            builder.add(&StoredRevision { state: marked(stored.state, damaged), ..stored });
        };
        scan_part(&bucket, start, starts.get(part + 1).copied(), &mut blocks, &mut add)?;
        let key_bytes = builder.keys.index.start_bytes();
        // The process may be killed before the last part, so the warning estimates the rest.
        if !has_warned && key_bytes > memory::with_tolerance(memory_bytes) {
            memory::warn_of_small_limit(key_bytes / (part as u64 + 1) * starts.len() as u64);
            has_warned = true;
        }
        if reported.elapsed() >= PROGRESS_LOG_INTERVAL {
            reported = Instant::now();
            tracing::info!(parts_done = part, parts_total = starts.len(), "building the key index");
        }
    }
    let lease_attachments = builder.leases.into_iter().map(|(key, lease)| (lease, key)).collect();
    Ok((Keys { lease_attachments, ..builder.keys }, blocks))
}

#[derive(Default)]
struct Builder {
    keys: Keys,
    /// The lease of each existing key that has one.
    leases: BTreeMap<Bytes, i64>,
    summed_from: i64,
}

impl Builder {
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
            self.leases.remove(key);
        } else {
            self.leases.insert(Bytes::copy_from_slice(key), lease);
        }
        index.record(key, state);
    }
}
