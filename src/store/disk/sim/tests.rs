//! Tests of the simulated disk.

use std::path::Path;

use super::*;
use crate::store::disk::{Disk, File, OpenMode, RealDisk};

fn write(disk: &SimDisk, path: &Path, bytes: &[u8]) -> Box<dyn File> {
    let file = disk.open(path, OpenMode::CreateOrTruncate).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file
}

/// Returns all states that a power cut at the end of the recording could leave, each as a list of files and their
/// content.
fn states(disk: &SimDisk) -> Vec<String> {
    let mut states = Vec::new();
    let explored = explore(&disk.recorded(), disk.recorded().ops().len(), 200, &mut |state| {
        let mut files: Vec<String> = RealDisk.list(&state.dir).unwrap().iter().map(|path| show(path)).collect();
        files.sort();
        states.push(files.join(" "));
        Ok(())
    });
    assert_eq!(explored.states, states.len());
    states.sort();
    states.dedup();
    states
}

fn show(path: &Path) -> String {
    let bytes = std::fs::read(path).unwrap();
    let runs: Vec<String> =
        bytes.chunk_by(|a, b| a == b).map(|run| format!("{}{}", run.len(), run[0] as char)).collect();
    format!("{}:{}", path.file_name().unwrap().to_str().unwrap(), runs.join("").replace('\0', "."))
}

#[test]
fn unsynced_changes_may_be_lost() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let path = dir.path().join("f");
    let file = write(&disk, &path, b"a");
    // No file; an empty file; a file with the right length but no data; the complete file.
    assert_eq!(states(&disk), ["", "f:", "f:1.", "f:1a"]);
    file.sync_data().unwrap();
    assert_eq!(states(&disk), ["", "f:1a"]);
    disk.sync_dir(dir.path()).unwrap();
    assert_eq!(states(&disk), ["f:1a"]);
    file.write_all_at(b"b", 0).unwrap();
    file.write_all_at(b"c", 1).unwrap();
    assert_eq!(states(&disk), ["f:1a", "f:1a1.", "f:1a1c", "f:1b", "f:1b1.", "f:1b1c"]);
    file.sync_all().unwrap();
    disk.rename(&path, &dir.path().join("g")).unwrap();
    assert_eq!(states(&disk), ["f:1b1c", "g:1b1c"]);
    disk.sync_dir(dir.path()).unwrap();
    disk.remove(&dir.path().join("g")).unwrap();
    assert_eq!(states(&disk), ["", "g:1b1c"]);
}

#[test]
fn writes_can_be_lost_by_sector_and_lengths_separately() {
    let dir = scratch();
    std::fs::write(dir.path().join("f"), [b'a'; 1200]).unwrap();
    let disk = SimDisk::recording(dir.path());
    let file = disk.open(&dir.path().join("f"), OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[b'b'; 1000], 100).unwrap();
    let parts = |first, second, third| {
        let runs = [(100, b'a'), (412, first), (512, second), (76, third), (100, b'a')];
        runs.iter().flat_map(|(count, byte)| vec![*byte; *count]).collect::<Vec<u8>>()
    };
    let mut expected = Vec::new();
    for set in 0..8 {
        let pick = |bit: u8| if set >> bit & 1 == 1 { b'b' } else { b'a' };
        let scratch = scratch();
        let path = scratch.path().join("f");
        std::fs::write(&path, parts(pick(0), pick(1), pick(2))).unwrap();
        expected.push(show(&path));
    }
    expected.sort();
    assert_eq!(states(&disk), expected);
    file.sync_data().unwrap();
    file.set_len(0).unwrap();
    file.allocate(0, 3).unwrap();
    assert_eq!(states(&disk), ["f:", "f:100a1000b100a", "f:3."]);
}

#[test]
fn changes_before_a_failed_sync_stay_uncertain() {
    let dir = scratch();
    std::fs::write(dir.path().join("f"), b"a").unwrap();
    let disk = SimDisk::recording(dir.path());
    let file = disk.open(&dir.path().join("f"), OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"b", 0).unwrap();
    disk.fail(Fault::after(0, &[Call::SyncData], Failure::Errno(EIO)));
    assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(EIO));
    file.sync_data().unwrap();
    assert_eq!(states(&disk), ["f:1a", "f:1b"]);
    assert!(disk.recorded().writes_after_a_failed_sync());
    file.write_all_at(b"b", 0).unwrap();
    file.sync_data().unwrap();
    assert_eq!(states(&disk), ["f:1b"]);
}

#[test]
fn an_unsynced_directory_can_be_lost_with_its_files() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let below = dir.path().join("d");
    disk.create_dir_all(&below).unwrap();
    write(&disk, &below.join("f"), b"a").sync_all().unwrap();
    disk.sync_dir(&below).unwrap();
    let found = |disk: &SimDisk| {
        let mut found = Vec::new();
        explore(&disk.recorded(), disk.recorded().ops().len(), 10, &mut |state| {
            found.push(state.dir.join("d/f").exists());
            Ok(())
        });
        found
    };
    assert_eq!(found(&disk), [true, false]);
    disk.sync_dir(dir.path()).unwrap();
    assert_eq!(found(&disk), [true]);
}

#[test]
fn faults_fail_single_calls_or_all_later_ones() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    let file = write(&disk, &dir.path().join("f"), b"1234");
    disk.fail(Fault::after(1, &[Call::Write], Failure::Short(ENOSPC)));
    file.write_all_at(b"abcd", 0).unwrap();
    assert_eq!(file.write_all_at(b"wxyz", 0).unwrap_err().raw_os_error(), Some(ENOSPC));
    file.write_all_at(b"!", 3).unwrap();
    assert_eq!(std::fs::read(dir.path().join("f")).unwrap(), b"wxc!");
    disk.set_full(true);
    assert!(file.allocate(0, 5).is_err() && file.write_all_at(b"xx", 3).is_err());
    file.write_all_at(b"5", 3).unwrap();
    disk.fail(Fault::after(0, &[Call::SyncAll], Failure::Kill));
    assert!(file.sync_all().is_err() && file.write_all_at(b"!", 0).is_err() && disk.list(dir.path()).is_err());
    disk.heal();
    file.allocate(0, 5).unwrap();
    assert_eq!(std::fs::read(dir.path().join("f")).unwrap(), b"wxc5\0");
    assert_eq!(disk.faults_triggered(), 2);
}

#[test]
fn expected_steps_follow_the_marks() {
    let dir = scratch();
    let disk = SimDisk::recording(dir.path());
    [1, 2, 3].iter().for_each(|step| disk.begin(*step));
    disk.done(2);
    assert_eq!(disk.expected_steps(), ExpectedSteps { steps: vec![1, 2, 3], confirmed: 2 });
    disk.restarted(2);
    disk.begin(4);
    assert_eq!(disk.expected_steps(), ExpectedSteps { steps: vec![1, 2, 4], confirmed: 2 });
    assert_eq!(
        disk.expected_steps().check(4),
        Err("holds 4 steps, of which 2 were confirmed and 3 requested".to_owned())
    );
    assert_eq!(disk.expected_steps().next_step(), 5);
}
