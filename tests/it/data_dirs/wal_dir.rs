//! Tests of `--wal-dir`. Members are killed while their newest writes are only in the log.

use std::{
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{key_count, put, text};
use crate::{
    files::revgate,
    support::{Server, is_omitted},
};

struct Dirs {
    root: TempDir,
    data: PathBuf,
    wal: PathBuf,
}

impl Dirs {
    fn new() -> Dirs {
        let root = tempfile::tempdir().unwrap();
        Dirs { data: root.path().join("data"), wal: root.path().join("wal"), root }
    }

    /// Returns the directories of a killed member with one key.
    fn used() -> Dirs {
        let dirs = Dirs::new();
        write_and_kill(&dirs.data, Some(&dirs.wal), "first");
        dirs
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }
}

fn flags(wal_dir: Option<&Path>) -> Vec<&str> {
    let usual = ["--backend-batch-interval=1h", "--wal-segment-bytes=262144"];
    usual.into_iter().chain(wal_dir.into_iter().flat_map(|dir| ["--wal-dir", text(dir)])).collect()
}

fn start(data_dir: &Path, wal_dir: Option<&Path>) -> Server {
    Server::start_with(data_dir, &flags(wal_dir))
}

fn write_and_kill(data_dir: &Path, wal_dir: Option<&Path>, key: &str) {
    let server = start(data_dir, wal_dir);
    put(&server, key);
    server.kill();
}

#[track_caller]
fn assert_refused(data_dir: &Path, wal_dir: Option<&Path>, expected: &str) {
    let output = Server::refused_with(data_dir, &flags(wal_dir));
    assert!(output.contains(expected), "{output}");
}

fn has_segments(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().any(|entry| text(&entry.unwrap().path()).ends_with(".wal"))
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

#[test]
fn the_log_is_written_to_a_new_volume_and_leaves_other_files_alone() {
    if is_omitted() {
        return;
    }
    let dirs = Dirs::new();
    fs::create_dir_all(dirs.wal.join("lost+found")).unwrap();
    fs::write(dirs.wal.join("notes.tmp"), "").unwrap();
    write_and_kill(&dirs.data, Some(&dirs.wal), "first");
    assert!(has_segments(&dirs.wal) && !has_segments(&dirs.data.join("member/wal")));
    assert!(dirs.wal.join("notes.tmp").exists());

    let (_, output, _) = revgate(&["inspect", "--json", text(&dirs.data)]);
    let last_entry = &serde_json::from_str::<serde_json::Value>(&output).unwrap()["lastLogEntry"];
    assert!(last_entry["index"].as_u64().is_some_and(|index| index > 2), "{output}");
    assert_eq!(key_count(&start(&dirs.data, Some(&dirs.wal))), 1);
}

#[test]
fn a_log_in_the_data_dir_stays_in_use_until_it_is_moved() {
    if is_omitted() {
        return;
    }
    let dirs = Dirs::new();
    write_and_kill(&dirs.data, None, "first");
    let server = start(&dirs.data, Some(&dirs.wal));
    assert!(server.output().contains("ignoring --wal-dir"), "{}", server.output());
    assert!(key_count(&server) == 1 && !dirs.wal.exists());
    server.stop();

    let inside = dirs.data.join("member/wal");
    fs::rename(&inside, &dirs.wal).unwrap();
    write_and_kill(&dirs.data, Some(&dirs.wal), "second");
    assert!(!has_segments(&inside));
    fs::rename(&dirs.wal, &inside).unwrap();
    assert_eq!(key_count(&start(&dirs.data, None)), 2);
}

#[test]
fn a_start_without_the_log_is_refused() {
    if is_omitted() {
        return;
    }
    let dirs = Dirs::used();
    let (other, advice) = (dirs.path("other"), format!("start with --wal-dir {}", text(&dirs.wal)));
    assert_refused(&dirs.data, None, &advice);
    assert_refused(&dirs.data, Some(&other), &advice);
    assert!(!other.exists());

    // The volume is not mounted.
    fs::rename(&dirs.wal, &other).unwrap();
    fs::create_dir(&dirs.wal).unwrap();
    assert_refused(&dirs.data, Some(&dirs.wal), "volume of the log is mounted");
    let output = Server::refused_with(&dirs.data, &["--wal-dir", text(&dirs.wal), "--force-new-cluster"]);
    assert!(output.contains("log is missing"), "{output}");
    assert_eq!(fs::read_dir(&dirs.wal).unwrap().count(), 0);

    // Both directories may move.
    fs::rename(&dirs.data, dirs.path("moved")).unwrap();
    let forced = Server::start_with(&dirs.path("moved"), &["--wal-dir", text(&other), "--force-new-cluster"]);
    assert_eq!(key_count(&forced), 1);
}

#[test]
fn an_older_copy_of_the_log_is_refused() {
    if is_omitted() {
        return;
    }
    let dirs = Dirs::used();
    let copy = dirs.path("copy");
    copy_dir(&dirs.wal, &copy);
    write_and_kill(&dirs.data, Some(&copy), "second");
    assert_refused(&dirs.data, Some(&dirs.wal), "does not match the data file");
    assert_eq!(key_count(&start(&dirs.data, Some(&copy))), 2);
}

#[test]
fn the_log_of_other_data_is_refused() {
    if is_omitted() {
        return;
    }
    let (dirs, other) = (Dirs::used(), Dirs::used());
    let (empty, restored) = (dirs.path("empty"), dirs.path("restored"));
    assert_eq!(
        revgate(&["snapshot", "restore", text(&dirs.data), "--skip-log-check", "--data-dir", text(&restored)]).0,
        0
    );
    // All these members have the same ids.
    for data_dir in [&other.data, &empty, &restored] {
        assert_refused(data_dir, Some(&dirs.wal), "does not belong to the data in");
    }
    assert!(!empty.exists());

    let server = start(&dirs.data, Some(&dirs.wal));
    assert_refused(&empty, Some(&dirs.wal), text(&dirs.data));
    assert_eq!(key_count(&server), 1);
    server.kill();
    fs::remove_dir_all(&dirs.data).unwrap();
    assert_refused(&dirs.data, Some(&dirs.wal), "move the files of the old log away");
}

#[test]
fn the_directory_may_be_the_data_dir_or_inside_it() {
    if is_omitted() {
        return;
    }
    for name in ["", "member/wal", "member/../member/wal/", "member/log"] {
        let dirs = Dirs::new();
        let wal_dir = dirs.data.join(name);
        write_and_kill(&dirs.data, Some(&wal_dir), "first");
        let server = start(&dirs.data, Some(&wal_dir));
        assert!(key_count(&server) == 1 && has_segments(&wal_dir), "{name}");
        assert!(!server.output().contains("ignoring"), "{}", server.output());
    }
    let dirs = Dirs::new();
    for name in ["member", "member/snap"] {
        assert_refused(&dirs.data, Some(&dirs.data.join(name)), "is reserved for other files");
    }
}

#[test]
fn a_restore_accepts_new_volumes_but_no_old_log() {
    if is_omitted() {
        return;
    }
    let (source, target) = (Dirs::used(), Dirs::new());
    let server = start(&source.data, Some(&source.wal));
    server.stop();
    for dir in [&target.data, &target.wal] {
        fs::create_dir_all(dir.join("lost+found")).unwrap();
    }
    let restore = |wal_dir| {
        revgate(&["snapshot", "restore", text(&source.data), "--data-dir", text(&target.data), "--wal-dir", wal_dir])
    };
    let (code, _, error) = restore(text(&source.wal));
    assert!(code == 1 && error.contains("is not empty"), "{error}");
    let (code, output, error) = restore(text(&target.wal));
    assert!(code == 0 && output.contains(&format!("--wal-dir {}", text(&target.wal))), "{output}{error}");

    write_and_kill(&target.data, Some(&target.wal), "second");
    fs::rename(&target.wal, target.path("unmounted")).unwrap();
    assert_refused(&target.data, Some(&target.wal), "log is missing");
    assert_eq!(key_count(&start(&target.data, Some(&target.path("unmounted")))), 2);
}
