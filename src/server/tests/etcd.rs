//! Tests with directories of etcd, whose files are built here. The suite `etcd_files` uses a real etcd.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::{collections::BTreeMap, fs, path::PathBuf};

use sha2::{Digest as _, Sha256};

use super::*;
use crate::{server::offline::RestoreOptions, store::mvcc::buckets};

/// Requests in etcd's log: a put, a request that lists the alarms, and one that publishes a member's name.
const PUT: &[u8] = &[0x22, 3, 0x0a, 1, b'k'];
const LIST_ALARMS: &[u8] = &[0x52, 0];
const PUBLISH: &[u8] = &[0x08, 1, 0x12, 3, b'P', b'U', b'T', 0x50, 0];
const FIRST_SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// A record of etcd's log, as type and data.
type Record = (u8, Vec<u8>);

fn entry(index: u8, request: &[u8]) -> Record {
    (2, [&[0x08, 0, 0x10, 2, 0x18, index, 0x22, request.len() as u8], request].concat())
}

fn puts(count: u8) -> Vec<Record> {
    (1..=count).map(|index| entry(index, PUT)).collect()
}

/// Writes a segment that continues the checksum `crc`. Returns the checksum at its end.
fn write_segment(path: &Path, mut crc: u32, records: &[Record]) -> u32 {
    let mut bytes = Vec::new();
    for (kind, data) in [(4, Vec::new()), (1, vec![0x08, 7, 0x10, 9])].iter().chain(records) {
        crc = crc32c::crc32c_append(crc, data);
        let varint = (0..5).map(|part| (crc >> (7 * part)) as u8 & 0x7f | if part < 4 { 0x80 } else { 0 });
        let record = [vec![0x08, *kind, 0x10], varint.collect(), vec![0x1a, data.len() as u8], data.clone()].concat();
        let padding = record.len().wrapping_neg() % 8;
        let flags = if padding == 0 { 0 } else { 0x80 | padding as u8 };
        bytes.extend([&[record.len() as u8, 0, 0, 0, 0, 0, 0, flags], &record[..], &[0; 8][..padding]].concat());
    }
    bytes.resize(4096, 0);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, bytes).unwrap();
    crc
}

fn write_log(dir: &Path, records: &[Record]) {
    write_segment(&dir.join(FIRST_SEGMENT), 0, records);
}

fn disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

/// Opens or creates the data file. If `applied` is set, stores it as the index of the last entry.
fn write_data_file(data_dir: &Path, applied: Option<u64>) -> Db {
    fs::create_dir_all(data_dir.join("member/snap")).unwrap();
    let db = Db::open(disk(), &data_dir.join("member/snap/db"), &bolt::Options { map_bytes_max: 1 << 30 }).unwrap();
    if let Some(applied) = applied {
        let mut tx = db.write().unwrap();
        for bucket in buckets::ALL {
            tx.create_bucket_if_missing(bucket).unwrap();
        }
        tx.put(buckets::META, b"consistent_index", &applied.to_be_bytes()).unwrap();
        tx.commit().unwrap();
    }
    db
}

fn settings(data_dir: &Path, wal_dir: Option<&Path>) -> Settings {
    let mut settings = config(data_dir);
    settings.wal_dir = wal_dir.map(Path::to_owned);
    settings
}

/// Returns all directories, and all files with their content.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let below = |path: PathBuf| match fs::read(&path) {
        Ok(bytes) => [(path, bytes)].into(),
        Err(_) => contents(&path),
    };
    RealDisk.list(dir).unwrap().into_iter().flat_map(below).chain([(dir.to_owned(), Vec::new())]).collect()
}

/// Starts with `root/data`, with and without `--wal-dir root/wal`.
#[track_caller]
fn assert_refused_and_unchanged(root: &Path) {
    let before = contents(root);
    for wal_dir in [None, Some(&*root.join("wal"))] {
        let error = open_files(&RealHost(disk()), &settings(&root.join("data"), wal_dir), &Metrics::new())
            .map(drop)
            .unwrap_err();
        assert!(error.to_string().contains("belongs to etcd"), "{wal_dir:?}: {error}");
        assert!(contents(root) == before, "{wal_dir:?}: files have changed");
    }
}

fn restore_options(file: &Path, data_dir: &Path) -> RestoreOptions {
    RestoreOptions {
        file: file.to_owned(),
        data_dir: data_dir.to_owned(),
        wal_dir: None,
        source_wal_dir: None,
        name: "default".into(),
        members: config(data_dir).initial_cluster,
        cluster_token: "etcd-cluster".into(),
        jump: crate::store::mvcc::JumpPlan::Keep,
        skip_hash_check: false,
        skip_log_check: false,
    }
}

/// Returns true if the restore has compared the file with a log.
fn restore(file: &Path, change: impl FnOnce(&mut RestoreOptions)) -> Result<bool, String> {
    let target = temp_dir();
    let mut options = restore_options(file, target.path());
    change(&mut options);
    let restored = offline::restore_file(&disk(), &options, &|_, _| ());
    assert_eq!(restored.is_ok(), target.path().join("member").exists());
    restored.map(|report| report.matches_log).map_err(|error| error.to_string())
}

#[test]
fn every_layout_of_etcd_is_refused_and_unchanged() {
    for log_dir in [Some("data/member/wal"), Some("wal"), None] {
        for (applied, is_running) in [(Some(2), false), (Some(2), true), (None, false)] {
            let root = temp_dir();
            let _locked = is_running.then_some(write_data_file(&root.path().join("data"), applied));
            log_dir.into_iter().for_each(|dir| write_log(&root.path().join(dir), &puts(3)));
            assert_refused_and_unchanged(root.path());
        }
    }
}

#[test]
fn a_log_of_etcd_without_its_data_file_is_refused_and_unchanged() {
    let root = temp_dir();
    let log_dir = root.path().join("data/member/wal");
    write_log(&log_dir, &puts(3));
    assert_refused_and_unchanged(root.path());

    let before = contents(root.path());
    let error = DataDir::open(&disk(), &settings(&root.path().join("new"), Some(&log_dir))).unwrap_err();
    assert!(matches!(error, MemberError::LogOfEtcd { .. }) && contents(root.path()) == before, "{error}");
}

/// etcdutl keeps the records of revgate, and sets the same log position as our restore.
#[test]
fn a_snapshot_of_revgate_that_etcdutl_restored_is_refused_and_unchanged() {
    let (source, root) = (temp_dir(), temp_dir());
    write_data_file(source.path(), Some(2));
    let data_dir = root.path().join("data");
    let options = RestoreOptions { skip_log_check: true, ..restore_options(source.path(), &data_dir) };
    offline::restore_file(&disk(), &options, &|_, _| ()).unwrap();
    fs::write(data_dir.join("member/snap/0000000000000001-0000000000000001.snap"), "raft").unwrap();
    assert_refused_and_unchanged(root.path());
    assert!(restore(&data_dir, |_| ()).unwrap_err().contains("--source-wal-dir"));
    write_log(&data_dir.join("member/wal"), &puts(1));
    assert_refused_and_unchanged(root.path());
}

#[tokio::test]
async fn a_member_keeps_its_log_beside_old_files_of_etcd_unless_etcd_has_run_since() {
    let root = temp_dir();
    let (data_dir, wal_dir) = (root.path().join("data"), root.path().join("wal"));
    Server::start_with(config(&data_dir)).await.unwrap().stop().await.unwrap();
    fs::write(data_dir.join("member/snap/0000000000000001-0000000000000001.snap"), "raft").unwrap();
    write_log(&wal_dir, &puts(100));
    Server::start_with(settings(&data_dir, Some(&wal_dir))).await.unwrap().stop().await.unwrap();

    write_data_file(&data_dir, Some(100));
    let before = contents(root.path());
    let error = Server::start_with(settings(&data_dir, Some(&wal_dir))).await.unwrap_err().to_string();
    assert!(error.contains("belongs to etcd") && contents(root.path()) == before, "{error}");
}

#[tokio::test]
async fn a_snapshot_serves_as_data_file_unless_it_has_changed() {
    let root = temp_dir();
    let (data_dir, path) = (root.path().join("data"), root.path().join("data/member/snap/db"));
    write_data_file(&data_dir, Some(2));
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, [&bytes[..], &[0; 32]].concat()).unwrap();
    assert_refused_and_unchanged(root.path());

    fs::write(&path, [&bytes[..], &Sha256::digest(&bytes)].concat()).unwrap();
    assert_eq!(restore(&data_dir, |_| ()), Ok(false));
    for _ in 0..2 {
        Server::start_with(config(&data_dir)).await.unwrap().stop().await.unwrap();
    }
}

#[test]
fn a_restore_refuses_a_data_file_that_lacks_writes_of_the_log() {
    let dir = temp_dir();
    write_data_file(dir.path(), Some(2));
    let cases = [
        (vec![], Ok(true)),
        (vec![entry(3, &[]), entry(4, PUBLISH), entry(5, LIST_ALARMS)], Ok(true)),
        (vec![entry(3, PUT), entry(4, PUT), entry(3, &[])], Ok(true)),
        (vec![entry(3, PUT), entry(4, &[]), entry(5, PUT)], Err("lacks up to 2 writes")),
        (vec![entry(3, &[0x52, 2, 0x08, 1])], Err("lacks up to 1 writes")),
        (vec![entry(3, &[0xff])], Err("lacks up to 1 writes")),
        // The member has received a snapshot, which has not replaced its data file yet.
        (vec![(5, vec![0x08, 9])], Err("lacks up to 7 writes")),
        (vec![entry(1, PUT)], Err("ends at entry 1")),
    ];
    for (later, expected) in cases {
        write_log(&dir.path().join("member/wal"), &[puts(2), later].concat());
        for source in [dir.path(), &dir.path().join("member/snap/db")] {
            match (restore(source, |options| options.skip_hash_check = true), expected) {
                (Err(error), Err(part)) => assert!(error.contains(part) && error.contains("snapshot save"), "{error}"),
                (found, _) => assert_eq!(found, expected.map_err(String::from)),
            }
        }
    }
    assert_eq!(restore(dir.path(), |options| options.skip_log_check = true), Ok(false));
}

#[test]
fn a_restore_needs_the_whole_end_of_the_log() {
    let dir = temp_dir();
    let (data_dir, wal_dir) = (dir.path().join("data"), dir.path().join("wal"));
    write_data_file(&data_dir, Some(2));
    let with_log = || restore(&data_dir, |options| options.source_wal_dir = Some(wal_dir.clone()));
    assert!(restore(&data_dir, |_| ()).unwrap_err().contains("contains no such log"));
    assert!(with_log().unwrap_err().contains("contains no such log"));

    let first = wal_dir.join(FIRST_SEGMENT);
    let crc = write_segment(&first, 0, &[puts(2), vec![entry(3, &[])]].concat());
    let second = wal_dir.join("0000000000000001-0000000000000004.wal");
    write_segment(&second, crc, &[entry(4, &[])]);
    assert_eq!(with_log(), Ok(true));
    write_segment(&second, !crc, &[entry(4, &[])]);
    assert!(with_log().unwrap_err().contains("the checksum does not match"));
    fs::remove_file(&first).unwrap();
    assert!(with_log().unwrap_err().contains("lacks up to 1 writes"));
}

#[test]
fn no_new_store_is_created_inside_the_directories_of_etcd() {
    let root = temp_dir();
    drop(write_data_file(&root.path().join("data"), Some(1)));
    write_log(&root.path().join("wal"), &puts(1));
    let before = contents(root.path());
    for (data_dir, wal_dir) in [("data/member", None), ("data/member/snap", None), ("wal", None), ("new", Some("data"))]
    {
        let settings = settings(&root.path().join(data_dir), wal_dir.map(|dir| root.path().join(dir)).as_deref());
        let error = open_files(&RealHost(disk()), &settings, &Metrics::new()).map(drop).unwrap_err();
        assert!(error.to_string().contains(" belongs to "), "{data_dir}: {error}");
        assert!(contents(root.path()) == before, "{data_dir}: files have changed");
    }
}

#[test]
fn a_restored_member_starts_with_another_token_but_not_with_other_members() {
    let root = temp_dir();
    let (source, target) = (root.path().join("source"), root.path().join("target"));
    drop(write_data_file(&source, Some(1)));
    write_log(&source.join("member/wal"), &puts(1));
    let mut settings = settings(&target, None);
    settings.initial_cluster.insert("b".into(), vec!["http://b:1".into()]);
    let mut options = restore_options(&source.join("member/snap/db"), &target);
    (options.members, options.cluster_token) = (settings.initial_cluster.clone(), "of-the-restore".into());
    let restored = offline::restore_file(&disk(), &options, &|_, _| ()).unwrap();
    let cluster_id = |settings: &Settings| {
        open_files(&RealHost(disk()), settings, &Metrics::new()).map(|(_, state)| state.members.cluster_id())
    };
    let mut other = settings.clone();
    other.initial_cluster.insert("b".into(), vec!["http://c:1".into()]);
    assert!(matches!(cluster_id(&other), Err(MemberError::OtherCluster)));
    assert_eq!(cluster_id(&settings).unwrap(), restored.cluster_id);
}
