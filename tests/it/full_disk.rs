//! Tests with a full disk. The member refuses writes that need space, serves everything else, and accepts writes again
//! once there is space.
//!
//! Most tests mount small file systems, and are ignored by default. Run them with `.ci/run full_disk`, or as root with
//! `cargo test --test it -- --ignored full_disk`.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use serde_json::{Value, json};

use crate::support::{Client, Server, base64, is_omitted, wait_until};

const VALUE_BYTES: usize = 10_000;
/// Flag for small log segments, which fit on a small disk.
const SEGMENT: &str = "--wal-segment-bytes=1048576";
/// Maximum time until a member detects that there is free space again.
const NOTICED_MAX: Duration = Duration::from_secs(30);
/// Maximum time for filling a small disk.
const FILLED_MAX: Duration = Duration::from_secs(120);

/// A member, and the keys whose puts it has acknowledged.
struct Member {
    server: Server,
    client: Client,
    acknowledged: Vec<usize>,
    next: usize,
}

fn key(number: usize) -> String {
    base64(format!("key{number:06}"))
}

fn value() -> String {
    base64(crate::support::noise(VALUE_BYTES))
}

impl Member {
    fn start(data_dir: &Path) -> Member {
        Member::start_with(data_dir, &[SEGMENT])
    }

    fn start_with(data_dir: &Path, flags: &[&str]) -> Member {
        // By default, a put waits for space instead of its refusal. The module `full_history` tests that.
        let flags = [flags, &["--compact-before-full=false"]].concat();
        // The disk may be full. The member is then alive, but not ready.
        let server = Server::start_unready(data_dir, &flags);
        let client = server.client();
        Member { server, client, acknowledged: Vec::new(), next: 0 }
    }

    /// Puts one more key. Fails with the body of the response if the put is refused.
    fn put(&mut self) -> Result<(), Value> {
        let number = self.next;
        self.next += 1;
        let body = json!({"key": key(number), "value": value()}).to_string();
        let answer = self.client.post("/v3/kv/put", body).unwrap();
        if answer.status == 200 {
            self.acknowledged.push(number);
            return Ok(());
        }
        assert_eq!(answer.status, 503, "{}", answer.text());
        Err(answer.json())
    }

    /// Puts keys until one is refused because a file with this name cannot grow.
    fn put_until_refused(&mut self, file: &str) {
        let puts_max = self.acknowledged.len() + 5_000;
        let refusal = wait_until("a refusal that lasts", FILLED_MAX, || {
            let refusal = loop {
                assert!(self.acknowledged.len() < puts_max, "no put was refused");
                if let Err(refusal) = self.put() {
                    break refusal;
                }
            };
            // A member also refuses puts while those in progress could fill the disk, which ends with the next commit.
            (self.client.get("/readyz").unwrap().status == 503).then_some(refusal)
        });
        let text = refusal["message"].as_str().unwrap();
        assert!(text.starts_with("etcdserver: the disk is full: ") && text.contains(file), "{text}");
        assert!(text.ends_with("free space on the disk, or delete keys and compact"), "{text}");
        assert_eq!(refusal["code"], 14);
    }

    /// Checks the health endpoints and metrics of a member on a full disk, and that it still serves reads.
    fn expect_full(&mut self, file: &str) {
        let [ready, health, metrics] = wait_until("a disk that stays full", FILLED_MAX, || {
            let reports = ["/readyz", "/health", "/metrics"].map(|path| self.client.get(path).unwrap());
            if self.client.get("/readyz").unwrap().status == 503 {
                return Some(reports);
            }
            // The member has reclaimed pages in the meantime, so its reports describe different states.
            self.put_until_refused(file);
            None
        });
        assert_eq!(ready.status, 503);
        assert!(ready.text().contains("[-]disk_space failed: "), "{}", ready.text());
        for path in ["/livez", "/readyz?exclude=disk_space", "/health?exclude=NOSPACE", "/health?serializable=true"] {
            assert_eq!(self.client.get(path).unwrap().status, 200, "{path}");
        }
        assert!(health.text().contains("DISK FULL"));
        let gauge = format!(r#"revgate_disk_full{{file="{file}"}} 1"#);
        assert!(metrics.text().contains(&gauge), "no {gauge}");
        self.expect_acknowledged();
    }

    fn expect_acknowledged(&mut self) {
        let everything = json!({"key": base64("\0"), "range_end": base64("\0")});
        let range = self.client.call("/v3/kv/range", &everything);
        let mut found: Vec<&str> = Vec::new();
        for pair in range["kvs"].as_array().map(Vec::as_slice).unwrap_or_default() {
            assert_eq!(pair["value"], json!(value()), "{}", pair["key"]);
            found.push(pair["key"].as_str().unwrap());
        }
        let expected: Vec<String> = self.acknowledged.iter().map(|number| key(*number)).collect();
        assert_eq!(found, expected);
    }

    fn wait_ready(&mut self) {
        let client = &mut self.client;
        wait_until("a ready member", NOTICED_MAX, || (client.get("/readyz").unwrap().status == 200).then_some(()));
    }

    /// Deletes all keys and compacts their history.
    fn delete_and_compact(&mut self) {
        let deleted = self.client.call("/v3/kv/deleterange", &json!({"key": base64("\0"), "range_end": base64("\0")}));
        let compaction = json!({"revision": deleted["header"]["revision"], "physical": true});
        self.client.call("/v3/kv/compaction", &compaction);
        self.acknowledged.clear();
    }

    /// Kills and restarts the member, and checks that all acknowledged keys exist.
    fn kill_and_restart(self, data_dir: &Path) -> Member {
        let Member { server, acknowledged, next, .. } = self;
        server.kill();
        let mut member = Member { acknowledged, next, ..Member::start(data_dir) };
        member.expect_acknowledged();
        member
    }
}

#[test]
fn a_file_size_limit_counts_as_a_full_disk() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut member = Member::start(dir.path());
    member.put().unwrap();
    member.server.limit_file_bytes(Some(3 << 20));
    member.put_until_refused("member/snap/db");
    member.expect_full("db");
    member.server.limit_file_bytes(None);
    member.wait_ready();
    member.put().unwrap();
    let mut member = member.kill_and_restart(dir.path());

    // Deletes and a compaction must be enough to recover.
    member.server.limit_file_bytes(Some(6 << 20));
    member.put_until_refused("member/snap/db");
    member.delete_and_compact();
    member.wait_ready();
    for _ in 0..50 {
        member.put().unwrap();
    }
    member.kill_and_restart(dir.path());
}

/// A small file system in memory. It is unmounted on drop.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(crate) fn mount(dir: &Path, bytes: u64) -> SmallDisk {
        fs::create_dir_all(dir).unwrap();
        let size = format!("size={bytes}");
        let status = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(dir).status().unwrap();
        assert!(status.success(), "a file system could not be mounted: run this as root, or by .ci/run full_disk");
        SmallDisk(dir.to_owned())
    }

    pub(crate) fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Fills the file system completely.
    pub(crate) fn fill(&self) {
        let mut file = File::options().create(true).append(true).open(self.ballast()).unwrap();
        for bytes in [1 << 16, 1 << 12] {
            loop {
                match file.write_all(&vec![1; bytes]) {
                    Ok(()) => {}
                    Err(error) if error.kind() == ErrorKind::StorageFull => break,
                    Err(error) => panic!("{error}"),
                }
            }
        }
    }

    fn make_room(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount, because a member that is being killed may still have open files.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn refuses_writes_on_a_full_disk_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("disk");
    let disk = SmallDisk::mount(&data_dir, 48 << 20);
    let mut member = Member::start(&data_dir);
    for _ in 0..3 {
        for _ in 0..20 {
            member.put().unwrap();
        }
        disk.fill();
        member.put_until_refused("");
        assert_eq!(member.client.get("/readyz").unwrap().status, 503);
        member.expect_acknowledged();
        // Deletes and compactions still work. They use the space that is reserved for the log and the backend file.
        member.delete_and_compact();
        disk.make_room();
        member.wait_ready();
    }
    disk.fill();
    member.put_until_refused("");
    // The member must also start on a full disk.
    let mut member = member.kill_and_restart(&data_dir);
    member.put_until_refused("");
    disk.make_room();
    member.wait_ready();
    member.put().unwrap();
    member.kill_and_restart(&data_dir);
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn starts_on_a_disk_that_has_filled_after_a_clean_stop() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("disk");
    let disk = SmallDisk::mount(&data_dir, 48 << 20);
    let mut member = Member::start(&data_dir);
    member.put().unwrap();
    let Member { server, acknowledged, next, .. } = member;
    server.terminate();
    assert!(server.wait().success());
    disk.fill();
    let mut member = Member { acknowledged, next, ..Member::start(&data_dir) };
    member.expect_acknowledged();
    member.delete_and_compact();
    disk.make_room();
    member.wait_ready();
    member.put().unwrap();
}

/// Most of the disk is used by purged log segments, and another program fills the rest.
#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn recovers_while_another_program_fills_the_disk() {
    const SEGMENT_BYTES: u64 = 4 << 20;
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("disk");
    let disk = SmallDisk::mount(&data_dir, 80 << 20);
    let segment = format!("--wal-segment-bytes={SEGMENT_BYTES}");
    let mut member = Member::start_with(&data_dir, &[&segment]);
    for _ in 0..2_500 {
        member.put().unwrap();
    }
    member.delete_and_compact();
    disk.fill();
    member.put_until_refused("");
    member.delete_and_compact();
    member.client.call("/v3/maintenance/defragment", &json!({}));
    member.wait_ready();
    for _ in 0..100 {
        member.put().unwrap();
    }
    member.expect_acknowledged();
}

/// All puts are in progress before the first of them is in the backend file.
#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn survives_concurrent_large_puts_on_a_full_disk() {
    const VALUE_BYTES: usize = 1_000_000;
    const CLIENTS: usize = 60;
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("disk");
    let disk = SmallDisk::mount(&data_dir, 80 << 20);
    let mut member = Member::start(&data_dir);
    let value = base64(crate::support::noise(VALUE_BYTES));
    let acknowledged = &AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for number in 0..CLIENTS {
            let (mut client, value) = (member.server.client(), &value);
            scope.spawn(move || {
                let answer =
                    client.post("/v3/kv/put", json!({"key": key(number), "value": value}).to_string()).unwrap();
                assert!([200, 429, 503].contains(&answer.status), "{}", answer.text());
                acknowledged.fetch_add(usize::from(answer.status == 200), Ordering::Relaxed);
            });
        }
    });
    disk.fill();
    let count = json!({"key": base64("\0"), "range_end": base64("\0"), "count_only": true});
    let stored: usize = member.client.call("/v3/kv/range", &count)["count"].as_str().unwrap().parse().unwrap();
    assert!(stored >= acknowledged.load(Ordering::Relaxed), "{stored} keys after {acknowledged:?} puts");
    member.delete_and_compact();
    // The second round leaves few free pages in the file, whatever the order of the concurrent puts was.
    member.client.call("/v3/maintenance/defragment", &json!({}));
    disk.make_room();
    for number in 0..4 {
        let body = json!({"key": key(number), "value": value}).to_string();
        wait_until("space", NOTICED_MAX, || {
            member.client.post("/v3/kv/put", &body).ok().filter(|put| put.status == 200)
        });
    }
    let revision = member.client.call("/v3/kv/range", &count)["header"]["revision"].clone();
    member.client.call("/v3/kv/compaction", &json!({"revision": revision, "physical": true}));
    member.client.call("/v3/maintenance/defragment", &json!({}));
    // Unlike a full disk, this limit also denies the data file the space that the log frees.
    member.server.limit_file_bytes(Some(fs::metadata(data_dir.join("member/snap/db")).unwrap().len()));
    member.delete_and_compact();
    member.server.limit_file_bytes(None);
    member.wait_ready();
    member.put().unwrap();
    member.kill_and_restart(&data_dir);
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn recovers_from_a_full_data_disk_by_deletes_and_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("member/snap"), 8 << 20);
    let mut member = Member::start(dir.path());
    for _ in 0..3 {
        member.put_until_refused("member/snap/db");
        member.expect_full("db");
        member.delete_and_compact();
        member.wait_ready();
    }
    member.put_until_refused("member/snap/db");
    member.kill_and_restart(dir.path());
    drop(disk);
}

#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn accepts_deletes_while_the_log_disk_is_full() {
    /// More deletes than fit into the log at once.
    const DELETES: usize = 3_000;
    const KEY_BYTES: usize = 4_000;
    let dir = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&dir.path().join("member/wal"), 12 << 20);
    let mut member = Member::start(dir.path());
    member.put().unwrap();
    disk.fill();
    member.put_until_refused("member/wal");
    member.expect_full("wal");
    member.delete_and_compact();
    // The log reuses the space of its purged segments, even if other programs use all free space. A delete
    // waits for that.
    let client = &mut member.client;
    let body = json!({"key": base64(vec![b'x'; KEY_BYTES])}).to_string();
    std::thread::scope(|scope| {
        let deletes = scope.spawn(|| {
            for _ in 0..DELETES {
                let answer = client.post("/v3/kv/deleterange", &body).unwrap();
                assert_eq!(answer.status, 200, "{}", answer.text());
            }
        });
        while !deletes.is_finished() {
            disk.fill();
        }
    });
    assert_eq!(member.client.get("/livez").unwrap().status, 200);
    disk.make_room();
    member.wait_ready();
    for _ in 0..300 {
        member.put().unwrap();
    }
    member.kill_and_restart(dir.path());
}

/// The puts arrive before the member knows that the disk is full, and exceed the space that its log has reserved.
#[test]
#[ignore = "mounts a file system: .ci/run full_disk"]
fn puts_in_progress_leave_space_in_the_log_for_deletes() {
    for (segment, clients, value_bytes) in
        [("64KiB", 200, 10_000), ("1MiB", 3, 1_000_000), ("1MiB", 200, 50_000), ("8MiB", 30, 1_000_000)]
    {
        let dir = tempfile::tempdir().unwrap();
        let disk = SmallDisk::mount(&dir.path().join("member/wal"), 24 << 20);
        let mut member = Member::start_with(dir.path(), &[&format!("--wal-segment-bytes={segment}")]);
        member.put().unwrap();
        disk.fill();
        let value = base64(crate::support::noise(value_bytes));
        let body = |number| json!({"key": key(number), "value": value}).to_string();
        let (start, acknowledged) = (&Barrier::new(clients), &AtomicUsize::new(1));
        std::thread::scope(|scope| {
            for number in 1..=clients {
                let (mut client, body) = (member.server.client(), body(number));
                scope.spawn(move || {
                    start.wait();
                    let answer = client.post("/v3/kv/put", body).unwrap();
                    assert!(answer.status == 200 || answer.text().contains("the disk is full"), "{}", answer.text());
                    acknowledged.fetch_add(usize::from(answer.status == 200), Ordering::Relaxed);
                });
            }
        });
        let count = json!({"key": base64("\0"), "range_end": base64("\0"), "count_only": true});
        assert_eq!(
            member.client.call("/v3/kv/range", &count)["count"],
            acknowledged.load(Ordering::Relaxed).to_string()
        );
        member.delete_and_compact();
        disk.make_room();
        wait_until("space", NOTICED_MAX, || {
            member.client.post("/v3/kv/put", body(0)).ok().filter(|put| put.status == 200)
        });
        member.delete_and_compact();
        member.kill_and_restart(dir.path());
    }
}
