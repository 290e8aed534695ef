//! Opening of a file: creates missing buckets, reads the compaction marks and builds the key index from bucket `key`.
//!
//! Several threads scan parts of the bucket, and divide the revisions by key into ranges. Then each thread builds the
//! index for a range of keys. The scan decodes every record, so damaged records are found here and not on a later read.

use std::{
    iter,
    num::NonZero,
    panic::resume_unwind,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{
    KeyValueRef, LogPosition, MvccError, Revision,
    buckets::{self, STORAGE_VERSION},
    index::{Index, KeyState, Part},
    key_sort::{StoredRevision, sort_by_key},
    key_value::stored_key,
    revision::REVISION_MAX,
    values::KeyBucket,
};
use crate::bolt;

/// Maximum number of threads that scan a file.
const THREADS_MAX: usize = 8;
/// Minimum number of parts for each thread. With fewer parts, starting another thread costs more than it saves.
const PARTS_PER_THREAD_MIN: usize = 16;
/// Minimum number of parts of a large file: enough for all threads.
const PARTS_MIN: usize = THREADS_MAX * PARTS_PER_THREAD_MIN;
/// Interval of progress messages in the log.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// State found in the file when it was opened.
#[derive(Debug)]
pub struct Restored {
    /// Position of the last log entry in the file.
    pub position: LogPosition,
    /// Existing keys with a lease, as (lease ID, key).
    pub lease_attachments: Vec<(i64, Bytes)>,
}

/// The state of a store as read from its file.
pub(super) struct Contents {
    pub(super) restored: Restored,
    pub(super) index: Index,
    pub(super) current_revision: i64,
    /// The compact revision; -1 if there was no compaction.
    pub(super) compact_revision: i64,
    /// Revision of a compaction that was scheduled but not finished.
    pub(super) unfinished_compaction: Option<i64>,
}

/// Creates missing buckets and writes the storage version. Fails if the file is newer than this program.
pub(super) fn prepare(db: &bolt::Db) -> Result<(), MvccError> {
    let tx = db.read()?;
    if let Some((page, what)) = misnamed_bucket(&tx)? {
        return Err(MvccError::damaged(Revision::default(), what).in_page(Some(page)));
    }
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

/// Checks the list of buckets. Returns the page and a description of the damage, if there is any.
///
/// An entry that is not a bucket is damage. If a known bucket is missing, an unknown bucket is damage too: it is
/// probably the missing bucket with a damaged name, and creating the missing bucket anew would hide the damage.
pub fn misnamed_bucket(tx: &bolt::ReadTx) -> Result<Option<(u64, String)>, MvccError> {
    let (mut found, mut unknown) = (Vec::new(), None);
    let mut cursor = tx.root().cursor();
    let mut name = cursor.first()?;
    while let Some((bucket, _)) = name {
        let page = cursor.page().unwrap_or_default();
        let shown = bucket.escape_ascii();
        if !cursor.is_bucket() {
            return Ok(Some((page, format!("{shown} is in the list of buckets, but is not a bucket"))));
        }
        if buckets::ALL.contains(&bucket) {
            found.push(bucket);
        } else {
            unknown = Some((page, format!("bucket {shown} is unknown")));
        }
        name = cursor.next()?;
    }
    let missing = buckets::ALL.into_iter().find(|bucket| !found.contains(bucket));
    Ok(missing
        .zip(unknown)
        .map(|(missing, (page, what))| (page, format!("{what}, and bucket {} is missing", missing.escape_ascii()))))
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

/// Reads the whole file.
pub(super) fn read(db: &bolt::Db) -> Result<Contents, MvccError> {
    let tx = db.read()?;
    let finished = compaction_mark(&tx, buckets::FINISHED_COMPACTION)?;
    let scheduled = compaction_mark(&tx, buckets::SCHEDULED_COMPACTION)?;
    let position = position(&tx)?;
    let started = Instant::now();
    let current_revision = newest_revision(&tx)?;
    if current_revision > REVISION_MAX {
        let what = format!("it is above the highest revision, {REVISION_MAX}");
        return Err(MvccError::damaged(Revision { main: current_revision, sub: 0 }, what));
    }
    let (index, lease_attachments) = build_index(&tx)?;
    let compact_revision = finished.max(scheduled).unwrap_or(-1);
    if started.elapsed() >= REPORT_INTERVAL {
        tracing::info!(keys = index.len(), took = ?started.elapsed(), "key index built");
    }
    Ok(Contents {
        restored: Restored { position, lease_attachments },
        current_revision,
        compact_revision,
        unfinished_compaction: scheduled.filter(|scheduled| Some(*scheduled) > finished),
        index,
    })
}

/// Returns the position of the last log entry in the file.
pub fn position(tx: &bolt::ReadTx) -> Result<LogPosition, MvccError> {
    Ok(LogPosition { term: number(tx, buckets::TERM)?, index: number(tx, buckets::CONSISTENT_INDEX)? })
}

/// Returns all pairs of a small bucket.
pub(super) fn bucket_pairs(tx: &bolt::ReadTx, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, MvccError> {
    let mut pairs = Vec::new();
    let Some(bucket) = tx.bucket(bucket)? else { return Ok(pairs) };
    let mut cursor = bucket.cursor();
    while let Some((key, value)) = cursor.next()? {
        if cursor.is_bucket() {
            let what = format!("{} is a bucket inside a bucket", key.escape_ascii());
            return Err(MvccError::damaged(Revision::default(), what).in_page(cursor.page()));
        }
        pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
    }
    Ok(pairs)
}

pub(super) fn meta<'tx>(tx: &'tx bolt::ReadTx, name: &[u8]) -> Result<Option<&'tx [u8]>, MvccError> {
    match tx.bucket(buckets::META)? {
        Some(bucket) => Ok(bucket.get(name)?),
        None => Ok(None),
    }
}

fn compaction_mark(tx: &bolt::ReadTx, name: &[u8]) -> Result<Option<i64>, MvccError> {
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
    reported: Mutex<Instant>,
}

/// Stored revisions, as one list for each range of keys.
type Ranges<'tx> = Vec<Vec<StoredRevision<'tx>>>;

/// Builds the index, and lists the existing keys with a lease.
fn build_index(tx: &bolt::ReadTx) -> Result<(Index, Vec<(i64, Bytes)>), MvccError> {
    let bucket = KeyBucket::open(tx)?;
    let mut starts = bucket.split_keys(PARTS_MIN)?;
    match starts.first_mut() {
        Some(first) => *first = &[],
        None => starts.push(&[]),
    }
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = processors.min(THREADS_MAX).min(starts.len() / PARTS_PER_THREAD_MIN).max(1);
    let parts = Parts { bucket, starts, taken: AtomicUsize::new(0), reported: Mutex::new(Instant::now()) };
    let bounds = parts.range_bounds(threads);
    let outcomes = run_on_threads(threads, || parts.scan(&bounds));
    // If several records are damaged, report the first.
    if let Some((_, error)) = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).min_by_key(|(part, _)| *part)
    {
        return Err(error.clone());
    }
    let scanned: Vec<Ranges<'_>> = outcomes.into_iter().flatten().collect();
    let next = AtomicUsize::new(0);
    let take = || Some(next.fetch_add(1, Ordering::Relaxed)).filter(|range| *range <= bounds.len());
    let built = run_on_threads(threads, || {
        iter::from_fn(take).map(|range| (range, build_part(&scanned, range))).collect::<Vec<_>>()
    });
    let mut built: Vec<_> = built.into_iter().flatten().collect();
    built.sort_by_key(|(range, _)| *range);
    let (parts, attachments): (Vec<Part>, Vec<_>) = built.into_iter().map(|(_, part)| part).unzip();
    Ok((Index::from_parts(parts.into_iter()), attachments.concat()))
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
    /// Returns keys that divide all keys into ranges of about the same size. Samples the first key of each part.
    fn range_bounds(&self, ranges: usize) -> Vec<&'tx [u8]> {
        let mut keys = Vec::new();
        for start in self.starts.iter().filter(|_| ranges > 1) {
            // Ignore damaged records here. The scan reports them.
            if let Ok(Some((name, encoded))) = self.bucket.cursor().seek(start)
                && let Some((revision, _)) = Revision::decode(name)
            {
                keys.extend(stored_key(revision, encoded));
            }
        }
        keys.sort_unstable();
        (1..ranges).filter_map(|range| keys.get(keys.len() * range / ranges).copied()).collect()
    }

    /// Scans parts until none are left. An error contains the number of the part.
    fn scan(&self, bounds: &[&[u8]]) -> Result<Ranges<'tx>, (usize, MvccError)> {
        let mut ranges: Ranges<'tx> = (0..=bounds.len()).map(|_| Vec::new()).collect();
        loop {
            let part = self.taken.fetch_add(1, Ordering::Relaxed);
            let Some(start) = self.starts.get(part) else { return Ok(ranges) };
            let end = self.starts.get(part + 1).copied();
            let mut add = |stored: StoredRevision<'tx>| {
                ranges[bounds.partition_point(|bound| *bound <= stored.key)].push(stored);
            };
            scan_part(&self.bucket, start, end, &mut add).map_err(|error| (part, error))?;
            if let Some(mut reported) = self.reported.try_lock()
                && reported.elapsed() >= REPORT_INTERVAL
            {
                *reported = Instant::now();
                tracing::info!(parts_done = part, parts_total = self.starts.len(), "building the key index");
            }
        }
    }
}

/// Reads one part, from `start` up to `end`. Both bounds are names from branch pages, and every leaf must start with
/// its name in the branch page. A leaf with names on both sides of `end` is therefore damaged.
fn scan_part<'tx>(
    bucket: &KeyBucket<'tx>,
    start: &[u8],
    end: Option<&[u8]>,
    add: &mut dyn FnMut(StoredRevision<'tx>),
) -> Result<(), MvccError> {
    let mut cursor = bucket.cursor();
    let mut pair = cursor.seek_leaf(start)?;
    let mut last_page = None;
    while let Some((name, encoded)) = pair {
        if end.is_some_and(|end| name >= end) {
            if last_page == cursor.page() {
                let what = format!("{name:02x?} in bucket key is not below the names of the next page");
                return Err(MvccError::damaged(Revision::default(), what).in_page(last_page));
            }
            break;
        }
        let decoded = Revision::decode(name);
        let (revision, tombstone) = decoded.ok_or_else(|| MvccError::misnamed(name).in_page(cursor.page()))?;
        if cursor.is_bucket() {
            return Err(MvccError::damaged(revision, "is a bucket").in_page(cursor.page()));
        }
        add(decode(revision, tombstone, encoded).map_err(|error| error.in_page(cursor.page()))?);
        last_page = cursor.page();
        pair = cursor.next()?;
    }
    Ok(())
}

/// Builds the index for one range of keys, and lists its existing keys with a lease.
fn build_part(scanned: &[Ranges<'_>], range: usize) -> (Part, Vec<(i64, Bytes)>) {
    let sorted = sort_by_key(scanned.iter().flat_map(|ranges| &ranges[range]));
    let mut attachments = Vec::new();
    let part = Part::from_sorted(sorted.chunk_by(|a, b| a.key == b.key).map(|history| {
        let newest = history[history.len() - 1];
        if newest.lease != 0 {
            attachments.push((newest.lease, Bytes::copy_from_slice(newest.key)));
        }
        (newest.key, history.iter().map(|stored| stored.state))
    }));
    (part, attachments)
}

fn decode(revision: Revision, tombstone: bool, encoded: &[u8]) -> Result<StoredRevision<'_>, MvccError> {
    let kv = KeyValueRef::decode_at(revision, encoded)?;
    if tombstone {
        return Ok(StoredRevision { key: kv.key, state: KeyState::tombstone(revision), lease: 0 });
    }
    if encoded.is_empty() {
        // A revision without a change, written by a restore with a revision bump. Keep and hash it like a change of a
        // key with an empty name, which no request can address.
        return Ok(StoredRevision { key: kv.key, state: KeyState::after_put(revision, None, false), lease: 0 });
    }
    if kv.mod_revision != revision.main || kv.version < 1 || kv.create_revision < 1 {
        return Err(MvccError::damaged(revision, "invalid revisions or version"));
    }
    let state = KeyState::new(revision, kv.create_revision, kv.version, kv.lease != 0);
    Ok(StoredRevision { key: kv.key, state, lease: kv.lease })
}
