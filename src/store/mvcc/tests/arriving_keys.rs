//! Tests that a snapshot which is read while it arrives gives the same state as a read of its file.

use std::fs;

use super::{
    checksums::{commit, compact, snapshot},
    restore_in_order::{describe, write_at_random},
    *,
};
use crate::base::memory::{MemoryAccount, Use};

/// A snapshot with old leaves in its free pages, and with leaves of many pages.
struct Transfer {
    dir: tempfile::TempDir,
    store: Store,
    bytes: Vec<u8>,
    leaves: bolt::LeafPages,
}

impl Transfer {
    fn new(seed: u64) -> Transfer {
        let (dir, _, store) = fresh();
        for round in 0..4 {
            write_at_random(&store, 4 * seed + round, 300);
            put(&store, "key-7", &"large".repeat(30_000));
            commit(&store);
        }
        compact(&store, 500).unwrap();
        let (bytes, leaves) = (snapshot(&store).unwrap(), store.snapshot().unwrap().key_leaves().unwrap());
        Transfer { dir, store, bytes, leaves }
    }

    fn collect(&self, bytes: &[u8], part_bytes: usize, mut edit: impl FnMut(&mut Vec<u64>)) -> Option<ArrivingKeys> {
        let mut parts = bytes.chunks(part_bytes).zip((0..).step_by(part_bytes));
        parts.try_fold(ArrivingKeys::new(self.store.memory()), |keys, (part, offset)| {
            let mut leaves = self.leaves.within(offset, part.len() as u64);
            edit(&mut leaves);
            keys.read(part, &leaves)
        })
    }

    /// Returns the state and the size of the pages in use, and true if the file was read again.
    fn open(&self, bytes: &[u8], keys: Option<ArrivingKeys>) -> Result<((String, u64), bool), MvccError> {
        let path = self.dir.path().join("copy");
        fs::write(&path, bytes).unwrap();
        let file = self.store.open_replacement(&RealDisk, &path, keys)?;
        Ok(((describe(&file.contents), file.db.size_in_use_bytes()), file.is_read_again))
    }
}

#[test]
fn parts_of_any_size_give_the_state_and_the_free_pages_of_the_file() {
    for seed in 0..3 {
        let transfer = Transfer::new(seed);
        let (expected, _) = transfer.open(&transfer.bytes, None).unwrap();
        for part_bytes in [1 << 10, 4 << 10, 128 << 10, 1 << 30] {
            let keys = transfer.collect(&transfer.bytes, part_bytes, |_| {});
            assert!(transfer.store.memory().used(Use::Apply) > 0);
            assert!(transfer.open(&transfer.bytes, keys).unwrap() == (expected.clone(), false), "{seed}, {part_bytes}");
            assert_eq!(transfer.store.memory().used(Use::Apply), 0);
        }
    }
}

#[test]
fn wrong_page_numbers_of_the_sender_only_cause_another_read() {
    let (transfer, mut random) = (Transfer::new(1), fastrand::Rng::with_seed(1));
    let (expected, _) = transfer.open(&transfer.bytes, None).unwrap();
    let pages = transfer.bytes.len() as u64 / 4_096;
    for _ in 0..40 {
        let keys = transfer.collect(&transfer.bytes, 1 << 30, |leaves| {
            let page = [random.u64(..pages), random.u64(..)][usize::from(random.u8(..8) == 0)];
            match leaves.binary_search(&page) {
                Ok(at) if random.bool() => drop(leaves.remove(at)),
                Ok(at) | Err(at) => leaves.insert(at, page),
            }
        });
        assert!(transfer.open(&transfer.bytes, keys).unwrap() == (expected.clone(), true));
    }
}

#[test]
fn damage_is_found_as_by_a_read_of_the_file() {
    let (transfer, mut random) = (Transfer::new(2), fastrand::Rng::with_seed(2));
    let mut refused = 0;
    for _ in 0..150 {
        let mut bytes = transfer.bytes.clone();
        // Most of the structure is at the beginning of a page.
        let page_bytes = if random.bool() { 64 } else { 4_096 };
        let at = random.usize(2..bytes.len() / 4_096) * 4_096 + random.usize(..page_bytes);
        bytes[at] ^= 1 << random.u8(..8);
        let state = |keys| transfer.open(&bytes, keys).ok().map(|(state, _)| state);
        let expected = state(None);
        assert!(state(transfer.collect(&bytes, 128 << 10, |_| {})) == expected, "byte {at}");
        refused += usize::from(expected.is_none());
    }
    assert!(refused > 30, "{refused}");
}

#[test]
fn a_member_without_memory_for_the_records_gives_them_up() {
    let (transfer, memory) = (Transfer::new(3), MemoryAccount::new(128 << 20));
    let leaves = transfer.leaves.within(0, transfer.bytes.len() as u64);
    assert!(ArrivingKeys::new(&memory).read(&transfer.bytes, &leaves).is_some());
    let keys = ArrivingKeys::new(&memory);
    memory.report_stored(Use::Keys, 100 << 20, 100 << 20);
    assert!(keys.read(&transfer.bytes, &leaves).is_none() && memory.used(Use::Apply) == 0);
}
