//! Opening of a file: creates missing buckets, reads the compaction marks and builds the key index from bucket `key`.
//!
//! Several threads scan parts of the bucket, and divide the revisions by key into ranges. Then each thread builds the
//! index for a range of keys. The scan verifies every record, so damaged records are found here and not on a later read.
//!
//! That method reads each key several times: from the page cache if the file is small, and otherwise from a copy. If
//! the memory cannot hold the keys, `restore_in_order` builds the index instead.

pub(super) mod arriving_keys;
pub(super) mod census;
pub(super) mod in_order;
pub(super) mod index_file;
pub(super) mod key_scan;
pub(super) mod key_sort;
pub(super) mod saved_index;

use std::{
    iter,
    num::NonZero,
    panic::resume_unwind,
    sync::atomic::{AtomicU64, AtomicUsize, Ordering},
    thread,
    time::Instant,
};

use bytes::Bytes;

use self::{
    key_scan::{
        IndexMemory, Keys, KeysWanted, PARTS_PER_THREAD_MIN, PROGRESS_LOG_INTERVAL, RESTORE_THREADS_MAX, Verified,
        marked, part_starts, scan_part,
    },
    key_sort::{CopiedKeys, ScannedRevisions, StoredRevision, sort_by_key},
};
use super::{
    LogPosition, MvccError, Revision,
    buckets::{self, STORAGE_VERSION},
    index::{Index, Part, REVISION_START_BYTES},
    jumps::Jumps,
    key_value::stored_key,
    revision::REVISION_MAX,
};
use crate::{
    base::{
        memory::{
            LIMIT_BYTES_MIN, Share,
            costs::{LEASE_PEAK_BYTES, found_attachment_bytes},
        },
        sync::Mutex,
    },
    store::{
        bolt,
        mvcc::{
            backup::tables::{self, Tables, table_of},
            integrity::{
                checksum,
                digest::{Digests, KeySums},
                stored_sums::{StoredSums, Sums},
                verify::{self, ScannedBlocks},
            },
            read::values::KeyBucket,
        },
    },
};

/// The sort reads keys through the page cache only if its memory is at least this many times the size of the file.
const CACHED_FILE_DIVISOR: u64 = 2;
/// Maximum number of keys from which the ranges of the threads are chosen. Each can cost a read from the disk.
const SAMPLES_MAX: usize = 256;
/// Maximum length of the start of a key that such a sample holds, in bytes.
const SAMPLE_BYTES_MAX: usize = 1_024;
/// A thread checks the memory of the sort whenever its revisions have grown by this size, in bytes.
const CHECK_STEP_BYTES: u64 = 256 << 10;

/// State found in the file when it was opened.
#[derive(Debug)]
pub(crate) struct Restored {
    /// Position of the last log entry in the file.
    pub(crate) position: LogPosition,
    /// Existing keys with a lease, as (lease ID, key).
    pub(crate) lease_attachments: Vec<(i64, Bytes)>,
}

/// The state of a store as read from its file.
pub(super) struct Contents {
    pub(super) restored: Restored,
    pub(super) index: Index,
    pub(super) current_revision: i64,
    pub(super) last_put: i64,
    /// The compact revision; -1 if there was no compaction.
    pub(super) compact_revision: i64,
    /// Revision of a compaction that was scheduled but not finished.
    pub(super) unfinished_compaction: Option<i64>,
    pub(super) jumps: Jumps,
    pub(super) key_sums: KeySums,
    /// Revision from which on the sums cover the changes. It is above the compact revision in an incomplete copy.
    pub(super) summed_from: i64,
    pub(super) stored_sums: StoredSums,
    pub(super) digests: Digests,
    /// The first damaged value, if there is one. The index has a wrong checksum for each of them.
    pub(super) damage: Option<MvccError>,
    /// Estimated memory of the keys if the file was only verified, in bytes. The index and its sums are then empty.
    pub(super) omitted_bytes: Option<u64>,
}

/// Creates missing buckets and writes the storage version. Fails if the file is newer than this program.
pub(super) fn prepare(db: &bolt::Db) -> Result<(), MvccError> {
    let tx = db.read()?;
    verify::check_bucket_names(&tx)?;
    let version = meta(&tx, buckets::STORAGE_VERSION_KEY)?.map(|text| String::from_utf8_lossy(text).into_owned());
    if let Some(found) = version.as_ref().filter(|found| is_too_new(found)) {
        return Err(MvccError::TooNew { found: found.clone() });
    }
    let mut is_complete = version.as_deref() == Some(STORAGE_VERSION);
    for name in buckets::ALL {
        is_complete &= tx.bucket(name)?.is_some();
    }
    drop(tx);
    if is_complete {
        return Ok(());
    }
    let mut tx = db.write()?;
    for name in buckets::ALL {
        tx.create_bucket_if_missing(name)?;
    }
    tx.put(buckets::META, buckets::STORAGE_VERSION_KEY, STORAGE_VERSION.as_bytes())?;
    tx.commit()?;
    Ok(())
}

/// Returns true if the major and minor version are newer than [`STORAGE_VERSION`]. An invalid version counts as old.
fn is_too_new(version: &str) -> bool {
    let numbers = |text: &str| {
        let mut parts = text.split('.').map(|part| part.parse::<u64>().unwrap_or(0));
        (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
    };
    numbers(version) > numbers(STORAGE_VERSION)
}

/// Returns the newest revision in the file: the revision of the last change or of a compaction, but at least 1.
pub(super) fn newest_revision(tx: &bolt::ReadTx) -> Result<i64, MvccError> {
    let mut newest = 1;
    if let Some(bucket) = tx.bucket(buckets::KEY)? {
        let mut cursor = bucket.cursor();
        if let Some((name, _)) = cursor.last()? {
            let revision = Revision::decode(name).ok_or_else(|| MvccError::misnamed(name).in_page(cursor.page()))?;
            newest = revision.0.main.max(newest);
        }
    }
    for name in [buckets::SCHEDULED_COMPACTION, buckets::FINISHED_COMPACTION] {
        newest = compaction_mark(tx, name)?.unwrap_or(1).max(newest);
    }
    Ok(newest)
}

/// Prepares, reads and verifies the whole file.
pub(super) fn open_within(db: &bolt::Db, memory: IndexMemory) -> Result<Contents, MvccError> {
    open_known(db, memory, &mut |_| None)
}

/// Like [`open_within`], but reads bucket `key` only if `known` cannot provide its keys.
pub(super) fn open_known(
    db: &bolt::Db,
    memory: IndexMemory,
    known: &mut dyn FnMut(KeysWanted<'_>) -> Option<(Keys, Verified)>,
) -> Result<Contents, MvccError> {
    // A write would break the seal, and with it hide the damage.
    if db.read()?.is_sealed() {
        verify::verify_small_buckets(&db.read()?)?;
        KeyBucket::open(&db.read()?)?;
    }
    prepare(db)?;
    let tx = db.read()?;
    let totals = verify::verify_small_buckets(&tx)?;
    let finished = compaction_mark(&tx, buckets::FINISHED_COMPACTION)?;
    let scheduled = compaction_mark(&tx, buckets::SCHEDULED_COMPACTION)?;
    let position = position(&tx)?;
    let started = Instant::now();
    let current_revision = newest_revision(&tx)?;
    if current_revision > REVISION_MAX {
        let what = format!("it is above the highest revision, {REVISION_MAX}");
        return Err(MvccError::damaged(Revision { main: current_revision, sub: 0 }, what));
    }
    let compact_revision = finished.max(scheduled).unwrap_or(-1);
    let summed_from = compact_revision.max(stored_gaps_below(&tx)?.unwrap_or(-1));
    let mut leases = 0;
    visit_pairs(&tx, buckets::LEASE, &mut |_, _| leases += 1)?;
    let sort_bytes = match memory {
        IndexMemory::Start(shares) => shares.bytes(Share::Keys).checked_sub(leases * LEASE_PEAK_BYTES),
        // The index is built while the sorted revisions still exist.
        IndexMemory::Within(bytes) => bytes.checked_sub(leases * LEASE_PEAK_BYTES).map(|bytes| bytes / 3 * 2),
        IndexMemory::InOrder => None,
    };
    let mut unwarned = if let IndexMemory::Start(shares) = memory { Some(shares) } else { None };
    // Such a limit may not even hold the share of the keys.
    if let Some(shares) = unwarned.take_if(|shares| shares.limit() < LIMIT_BYTES_MIN) {
        census::warn_of_small_limit(&tx, leases, shares)?;
    }
    let wanted = KeysWanted { tx: &tx, summed_from, sort_bytes: sort_bytes.unwrap_or(0), leases, unwarned };
    let sorted = match known(wanted) {
        None => sort_bytes.map(|bytes| read_sorted(&tx, summed_from, bytes)).transpose()?.flatten(),
        known => known,
    };
    let (keys, Verified { blocks, damaged }) = match sorted {
        Some(read) => read,
        None => in_order::read(&wanted, memory)?,
    };
    let Keys { index, lease_attachments, sums: key_sums, last_put, omitted_bytes } = keys;
    if started.elapsed() >= PROGRESS_LOG_INTERVAL {
        tracing::info!(keys = index.len(), took = ?started.elapsed(), "key index built");
    }
    Ok(Contents {
        restored: Restored { position, lease_attachments },
        current_revision,
        compact_revision,
        unfinished_compaction: scheduled.filter(|scheduled| Some(*scheduled) > finished),
        index,
        last_put,
        jumps: Jumps::of_file(&tx)?,
        key_sums,
        summed_from,
        stored_sums: StoredSums::new(Sums { blocks, totals }, tx.is_sealed()),
        digests: Digests::read(&tx)?,
        damage: damaged.first().map(|main| MvccError::damaged_value(Revision { main: *main, sub: 0 })),
        omitted_bytes,
    })
}

/// Returns the revision below which the history in a file has gaps, if the file is an incomplete copy.
fn stored_gaps_below(tx: &bolt::ReadTx) -> Result<Option<i64>, MvccError> {
    let Some(bucket) = tx.bucket(buckets::CLUSTER)? else { return Ok(None) };
    // `members` owns the record, and reports one that cannot be read.
    let record =
        bucket.get(buckets::FOLLOWING)?.and_then(|json| serde_json::from_slice::<serde_json::Value>(json).ok());
    Ok(record.and_then(|record| record["gaps_below"].as_i64()))
}

/// Returns the position of the last log entry in the file.
pub(crate) fn position(tx: &bolt::ReadTx) -> Result<LogPosition, MvccError> {
    Ok(LogPosition { term: number(tx, buckets::TERM)?, index: number(tx, buckets::CONSISTENT_INDEX)? })
}

/// Returns all pairs of a small bucket.
pub(super) fn bucket_pairs(tx: &bolt::ReadTx, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
    let mut pairs = Vec::new();
    visit_pairs(tx, bucket, &mut |key, value| {
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
    })?;
    Ok(pairs)
}

/// Like [`bucket_pairs`], without copies.
pub(super) fn visit_pairs(
    tx: &bolt::ReadTx,
    bucket: &[u8],
    visit: &mut dyn FnMut(&[u8], &[u8]),
) -> Result<(), MvccError> {
    let Some(bucket) = tx.bucket(bucket)? else { return Ok(()) };
    let mut cursor = bucket.cursor();
    while let Some((key, value)) = cursor.next()? {
        if cursor.is_bucket() {
            let what = format!("{} is a bucket inside a bucket", key.escape_ascii());
            return Err(MvccError::damaged(Revision::default(), what).in_page(cursor.page()));
        }
        visit(key, value);
    }
    Ok(())
}

pub(crate) fn read_tables(tx: &bolt::ReadTx) -> Result<Tables, MvccError> {
    let mut tables = Tables::new();
    for bucket in tables::BUCKETS {
        let pairs = bucket_pairs(tx, bucket)?.into_iter();
        tables.extend(pairs.filter_map(|(key, value)| Some(((table_of(bucket, &key)?, key), value))));
    }
    Ok(tables)
}

pub(super) fn meta<'tx>(tx: &'tx bolt::ReadTx, name: &[u8]) -> Result<Option<&'tx [u8]>, MvccError> {
    match tx.bucket(buckets::META)? {
        Some(bucket) => Ok(bucket.get(name)?),
        None => Ok(None),
    }
}

pub(super) fn compaction_mark(tx: &bolt::ReadTx, name: &[u8]) -> Result<Option<i64>, MvccError> {
    let Some(stored) = meta(tx, name)? else { return Ok(None) };
    match Revision::decode(stored) {
        Some((revision, false)) => Ok(Some(revision.main)),
        _ => Err(damaged_mark(name)),
    }
}

fn number(tx: &bolt::ReadTx, name: &[u8]) -> Result<u64, MvccError> {
    let Some(stored) = meta(tx, name)? else { return Ok(0) };
    stored.try_into().map(u64::from_be_bytes).map_err(|_| damaged_mark(name))
}

fn damaged_mark(name: &[u8]) -> MvccError {
    let what = format!("{} in bucket meta has the wrong form", String::from_utf8_lossy(name));
    MvccError::damaged(Revision::default(), what)
}

/// The parts of bucket `key`. Each thread takes the next part when it has finished one, so no thread waits for a slower
/// one.
struct Parts<'tx> {
    bucket: KeyBucket<'tx>,
    /// First name of each part. Empty for the first part, which begins at the start of the bucket.
    starts: Vec<&'tx [u8]>,
    taken: AtomicUsize,
    copied: CopiedKeys,
    /// Memory that the scanned parts need for the sort, in bytes.
    sorted_bytes: AtomicU64,
    sorted_bytes_max: u64,
    reported: Mutex<Instant>,
}

/// Stored revisions, as one list for each range of keys.
pub(super) type Ranges<'tx> = Vec<Vec<StoredRevision<'tx>>>;

/// Reads bucket `key` on several threads, and sums the changes from `summed_from` on. Returns `None` if that needs more
/// than `memory_bytes`.
fn read_sorted(tx: &bolt::ReadTx, summed_from: i64, memory_bytes: u64) -> Result<Option<(Keys, Verified)>, MvccError> {
    let Some((mut lists, blocks)) = scan(tx, memory_bytes)? else { return Ok(None) };
    let mut scanned: Vec<Ranges<'_>> =
        lists.iter_mut().map(|ranges| ranges.iter_mut().map(ScannedRevisions::take).collect()).collect();
    let verified = Verified::new(tx, &blocks)?;
    for stored in scanned.iter_mut().flatten().flatten().take_while(|_| !verified.damaged.is_empty()) {
        stored.state = marked(stored.state, &verified.damaged);
    }
    Ok(Some((index_scanned(&scanned, summed_from), verified)))
}

/// Builds the index with one thread for each range of keys, and sums the changes from `summed_from` on.
pub(super) fn index_scanned(scanned: &[Ranges<'_>], summed_from: i64) -> Keys {
    let (index, lease_attachments, live) = build_index(scanned);
    let sums = sum_history(scanned, summed_from, live);
    // Each list is in the order of the file.
    let last_puts = scanned.iter().flatten().filter_map(|list| list.iter().rfind(|each| !each.state.is_tombstone()));
    let last_put = last_puts.map(|stored| stored.state.revision().main).max().unwrap_or(0);
    Keys { index, lease_attachments, sums, last_put, omitted_bytes: None }
}

/// The revisions that each thread has found, and the sums of all.
type Scanned<'tx> = (Vec<Vec<ScannedRevisions<'tx>>>, ScannedBlocks);

/// Reads bucket `key`. Returns `None` as soon as the revisions need more than `memory_bytes`.
fn scan(tx: &bolt::ReadTx, memory_bytes: u64) -> Result<Option<Scanned<'_>>, MvccError> {
    let bucket = KeyBucket::open(tx)?;
    let starts = part_starts(&bucket)?;
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = processors.min(RESTORE_THREADS_MAX).min(starts.len() / PARTS_PER_THREAD_MIN).max(1);
    let file_bytes = tx.snapshot_bytes();
    let (copied, sorted_bytes_max) = if file_bytes <= memory_bytes / CACHED_FILE_DIVISOR {
        (CopiedKeys::OfLargePairs, memory_bytes - file_bytes)
    } else {
        (CopiedKeys::All, memory_bytes)
    };
    let parts = Parts {
        bucket,
        starts,
        taken: AtomicUsize::new(0),
        copied,
        sorted_bytes: AtomicU64::new(0),
        sorted_bytes_max,
        reported: Mutex::new(Instant::now()),
    };
    let bounds = parts.range_bounds(threads);
    let outcomes = run_on_threads(threads, || parts.scan(&bounds));
    // If several records are damaged, report the first.
    if let Some((_, error)) = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).min_by_key(|(part, _)| *part)
    {
        return Err(error.clone());
    }
    if parts.exceeds_memory() {
        return Ok(None);
    }
    let (scanned, sums): (Vec<_>, Vec<_>) = outcomes.into_iter().flatten().unzip();
    let mut blocks = ScannedBlocks::default();
    sums.into_iter().for_each(|sums| blocks.merge(sums));
    Ok(Some((scanned, blocks)))
}

/// Builds the index. Also returns the existing keys with a lease, and the sum over all existing keys.
fn build_index(scanned: &[Ranges<'_>]) -> (Index, Vec<(i64, Bytes)>, u64) {
    let (ranges, next) = (scanned.first().map_or(0, Vec::len), AtomicUsize::new(0));
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|range| *range < ranges);
    let built = run_on_threads(ranges, || {
        iter::from_fn(take).map(|range| (range, build_part(scanned, range))).collect::<Vec<_>>()
    });
    let mut built: Vec<_> = built.into_iter().flatten().collect();
    built.sort_by_key(|(range, _)| *range);
    let (parts, attachments, sums): (Vec<Part>, Vec<Vec<_>>, Vec<u64>) =
        built.into_iter().map(|(_, part)| part).collect();
    let attachments = attachments.into_iter().flatten().collect();
    (Index::from_parts(parts.into_iter()), attachments, sums.into_iter().fold(0, u64::wrapping_add))
}

/// Returns the sums over the changes from the compact revision on, and over the existing keys.
fn sum_history(scanned: &[Ranges<'_>], compact_revision: i64, live: u64) -> KeySums {
    let (mut sums, main) = (KeySums::default(), |stored: &StoredRevision<'_>| stored.state.revision().main);
    sums.live = live;
    // Each list is in the order of the file.
    for list in scanned.iter().flatten() {
        let kept = &list[list.partition_point(|stored| main(stored) < compact_revision)..];
        for block in kept.chunk_by(|a, b| checksum::block_of(main(a)).0 == checksum::block_of(main(b)).0) {
            let terms = block.iter().map(|stored| (main(stored), stored.state.term()));
            sums.add_changes(checksum::block_of(main(&block[0])).0, terms);
        }
    }
    sums
}

/// Runs `work` on several threads, including the calling one, and returns all results. If the system cannot start a
/// thread, the others must do its share.
fn run_on_threads<T: Send>(threads: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let spawn = |_| thread::Builder::new().spawn_scoped(scope, &work).ok();
        let others: Vec<_> = (1..threads).map_while(spawn).collect();
        let own = work();
        let others = others.into_iter().map(|other| other.join().unwrap_or_else(|panic| resume_unwind(panic)));
        iter::once(own).chain(others).collect()
    })
}

impl<'tx> Parts<'tx> {
    /// Returns keys that divide all keys into ranges of about the same size. Samples the first keys of parts.
    fn range_bounds(&self, ranges: usize) -> Vec<Vec<u8>> {
        // The keys are copied, because their pages may leave the page cache before they are sorted.
        let mut keys: Vec<Vec<u8>> = Vec::new();
        let step = self.starts.len().div_ceil(SAMPLES_MAX);
        for start in self.starts.iter().step_by(step).filter(|_| ranges > 1) {
            // Ignore damaged records here. The scan reports them.
            if let Ok(Some((name, encoded))) = self.bucket.cursor().seek(start)
                && let Some((revision, _)) = Revision::decode(name)
                && let Ok(key) = stored_key(revision, encoded)
            {
                keys.push(key[..key.len().min(SAMPLE_BYTES_MAX)].to_vec());
            }
        }
        keys.sort_unstable();
        (1..ranges).filter_map(|range| keys.get(keys.len() * range / ranges).cloned()).collect()
    }

    fn exceeds_memory(&self) -> bool {
        self.sorted_bytes.load(Ordering::Relaxed) > self.sorted_bytes_max
    }

    /// Scans parts until none are left, or the memory is used up. An error contains the number of the part.
    fn scan(&self, bounds: &[Vec<u8>]) -> Result<(Vec<ScannedRevisions<'tx>>, ScannedBlocks), (usize, MvccError)> {
        let mut blocks = ScannedBlocks::default();
        let mut ranges = Vec::from_iter((0..=bounds.len()).map(|_| ScannedRevisions::new(self.copied)));
        loop {
            let part = self.taken.fetch_add(1, Ordering::Relaxed);
            let Some(start) = self.starts.get(part).filter(|_| !self.exceeds_memory()) else {
                return Ok((ranges, blocks));
            };
            let end = self.starts.get(part + 1).copied();
            let (mut sorted_bytes, mut is_full) = (0, false);
            let mut add = |stored: StoredRevision<'tx>| {
                // A single part of a very large file can exceed the memory.
                if sorted_bytes >= CHECK_STEP_BYTES {
                    self.sorted_bytes.fetch_add(std::mem::take(&mut sorted_bytes), Ordering::Relaxed);
                    is_full = self.exceeds_memory();
                }
                if is_full {
                    return;
                }
                sorted_bytes += REVISION_START_BYTES + stored.key.len() as u64;
                if stored.lease != 0 {
                    sorted_bytes += found_attachment_bytes(stored.key.len());
                }
                // These copies can be as large as the index, which is built while they still exist.
                if self.copied == CopiedKeys::All && !stored.is_large_pair() {
                    sorted_bytes += stored.key.len() as u64;
                }
                ranges[bounds.partition_point(|bound| bound.as_slice() <= stored.key)].push(stored);
            };
            scan_part(&self.bucket, start, end, &mut blocks, &mut add).map_err(|error| (part, error))?;
            self.sorted_bytes.fetch_add(sorted_bytes, Ordering::Relaxed);
            if let Some(mut reported) = self.reported.try_lock()
                && reported.elapsed() >= PROGRESS_LOG_INTERVAL
            {
                *reported = Instant::now();
                tracing::info!(parts_done = part, parts_total = self.starts.len(), "building the key index");
            }
        }
    }
}

/// Builds the index for one range of keys, with the other results of [`build_index`].
fn build_part(scanned: &[Ranges<'_>], range: usize) -> (Part, Vec<(i64, Bytes)>, u64) {
    let sorted = sort_by_key(scanned.iter().flat_map(|ranges| &ranges[range]));
    let (mut attachments, mut live) = (Vec::new(), 0_u64);
    let part = Part::from_sorted(sorted.chunk_by(|a, b| a.key == b.key).map(|history| {
        let newest = history[history.len() - 1];
        if newest.lease != 0 {
            attachments.push((newest.lease, Bytes::copy_from_slice(newest.key)));
        }
        if !newest.state.is_tombstone() {
            live = live.wrapping_add(newest.state.term());
        }
        (newest.key, history.iter().map(|stored| stored.state))
    }));
    (part, attachments, live)
}
