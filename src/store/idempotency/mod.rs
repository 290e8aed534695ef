//! The table of idempotency keys: the result of each recent write that had one.
//!
//! The table is replicated. Only apply changes it, and records expire in the cluster time of the log entries. No record
//! is removed early: a full table refuses new keys. The table creates no revision, and is in no backup.

mod row;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashMap, hash_map::Entry};

use aws_lc_rs::digest::{SHA256, digest};
use prost::Message as _;

use self::row::{Id, RowKey};
use crate::{
    base::{
        error::ApiError,
        memory::costs::{IDEMPOTENCY_INDEX_BYTES, IDEMPOTENCY_ROW_BYTES},
        proto::revgatepb::{Idempotency, Receipt},
    },
    store::mvcc::{BucketWrite, MvccError, buckets},
};

/// Default and maximum life of a record, in seconds.
pub(crate) const TTL_MAX_SECS: u32 = 600;
/// A row of this size takes no further record, in bytes. Each log entry with a new record writes its row again.
const ROW_BYTES: usize = 1_024;
/// Maximum number of rows that one log entry removes.
const EXPIRED_ROWS_MAX: usize = 256;
/// Number of parts of the index. A hash table stops all writes while it doubles, so each part must be small.
const SHARDS: usize = 256;
/// The last `1 / RESERVE_SHARE` of the table is for users that hold less than is free.
const RESERVE_SHARE: u64 = 10;
/// Key of the row that stores `forgotten_secs`. No record expires at this time.
const FORGOTTEN: RowKey = RowKey { expiry_secs: 0, number: 0 };

/// The first bytes of an [`Id`].
type UserHash = [u8; 4];

#[derive(Debug)]
pub(crate) struct IdempotencyTable {
    rows: BTreeMap<RowKey, Vec<u8>>,
    index: Vec<HashMap<Id, RowKey>>,
    user_bytes: HashMap<UserHash, u64>,
    bytes: u64,
    /// Expiry of the last row that was removed.
    forgotten_secs: u32,
    /// Rows that the log entry in progress has changed or removed.
    changed: BTreeSet<RowKey>,
}

impl Default for IdempotencyTable {
    fn default() -> IdempotencyTable {
        let (rows, user_bytes, changed) = Default::default();
        IdempotencyTable { rows, index: vec![HashMap::new(); SHARDS], user_bytes, bytes: 0, forgotten_secs: 0, changed }
    }
}

/// Returns both halves of the id for the key of a user. Apply must be safe from collisions that a user makes.
pub(crate) fn id_of(user: &str, key: &[u8]) -> [u64; 2] {
    let hash = digest(&SHA256, &[&(user.len() as u64).to_be_bytes(), user.as_bytes(), key].concat());
    let [high, low] = [0, 1].map(|word| u64::from_be_bytes(hash.as_ref().as_chunks().0[word]));
    [u64::from(crc32c::crc32c(user.as_bytes())) << 32 | high & u64::from(u32::MAX), low]
}

/// Checks a stored pair. The error describes its damage.
pub(crate) fn check_record(key: &[u8], value: &[u8]) -> Result<(), String> {
    row::decode(key, value).map(drop)
}

fn id_in(request: &Idempotency) -> Id {
    (u128::from(request.id_high) << 64 | u128::from(request.id_low)).to_be_bytes()
}

/// Returns the expiry of a record that is made at a cluster time.
fn expiry_secs(request: &Idempotency, millis: u64) -> u32 {
    let secs = millis.div_ceil(1_000) + u64::from(request.ttl_secs.clamp(1, TTL_MAX_SECS));
    secs.try_into().unwrap_or(u32::MAX)
}

fn user_of(id: Id) -> UserHash {
    [id[0], id[1], id[2], id[3]]
}

fn shard_of(id: Id) -> usize {
    usize::from(id[15]) % SHARDS
}

impl IdempotencyTable {
    /// Decodes the pairs that `visit_pairs` passes on for a bucket. The inner error names a damaged record.
    pub(crate) fn read(
        visit_pairs: impl FnOnce(&[u8], &mut dyn FnMut(&[u8], &[u8])) -> Result<(), MvccError>,
    ) -> Result<Result<IdempotencyTable, String>, MvccError> {
        let (mut table, mut damage) = (IdempotencyTable::default(), None);
        visit_pairs(buckets::IDEMPOTENCY, &mut |key, value| match row::decode(key, value) {
            Ok((FORGOTTEN, secs)) => table.forgotten_secs = secs.try_into().map_or(0, u32::from_be_bytes),
            Ok((key, content)) => {
                row::records(content).for_each(|record| table.index_record(record.id, key, record.bytes));
                table.bytes += IDEMPOTENCY_ROW_BYTES;
                table.rows.insert(key, content.to_vec());
            }
            Err(what) => drop(damage.get_or_insert(what)),
        })?;
        Ok(damage.map_or(Ok(table), Err))
    }

    /// Returns the memory of the table, in bytes. It is equal on all members, and more than the size in the data file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the cluster time at which the next record expires, in milliseconds.
    pub(crate) fn next_expiry_millis(&self) -> Option<u64> {
        self.rows.first_key_value().map(|(key, _)| u64::from(key.expiry_secs) * 1_000)
    }

    /// Returns the result of an earlier request with this key.
    ///
    /// # Errors
    /// Fails if that request was a different one.
    pub(crate) fn find(&self, request: &Idempotency) -> Result<Option<Receipt>, ApiError> {
        let id = id_in(request);
        let row = self.index[shard_of(id)].get(&id).and_then(|key| self.rows.get(key));
        let Some(record) = row.and_then(|row| row::records(row).find(|record| record.id == id)) else {
            return Ok(None);
        };
        if record.fingerprint != request.fingerprint {
            return Err(ApiError::IdempotencyMismatch);
        }
        Receipt::decode(record.receipt).map(Some).map_err(|error| ApiError::Internal(format!("a receipt: {error}")))
    }

    /// Fails if a request whose key is not in the table must not be executed.
    pub(crate) fn admit(&self, request: &Idempotency) -> Result<(), ApiError> {
        // A repetition may have overtaken this request, and its record may be gone.
        if self.forgotten_secs >= expiry_secs(request, request.received_millis) {
            return Err(ApiError::RequestExpired);
        }
        let free_bytes = request.table_bytes_max.saturating_sub(self.bytes);
        let held_bytes = self.user_bytes.get(&user_of(id_in(request))).copied().unwrap_or(0);
        let has_space = free_bytes > request.table_bytes_max / RESERVE_SHARE || held_bytes < free_bytes;
        if has_space { Ok(()) } else { Err(ApiError::IdempotencyTableFull) }
    }

    /// Records the result of an admitted request, at a cluster time.
    pub(crate) fn insert(&mut self, request: &Idempotency, receipt: &Receipt, now_millis: u64) {
        let id = id_in(request);
        let key = self.open_row(expiry_secs(request, now_millis));
        let row = self.rows.entry(key).or_insert_with(|| {
            self.bytes += IDEMPOTENCY_ROW_BYTES;
            Vec::new()
        });
        let record_bytes = row::append(row, id, request.fingerprint, receipt);
        if row.len() >= ROW_BYTES {
            row.shrink_to_fit();
        }
        self.index_record(id, key, record_bytes);
        self.changed.insert(key);
    }

    /// Returns the row that takes the next record with this expiry.
    fn open_row(&self, expiry_secs: u32) -> RowKey {
        let last = self.rows.range(..=RowKey { expiry_secs, number: u32::MAX }).next_back();
        let last = last.filter(|(key, _)| key.expiry_secs == expiry_secs);
        RowKey { expiry_secs, number: last.map_or(0, |(key, row)| key.number + u32::from(row.len() >= ROW_BYTES)) }
    }

    fn index_record(&mut self, id: Id, key: RowKey, record_bytes: usize) {
        let bytes = record_bytes as u64 + IDEMPOTENCY_INDEX_BYTES;
        self.index[shard_of(id)].insert(id, key);
        *self.user_bytes.entry(user_of(id)).or_default() += bytes;
        self.bytes += bytes;
    }

    /// Removes records that have expired at a cluster time, up to a limit.
    pub(crate) fn expire(&mut self, now_millis: u64) {
        for _ in 0..EXPIRED_ROWS_MAX {
            let is_due = self.next_expiry_millis().is_some_and(|millis| millis <= now_millis);
            let Some(key) = is_due.then(|| self.remove_first_row()).flatten() else { return };
            if key.expiry_secs > self.forgotten_secs {
                self.forgotten_secs = key.expiry_secs;
                self.changed.insert(FORGOTTEN);
            }
        }
    }

    /// Removes all records.
    pub(crate) fn clear(&mut self) {
        while self.remove_first_row().is_some() {}
    }

    fn remove_first_row(&mut self) -> Option<RowKey> {
        let (key, row) = self.rows.pop_first()?;
        for record in row::records(&row) {
            let (shard, bytes) = (&mut self.index[shard_of(record.id)], record.bytes as u64 + IDEMPOTENCY_INDEX_BYTES);
            shard.remove(&record.id);
            if shard.capacity() > 3 * shard.len() + 8 {
                shard.shrink_to_fit();
            }
            if let Entry::Occupied(mut held) = self.user_bytes.entry(user_of(record.id)) {
                *held.get_mut() -= bytes;
                if *held.get() == 0 {
                    held.remove();
                }
            }
            self.bytes -= bytes;
        }
        self.bytes -= IDEMPOTENCY_ROW_BYTES;
        self.changed.insert(key);
        Some(key)
    }

    /// Returns the writes that store the changes since the last call.
    pub(crate) fn take_writes(&mut self) -> Vec<BucketWrite> {
        let write = |key: RowKey| match key {
            FORGOTTEN => key.write(Some(&self.forgotten_secs.to_be_bytes())),
            _ => key.write(self.rows.get(&key).map(Vec::as_slice)),
        };
        std::mem::take(&mut self.changed).into_iter().map(write).collect()
    }
}
