//! Long-running commands among proxies, lost stores and hanging programs.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::json;

use super::{
    exec::{Running, server},
    mock::Mock,
    proxy::Proxy,
    revgate,
    sync::{files, hidden_entries, once, put_all, sync, wait_for_files},
    text,
    watch::{compact, while_away},
};
use crate::support::{ANSWER_MAX, Server, base64, wait_until};

/// The standard error of a command.
struct Log(PathBuf);

impl Log {
    fn start(mut command: Command, path: PathBuf) -> (Running, Log) {
        command.stderr(fs::File::create(&path).unwrap());
        (Running::start(command), Log(path))
    }

    fn count(&self, part: &str) -> usize {
        fs::read_to_string(&self.0).unwrap().matches(part).count()
    }

    fn wait_for(&self, part: &str) {
        wait_until(part, ANSWER_MAX * 2, || (self.count(part) > 0).then_some(()));
    }
}

fn follow(server: &Server, dir: &Path, options: &[&str]) -> (Running, Log) {
    Log::start(sync(server, dir, options), dir.join("log"))
}

fn fails_once(server: &Server, dir: &Path) -> bool {
    let output = sync(server, dir, &["--once"]).output().unwrap();
    output.status.code() == Some(2) && String::from_utf8(output.stderr).unwrap().contains("--allow-empty")
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn no_response_of_a_proxy_ends_a_command_or_goes_unreported() {
    let (dir, server) = server();
    let (proxy, target) = (Proxy::start(&server, Duration::ZERO), dir.path().join("files"));
    let endpoint = format!("--endpoint=http://{}", proxy.address);
    let start = |line: &str| {
        let mut command = revgate(&server, &Vec::from_iter(line.split(' ')));
        command.env("REVGATE_ENDPOINT", format!("http://{}", proxy.address));
        Log::start(command, dir.path().join(&line[..3]))
    };
    text(&server, "put a/x 0");
    let mut holder = Running::start(revgate(&server, &["lock", "job"]));
    holder.line();
    let (_sync, sync_log) = follow(&server, dir.path(), &[&endpoint]);
    let (mut watch, watch_log) = start("watch a/ --initial");
    let (mut get, _) = start("get late --wait=10m --json");
    let (mut exec, _) = start("exec --lock=job --ttl=10s -- echo started");
    let watchers = || server.client().metric("etcd_debugging_mvcc_watcher_total");
    wait_until("the watches", ANSWER_MAX, || (watchers() >= 5.0).then_some(()));
    assert!(watch.line().ends_with("a/x  0"));
    for (number, (status, body, warning)) in (1..).zip([
        (404, "404 page not found", "status 404"),
        (403, r#"{"code":7,"message":"denied"}"#, "status 403"),
        (401, "", "status 401"),
        (302, "", "status 302"),
        (502, "Bad Gateway", "status 502"),
        // A watch decodes only complete lines.
        (200, "<html></html>\n", "expected value"),
        (200, "{}\n", "no result"),
        (200, "", "before it began"),
    ]) {
        proxy.respond(Some((status, body)));
        text(&server, &format!("put a/x {number}"));
        [&sync_log, &watch_log].iter().for_each(|log| log.wait_for(warning));
        proxy.wait_for_connections(12);
        assert_eq!(files(&target), [format!("x={}", number - 1)]);
        proxy.respond(None);
        wait_for_files(&target, &[&format!("x={number}")]);
        assert!(watch.line().ends_with(&format!("a/x  {number}")));
    }
    assert_eq!(sync_log.count("status 404"), 1);
    text(&server, "put late x");
    holder.send(Signal::TERM);
    assert!(get.line().contains("late") && exec.line() == "started");
}

#[test]
fn a_refusal_of_the_store_ends_sync() {
    let (dir, server) = server();
    server.client().enable_auth("secret");
    text(&server, "user add ann --no-password --user=root:secret");
    for options in [&[][..], &["--user=root:wrong"]] {
        assert_eq!(Running::start(sync(&server, dir.path(), options)).wait().code(), Some(2));
    }
}

#[test]
fn sync_reads_the_folder_again_after_a_gap() {
    let (dir, server) = server();
    let header = json!({"revision": 9});
    let folder = |value| json!({"header": header, "kvs": [{"key": base64("a/x"), "value": base64(value)}]});
    let compacted = json!({"result": {"header": header, "canceled": true, "compact_revision": 8}});
    let created = json!({"result": {"header": header, "created": true}});
    // Each read of the folder begins with a request for the lineage.
    let responses = [json!({}), folder("old"), compacted, created, json!({}), json!({}), folder("new")];
    let member = Mock::start(responses.map(|body| (200, body.to_string())).into());
    let (_sync, log) = follow(&server, dir.path(), &["--endpoint", &member.url]);
    wait_for_files(&dir.path().join("files"), &["x=new"]);
    assert_eq!((log.count("compaction"), log.count("no header"), log.count("folder is empty")), (1, 1, 0));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_store_that_has_lost_its_data_removes_no_file() {
    let (dir, server) = server();
    let target = dir.path().join("files");
    put_all(&server, &[("other", "")]);
    put_all(&server, &[("a/x", "1")]);
    let (running, log) = follow(&server, dir.path(), &["--", "echo", "reloaded"]);
    wait_for_files(&target, &["x=1"]);
    let server = while_away(&running, server, &dir.path().join("empty"), |_| {});
    log.wait_for("--allow-empty");
    drop(running);
    // Now nothing in the store tells it from the first one after a delete.
    (0..2).for_each(|_| compact(&server));
    assert!(fails_once(&server, dir.path()));
    assert_eq!(files(&target), ["x=1"]);

    text(&server, "put a/x 1");
    once(&server, dir.path(), &[]);
    text(&server, "del a/x");
    assert!(once(&server, dir.path(), &[]).contains("folder is empty") && files(&target).is_empty());
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn only_the_same_history_proves_that_a_folder_was_emptied() {
    let ((dir, first), (_other_dir, second)) = (server(), server());
    let target = dir.path().join("files");
    put_all(&first, &[("a/x", "1")]);
    once(&first, dir.path(), &[]);
    // A version of release 1.1 has no origin.
    fs::remove_file(target.join("..data/..origin")).unwrap();
    (0..3).for_each(|_| put_all(&second, &[("other", "")]));
    assert!(fails_once(&second, dir.path()));
    assert!(once(&second, dir.path(), &["--allow-empty"]).contains("folder is empty") && files(&target).is_empty());

    once(&first, dir.path(), &[]);
    text(&first, "del a/x");
    compact(&first);
    assert!(once(&first, dir.path(), &[]).contains("folder is empty") && files(&target).is_empty());

    text(&first, "put a/x 2");
    let (_running, log) = follow(&first, dir.path(), &[]);
    wait_for_files(&target, &["x=2"]);
    text(&first, "del a/x");
    wait_for_files(&target, &[]);
    assert_eq!(log.count("folder is empty"), 1);
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn replaced_files_stay_for_their_time_in_every_mode() {
    let (dir, server) = server();
    let target = dir.path().join("files");
    text(&server, "put a/x 0");
    once(&server, dir.path(), &[]);
    for (value, options) in [(1, &["--once"][..]), (2, &[])] {
        let began = Instant::now();
        text(&server, &format!("put a/x {value}"));
        let running = Running::start(sync(&server, dir.path(), options));
        wait_for_files(&target, &[&format!("x={value}")]);
        if options.is_empty() {
            running.send(Signal::TERM);
        }
        assert_eq!((running.wait().code(), hidden_entries(&target)), (Some(0), 2));
        assert!(began.elapsed() >= Duration::from_secs(2));
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_program_that_hangs_causes_a_warning() {
    let (dir, server) = server();
    text(&server, "put a/x 1");
    let (running, log) = follow(&server, dir.path(), &["--", "sleep", "600"]);
    log.wait_for("changes wait");
    running.send(Signal::TERM);
    assert_eq!(running.wait().code(), Some(0));
}

#[test]
fn a_single_run_repeats_its_reload_url() {
    let (dir, server) = server();
    let program = Mock::start(vec![(503, String::new()), (200, String::new())]);
    text(&server, "put a/x 1");
    assert!(once(&server, dir.path(), &["--reload-url", &program.url]).contains("status 503"));
    assert_eq!(program.requests().len(), 2);
}
