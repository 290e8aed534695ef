//! Tests of the verification of an open log.

use std::os::unix::fs::FileExt as _;

use super::*;
use crate::store::disk::sim::{Call, SimDisk};

pub(super) fn scrub(wal: &Wal, purged: u64) -> Result<u64, WalError> {
    let (mut scrub, mut total) = (wal.entry_reader().scrub(purged), 0);
    while let Some(bytes) = scrub.step()? {
        total += bytes;
    }
    Ok(total)
}

#[test]
fn a_scrub_finds_damage_in_headers_entries_and_votes() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=2);
    append(&wal, vec![LogRecord::HardState("vote".into()), LogRecord::Truncate { last_index: 1 }]).unwrap();
    fill(&wal, 2..=10);
    assert!(scrub(&wal, 0).unwrap() > 11_000);
    let path = segments(temp.path())[0].path(temp.path());
    let (bytes, file) = (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(&path).unwrap());
    for text in [&b"metadata"[..], b"vote", &[1; 100], &[2; 100]] {
        let at = bytes.windows(text.len()).position(|window| window == text).unwrap();
        file.write_all_at(&[0xff], at as u64).unwrap();
        assert!(scrub(&wal, 0).unwrap_err().is_damage() && scrub(&wal, 8).is_ok(), "{text:?}");
        file.write_all_at(&text[..1], at as u64).unwrap();
    }
}

#[test]
fn a_scrub_verifies_the_purged_start_of_a_segment_across_its_reads() {
    let temp = TempDir::new().unwrap();
    let options = Options { segment_bytes: 8 << 20, ..SMALL };
    let (wal, _) = open_on(Arc::new(SimDisk::default()), temp.path(), 1, options).unwrap();
    let sizes = [700_000, 700_001, 1_500_000, 3, 900_000, 100_000, 100_000];
    for (index, size) in (1..).zip(sizes) {
        append(&wal, vec![entry(index, "v".repeat(size))]).unwrap();
    }
    let total = scrub(&wal, 6).unwrap();
    assert!(total > sizes.iter().sum::<usize>() as u64);
    let path = segments(temp.path())[0].path(temp.path());
    let (bytes, file) = (std::fs::read(&path).unwrap(), std::fs::File::options().write(true).open(&path).unwrap());
    for at in (500_000..total).step_by(500_000) {
        file.write_all_at(&[!bytes[at as usize]], at).unwrap();
        assert!(scrub(&wal, 6).unwrap_err().is_damage(), "{at}");
        file.write_all_at(&[bytes[at as usize]], at).unwrap();
    }
}

#[test]
fn a_record_on_its_way_to_the_disk_is_no_damage() {
    crate::base::clock::watchdog::arm();
    let (temp, disk) = (TempDir::new().unwrap(), SimDisk::default());
    let options = Options { segment_bytes: 1 << 20, ..SMALL };
    let (wal, _) = open_on(Arc::new(disk.clone()), temp.path(), 1, options).unwrap();
    fill(&wal, 1..=2);
    let durable_bytes = wal.entry_reader().bytes();
    disk.hold(Call::Write);
    wal.append(vec![entry(3, "later")], Box::new(drop));
    while wal.entry_reader().bytes() == durable_bytes {
        thread::yield_now();
    }
    let results = (scrub(&wal, 0), wal.entry_reader().verify_end((0, 0)));
    disk.release();
    assert!(results.0.unwrap() >= durable_bytes && results.1.is_ok());
}

#[test]
fn a_copy_in_place_of_the_segment_shows_after_the_next_write() {
    let temp = TempDir::new().unwrap();
    let (wal, _) = open(temp.path(), 1);
    fill(&wal, 1..=1);
    let (path, copy) = (segments(temp.path())[0].path(temp.path()), temp.path().join("copy"));
    std::fs::copy(&path, &copy).unwrap();
    std::fs::rename(&copy, &path).unwrap();
    let verified = wal.entry_reader().verify_end((0, 0)).unwrap();
    fill(&wal, 2..=2);
    assert!(wal.entry_reader().verify_end(verified).unwrap_err().is_damage());
}
