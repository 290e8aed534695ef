//! Tests with single flipped bits in a data file. Every operation on the file must terminate. The file must either read
//! as before, or fail with an error. After an error, `check` must report damage too.
//!
//! The one exception is a damaged newest meta page: the previous commit is read, and `check` names the page.
//!
//! `REVGATE_BITFLIPS` is the number of flips, and `REVGATE_BITFLIPS_SEED` the seed that selects them.

use std::{collections::HashMap, ops::ControlFlow, thread};

use fastrand::Rng;

use super::*;
use crate::store::mvcc::{ChangeSet, RangeQuery};

const FLIPS_DEFAULT: usize = 60;
const SEED_DEFAULT: u64 = 4;
/// Longest time that all operations on a file with a flipped bit may take.
const FLIP_MAX: Duration = Duration::from_secs(60);
const PAGE_BYTES: usize = 4096;

/// All data that can be read from a store.
#[derive(Debug, PartialEq)]
struct Reading {
    revisions: (i64, i64),
    pairs: Vec<Vec<crate::base::proto::mvccpb::KeyValue>>,
    changes: Vec<String>,
    buckets: Vec<Vec<(Bytes, Bytes)>>,
    leased: Vec<(i64, Bytes)>,
}

fn change_text(set: &ChangeSet) -> String {
    format!("{} {:?}", set.revision, set.changes)
}

fn read_all(path: &Path) -> Result<(Store, Reading), String> {
    let (store, restored) = open(path)?;
    let said = |error: crate::store::mvcc::MvccError| error.to_string();
    let (first, last) = (store.compact_revision(), store.revision());
    let mut pairs = Vec::new();
    for at in 0..4 {
        let revision = first + (last - first) / 3 * at;
        let query = RangeQuery { revision, ..RangeQuery::all(everything()) };
        let mut cursor = store.range(&query).map_err(said)?;
        let mut found = Vec::new();
        while cursor.next_chunk(100, &mut |kv| found.push(kv.to_owned())).map_err(said)? {}
        pairs.push(found);
    }
    let changes = store.changes_since(first.max(1), usize::MAX, usize::MAX).map_err(said)?;
    let mut read = Vec::new();
    for bucket in
        [buckets::LEASE, buckets::ALARM, buckets::MEMBERS, buckets::AUTH, buckets::AUTH_USERS, buckets::AUTH_ROLES]
    {
        read.push(store.bucket_pairs(bucket).map_err(said)?);
    }
    store.hash_keys(0).map_err(said)?;
    let reading = Reading {
        revisions: (first, last),
        pairs,
        changes: changes.iter().map(change_text).collect(),
        buckets: read,
        leased: restored.lease_attachments,
    };
    Ok((store, reading))
}

/// Writes, compacts, closes and reopens the store. The operations may fail, but they must terminate.
fn write_on(store: &Store, path: &Path) -> Result<(), String> {
    let said = |error: crate::store::mvcc::MvccError| error.to_string();
    for number in (0..KEYS + 20).step_by(9) {
        let mut txn = store.write();
        txn.get(&key(number)).map_err(said)?;
        txn.get(&key(number + 1)).map_err(said)?;
        txn.put(key(number), Bytes::from_static(b"written after"), 0).map_err(said)?;
        txn.delete_range(&KeyRange::Single(key(number + 1))).map_err(said)?;
        txn.end();
    }
    store.end_entry(LogPosition { term: 1, index: 4 });
    flush(store)?;
    compact(store, store.revision() - 5)?;
    store.close().map_err(said)?;
    let (store, _) = read_all(path)?;
    store.close().map_err(said)
}

/// A data file and its expected contents.
struct Sample {
    name: &'static str,
    bytes: Vec<u8>,
    truth: Reading,
    /// Contents after the previous commit.
    before: Option<Reading>,
    /// True for bytes of a key or value, and for the lengths of the last element in a page.
    is_pair: Vec<bool>,
}

impl Sample {
    fn make(name: &'static str, dir: &Path, cleanly: bool) -> Sample {
        let path = sample(dir, cleanly);
        let bytes = std::fs::read(&path).unwrap();
        let checked = check_file(&disk(), &path).unwrap();
        assert_eq!(checked.findings, []);
        let is_pair = pair_bytes(&path, &bytes);
        let reading = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            read_all(&path).map(|(_, reading)| reading)
        };
        let truth = reading(&bytes).unwrap();
        let newest = if txid(&bytes[PAGE_BYTES..]) > txid(&bytes) { PAGE_BYTES } else { 0 };
        let mut without = bytes.clone();
        without[newest + 16] ^= 1;
        let before = reading(&without).ok();
        Sample { name, bytes, truth, before, is_pair }
    }

    /// Returns a random bit, preferably one in the structure of a page.
    fn pick(&self, rng: &mut Rng) -> usize {
        loop {
            let bit = rng.usize(..self.bytes.len() * 8);
            if rng.bool() || !self.is_pair[bit / 8] && (bit / 8) % PAGE_BYTES < 1_000 {
                return bit;
            }
        }
    }

    fn try_flip(&self, path: &Path, bit: usize, ends: &mut HashMap<&'static str, u64>) {
        let (at, page) = (bit / 8, bit / 8 / PAGE_BYTES);
        let what = format!("{}: bit {bit}: page {page}, byte {} of it", self.name, at % PAGE_BYTES);
        let mut flipped = self.bytes.clone();
        flipped[at] ^= 1 << (bit % 8);
        std::fs::write(path, &flipped).unwrap();

        let checked = check_file(&disk(), path);
        let named = match &checked {
            Ok(checked) => checked.findings.iter().any(|finding| finding.page.is_some()),
            Err(error) => error.to_string().contains("page"),
        };
        let _ = inspect_file(&disk(), path, 5, 2);
        let _ = snapshot_status(&disk(), path);
        let (end, store) = match read_all(path) {
            Err(error) => {
                let is_reported = checked.as_ref().map_or(true, |checked| !checked.findings.is_empty());
                assert!(is_reported, "{what}: {error}: check reports nothing");
                ("an error", None)
            }
            Ok((store, reading)) if reading == self.truth => ("as before", Some(store)),
            Ok((store, reading)) if at < 2 * PAGE_BYTES => {
                assert!(
                    Some(&reading) == self.before.as_ref() && named,
                    "{what}: neither the last commit nor that before"
                );
                ("the commit before", Some(store))
            }
            Ok(_) => panic!("{what}: something else is read, without an error"),
        };
        *ends.entry(end).or_default() += 1;
        *ends.entry(if named { "page named by check" } else { "no page named" }).or_default() += 1;
        // All reads gave an expected result, so writes must terminate too.
        if let Some(store) = store {
            let _ = write_on(&store, path);
        }
        let _ = check_file(&disk(), path);
    }
}

fn txid(page: &[u8]) -> u64 {
    u64::from_le_bytes(page[64..72].try_into().unwrap())
}

/// Marks the bytes of all keys and values. In each page, they are stored one after the other, in key order.
fn pair_bytes(path: &Path, bytes: &[u8]) -> Vec<bool> {
    let mut is_pair = vec![false; bytes.len()];
    let mut reached: HashMap<u64, usize> = HashMap::new();
    let tx = Db::open_read_only(&disk(), path).unwrap();
    let mut on_pair = |pair: bolt::CheckedPair<'_>| {
        let wanted = [pair.key, pair.value].concat();
        let from = *reached.entry(pair.page).or_insert(pair.page as usize * PAGE_BYTES + 16);
        let found = bytes[from..].windows(wanted.len()).position(|window| window == wanted).unwrap() + from;
        is_pair[found..found + wanted.len()].fill(true);
        let page = pair.page as usize * PAGE_BYTES;
        let count = u16::from_le_bytes(bytes[page + 10..page + 12].try_into().unwrap()) as usize;
        let last = page + 16 + 16 * (count - 1);
        is_pair[last + 8..last + 16].fill(true);
        reached.insert(pair.page, found + wanted.len());
    };
    tx.check_file(&mut on_pair, &mut |damage| panic!("{damage}")).unwrap();
    is_pair
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect(name))
}

#[test]
#[ignore = "takes several seconds: .ci/run bitflips"]
fn detects_flipped_bits_that_change_the_data() {
    let flips = number("REVGATE_BITFLIPS").map_or(FLIPS_DEFAULT, |flips| flips as usize);
    let mut rng = Rng::with_seed(number("REVGATE_BITFLIPS_SEED").unwrap_or(SEED_DEFAULT));
    let (begun, progress) = mpsc::channel();
    let worker = thread::spawn(move || {
        let dir = temp_dir();
        let samples = [Sample::make("closed", dir.path(), true), {
            std::fs::remove_file(dir.path().join("db")).unwrap();
            Sample::make("killed", dir.path(), false)
        }];
        let path = dir.path().join("flipped");
        let mut ends = HashMap::new();
        for number in 0..flips {
            let sample = &samples[number % 2];
            let bit = sample.pick(&mut rng);
            begun.send(ControlFlow::Continue((sample.name, bit))).unwrap();
            sample.try_flip(&path, bit, &mut ends);
        }
        begun.send(ControlFlow::Break(ends)).unwrap();
    });
    let mut last = None;
    let ends = loop {
        crate::base::clock::watchdog::arm();
        match progress.recv_timeout(FLIP_MAX) {
            Ok(ControlFlow::Continue(flip)) => last = Some(flip),
            Ok(ControlFlow::Break(ends)) => break ends,
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("hangs after {last:?}"),
            Err(mpsc::RecvTimeoutError::Disconnected) => {
                eprintln!("the last flip was {last:?}");
                std::panic::resume_unwind(worker.join().unwrap_err());
            }
        }
    };
    worker.join().unwrap();
    println!("{flips} flips: {ends:?}");
}
