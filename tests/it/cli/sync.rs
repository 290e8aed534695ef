//! `revgate sync`: the directory has one whole revision of the folder, and nothing else changes.

use std::{
    collections::BTreeMap,
    fs,
    io::Write as _,
    net::TcpListener,
    os::unix::fs::{MetadataExt as _, symlink},
    path::{Path, PathBuf},
    process::{Command, Output},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use rustix::process::Signal;
use serde_json::json;

use super::{
    advice::paste,
    command,
    exec::{Running, server},
    mock, revgate, text,
    watch::{compact, while_away},
};
use crate::support::{ANSWER_MAX, Server, base64, wait_until};

pub(super) fn sync(server: &Server, dir: &Path, options: &[&str]) -> Command {
    let mut command = revgate(server, &[&["sync", "a/", "files"], options].concat());
    command.current_dir(dir);
    command
}

/// Runs the command once, and returns its warnings.
pub(super) fn once(server: &Server, dir: &Path, options: &[&str]) -> String {
    let Output { status, stdout, stderr } = sync(server, dir, &[&["--once"], options].concat()).output().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert!(status.success(), "{text}");
    text
}

pub(super) fn put_all(server: &Server, pairs: &[(&str, &str)]) {
    let put = |(key, value): &(&str, &str)| json!({"request_put": {"key": base64(key), "value": base64(value)}});
    server.client().call("/v3/kv/txn", &json!({"success": Vec::from_iter(pairs.iter().map(put))}));
}

/// Returns the visible files as `path=content`.
pub(super) fn files(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap();
        match fs::read_to_string(entry.path()) {
            _ if name.starts_with("..") => {}
            Ok(content) => found.push(format!("{name}={content}")),
            Err(_) => found.extend(files(&entry.path()).into_iter().map(|file| format!("{name}/{file}"))),
        }
    }
    found.sort();
    found
}

/// Returns the inode and the time of the last change of a directory and of each entry below it.
fn inodes(dir: &Path) -> BTreeMap<PathBuf, (u64, i64, i64)> {
    let own = fs::symlink_metadata(dir).unwrap();
    let entries = fs::read_dir(dir).into_iter().flatten().filter(|_| own.is_dir());
    let below = entries.flat_map(|entry| inodes(&entry.unwrap().path()));
    below.chain([(dir.to_owned(), (own.ino(), own.ctime(), own.ctime_nsec()))]).collect()
}

pub(super) fn hidden_entries(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().flatten().filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"..")).count()
}

pub(super) fn wait_for_files(dir: &Path, expected: &[&str]) {
    wait_until(&format!("the files {expected:?}"), ANSWER_MAX, || (files(dir) == expected).then_some(()));
}

#[test]
fn the_files_follow_the_keys_and_an_equal_state_writes_nothing() {
    let (dir, server) = server();
    let (target, reload) = (dir.path().join("files"), ["--", "echo", "reloaded"]);
    put_all(&server, &[("a/x", "1"), ("a/b/c", "2"), ("a/empty", ""), ("ab", "3")]);
    assert_eq!(once(&server, dir.path(), &reload), "reloaded\n");
    assert_eq!(files(&target), ["b/c=2", "empty=", "x=1"]);
    let before = inodes(&target);
    text(&server, "put a/x 1");
    assert_eq!((once(&server, dir.path(), &reload), inodes(&target)), (String::new(), before));

    let unchanged = fs::metadata(target.join("empty")).unwrap().ino();
    text(&server, "del a/x");
    text(&server, "del a/b/c");
    put_all(&server, &[("a/x/y", "4"), ("a/b", "5")]);
    assert_eq!(once(&server, dir.path(), &reload), "reloaded\n");
    assert_eq!(files(&target), ["b=5", "empty=", "x/y=4"]);
    assert_eq!((fs::metadata(target.join("empty")).unwrap().ino(), hidden_entries(&target)), (unchanged, 2));

    text(&server, "put a/b 7");
    assert_eq!(sync(&server, dir.path(), &["--once", "--", "false"]).output().unwrap().status.code(), Some(2));
    assert_eq!(once(&server, dir.path(), &reload), "reloaded\n");
    text(&server, "put a/b 5");
    once(&server, dir.path(), &[]);

    fs::write(target.join("b"), "6").unwrap();
    fs::remove_file(target.join("x")).unwrap();
    once(&server, dir.path(), &[]);
    assert_eq!(files(&target), ["b=5", "empty=", "x/y=4"]);
}

#[test]
fn keys_that_cannot_be_files_are_skipped() {
    let (dir, server) = server();
    let (long_name, long_path) = (format!("a/{}", "n".repeat(256)), format!("a/{}x", "n/".repeat(512)));
    let bad =
        ["a/", "a/..", "a/../out", "a/b/../../out", "a/./c", "a//abs", "a/c/", "a/..data", "a/..files", "a/z\0", "a/b"];
    let bad = Vec::from_iter(bad.into_iter().chain([&*long_name, &long_path]));
    let good = ["a/b/c", "a/b/..d", "a/.env", "a/grün \n", &long_name[..257]];
    put_all(&server, &Vec::from_iter(bad.iter().chain(&good).map(|key| (*key, "v"))));
    let root = dir.path().join("root");
    fs::create_dir(&root).unwrap();
    assert_eq!(once(&server, &root, &[]).matches("skipped a key").count(), bad.len());
    assert!(good.iter().all(|key| fs::read(root.join("files").join(&key[2..])).unwrap() == b"v"));
    // `files` does not list b/..d.
    assert_eq!((files(&root).len(), fs::read_dir(&root).unwrap().count()), (good.len() - 1, 1));
}

#[test]
fn entries_of_other_programs_stay() {
    let (dir, server) = server();
    let (target, outside) = (dir.path().join("files"), dir.path().join("outside"));
    [&target, &outside].iter().for_each(|dir| fs::create_dir(dir).unwrap());
    fs::write(target.join("own"), "mine").unwrap();
    symlink(&outside, target.join("link")).unwrap();
    put_all(&server, &[("a/own", "1"), ("a/link/x", "1"), ("a/sub/x", "1")]);
    assert_eq!(once(&server, dir.path(), &[]).matches("another entry").count(), 2);
    assert_eq!(files(&target), ["own=mine", "sub/x=1"]);
    // What a reader leaves in a version goes with it, but not the target of a link.
    fs::create_dir_all(target.join("sub/cache/deep")).unwrap();
    symlink(&outside, target.join("sub/cache/link")).unwrap();
    fs::write(outside.join("kept"), "mine").unwrap();
    text(&server, "del -r a/");
    once(&server, dir.path(), &[]);
    assert_eq!(files(&target), ["link/kept=mine", "own=mine"]);
    assert_eq!(hidden_entries(&target), 2);

    fs::remove_file(target.join("..data")).unwrap();
    symlink(&outside, target.join("..data")).unwrap();
    let refused = sync(&server, dir.path(), &["--once"]).output().unwrap();
    assert!(String::from_utf8(refused.stderr).unwrap().contains("belongs to another program"));
}

#[test]
fn the_mode_applies_to_files_and_directories() {
    let (dir, server) = server();
    text(&server, "put a/b/c secret");
    let mode = |path: &str| fs::metadata(dir.path().join("files").join(path)).unwrap().mode() & 0o777;
    for (option, expected) in
        [("600", [0o600, 0o700, 0o700]), ("0660", [0o660, 0o750, 0o750]), ("444", [0o444, 0o755, 0o755])]
    {
        once(&server, dir.path(), &["--mode", option]);
        assert_eq!(["b/c", "b", "..data"].map(mode), expected);
    }
}

#[test]
fn the_umask_applies_unless_a_mode_is_given() {
    let (dir, server) = server();
    text(&server, "put a/b/c secret");
    let mode = |path: &str| fs::metadata(dir.path().join("files").join(path)).unwrap().mode() & 0o777;
    for (umask, option, expected) in [
        ("022", "", [0o644, 0o755]),
        ("077", "", [0o600, 0o700]),
        ("027", "", [0o640, 0o750]),
        ("000", "", [0o644, 0o755]),
        ("077", "--mode 644", [0o644, 0o755]),
    ] {
        paste(&server, &format!("umask {umask}; revgate sync a/ '{}/files' --once {option}", dir.path().display()));
        assert_eq!(["b/c", "..data"].map(mode), expected, "{umask} {option}");
    }
}

#[test]
fn invalid_options_write_nothing() {
    let (dir, server) = server();
    for line in [
        "a files",
        "a/ files --mode=9",
        "a/ files --mode=4755",
        "a/ files --reload-signal=HUP",
        "a/ files --reload-signal=HUP -- true",
        "a/ files --reload-delay=1s",
        "a/ files --reload-min-age=1s",
        "a/ files --reload-min-age=1s -- true",
        "a/ files --reload-process=x --reload-min-age=2h",
        "a/ files --reload-url=localhost:1",
        "a/ files --reload-process=x -- true",
    ] {
        let output = revgate(&server, &["sync"]).args(line.split(' ')).current_dir(dir.path()).output().unwrap();
        assert!(output.status.code() == Some(2) && !dir.path().join("files").exists(), "{line}");
    }
}

#[test]
fn readers_see_whole_revisions_and_a_kill_loses_no_reload() {
    let (dir, server) = server();
    let target = dir.path().join("files");
    put_all(&server, &[("a/x", "0"), ("a/sub/y", "0")]);
    once(&server, dir.path(), &[]);
    let reload = ["--reload-delay=1h", "--", "cat", "files/x"];
    let (running, is_done) = (Running::start(sync(&server, dir.path(), &reload)), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let Ok(version) = fs::canonicalize(target.join("..data")) else { continue };
                if let [Ok(x), Ok(y)] = ["x", "sub/y"].map(|name| fs::read(version.join(name))) {
                    assert!(x == y && !x.is_empty());
                }
            }
        });
        for value in (1..=300).map(|number| number.to_string()) {
            put_all(&server, &[("a/x", &value), ("a/sub/y", &value)]);
        }
        wait_for_files(&target, &["sub/y=300", "x=300"]);
        is_done.store(true, Ordering::Relaxed);
    });
    let second = sync(&server, dir.path(), &["--once"]).output().unwrap();
    assert!(String::from_utf8(second.stderr).unwrap().contains("another revgate sync"));
    // The link, one version, and the mark of the pending reload.
    wait_until("the removal of replaced files", ANSWER_MAX, || (hidden_entries(&target) == 3).then_some(()));

    // The next process makes up for the reload.
    running.send(Signal::KILL);
    running.wait();
    let mut running = Running::start(sync(&server, dir.path(), &["--", "sh", "-c", "cat files/x; echo"]));
    assert_eq!(running.line(), "300");
    text(&server, "put a/x last");
    assert_eq!(running.line(), "last");
    wait_until("the end of the reload", ANSWER_MAX, || (!target.join("..revgate_reload").exists()).then_some(()));
    running.send(Signal::TERM);
    assert_eq!((running.wait().code(), hidden_entries(&target)), (Some(0), 2));
}

#[test]
fn the_files_outlast_an_outage_a_compaction_and_a_restore() {
    let (dir, server) = server();
    let target = dir.path().join("files");
    put_all(&server, &[("a/x", "1"), ("a/y", "1")]);
    let running = Running::start(sync(&server, dir.path(), &[]));
    wait_for_files(&target, &["x=1", "y=1"]);
    let server = while_away(&running, server, &dir.path().join("data"), |server| {
        text(server, "del a/y");
        compact(server);
    });
    wait_for_files(&target, &["x=1"]);
    let server = while_away(&running, server, &dir.path().join("other"), |server| drop(text(server, "put a/x 2")));
    wait_for_files(&target, &["x=2"]);
    fs::rename(&target, dir.path().join("moved")).unwrap();
    text(&server, "put a/x 3");
    wait_for_files(&target, &["x=3"]);

    drop(running);
    let mut offline = sync(&server, dir.path(), &["--once", "--command-timeout=1s"]);
    let address = server.address();
    server.kill();
    let _port = crate::support::reserve_port(address);
    assert_eq!((offline.output().unwrap().status.code(), files(&target)), (Some(2), vec!["x=3".into()]));
}

#[test]
fn a_reload_signals_only_the_parent_among_the_processes_with_a_name() {
    let (dir, server) = server();
    let name = format!("reload-{}", std::process::id());
    symlink("/bin/sh", dir.path().join(&name)).unwrap();
    // Without a trap, the signal would end the subshell.
    let script =
        "trap 'echo reloaded' USR1; (while [ -d /proc/$$ ]; do sleep 0.05; done) & echo $!; while :; do wait; done";
    let mut program = Command::new(dir.path().join(&name));
    program.args(["-c", script]);
    let mut program = Running::start(program);
    let worker = program.program();
    text(&server, "put a/x 1");
    once(&server, dir.path(), &["--reload-process", &name, "--reload-signal=usr1", "--reload-min-age=0s"]);
    assert_eq!(program.line(), "reloaded");
    assert!(super::exec::is_alive(worker));
    text(&server, "put a/x 2");
    let missing = sync(&server, dir.path(), &["--once", "--reload-process=no-such-name"]).output().unwrap();
    assert!(String::from_utf8(missing.stderr).unwrap().contains("no process is named"));
}

#[test]
fn a_reload_calls_its_url_until_it_is_reached() {
    let (dir, server) = server();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("--reload-url=http://{}/-/reload", listener.local_addr().unwrap());
    text(&server, "put a/x 1");
    let _running = Running::start(sync(&server, dir.path(), &[&url]));
    let mark = dir.path().join("files/..revgate_reload");
    for (status, changes) in [(200, true), (503, false), (200, false)] {
        let (mut connection, _) = mock::accept(&listener);
        assert!(mark.exists());
        if changes {
            // A slow URL does not hold up the files.
            text(&server, "put a/x 2");
            wait_for_files(&dir.path().join("files"), &["x=2"]);
        }
        write!(connection, "HTTP/1.1 {status} -\r\ncontent-length: 0\r\n\r\n").unwrap();
    }
    wait_until("the end of the reload", ANSWER_MAX, || (!mark.exists()).then_some(()));
}

#[test]
#[ignore = "needs user namespaces: .ci/run full_disk"]
fn the_files_outlast_a_full_disk() {
    let (dir, server) = server();
    text(&server, "put a/x 1");
    let script = "mkdir files && mount -t tmpfs -o size=256k none files && echo $$ && exec \"$0\" sync a/ files 2>&1";
    let mut unshare = command("unshare", &server);
    unshare.args(["-Urm", "sh", "-c", script, env!("CARGO_BIN_EXE_revgate")]).current_dir(dir.path());
    let mut running = Running::start(unshare);
    let target = PathBuf::from(format!("/proc/{}/cwd/files", running.line()));
    wait_for_files(&target, &["x=1"]);
    fs::write(target.join("..filler"), [0; 1 << 20]).unwrap_err();
    put_all(&server, &[("a/x", "2"), ("a/y", "2")]);
    assert!(running.line().contains("No space left"));
    assert_eq!(files(&target), ["x=1"]);
    fs::remove_file(target.join("..filler")).unwrap();
    wait_for_files(&target, &["x=2", "y=2"]);
    wait_until("the removal of replaced files", ANSWER_MAX, || (hidden_entries(&target) == 2).then_some(()));
}
