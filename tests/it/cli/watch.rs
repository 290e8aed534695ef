//! Commands that follow changes: silent members, compactions, restores, logins and signals.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::{
    command,
    exec::{Running, is_alive, restart, server},
    proxy::Proxy,
    revgate, run, text,
};
use crate::support::{ANSWER_MAX, Server, base64, is_omitted, wait_until};

fn start(server: &Server, line: &str) -> Running {
    Running::start(revgate(server, &Vec::from_iter(line.split(' '))))
}

/// Returns the type, the key and the value of the next line.
fn change(watch: &mut Running) -> String {
    let line: Value = serde_json::from_str(&watch.line()).unwrap();
    Vec::from_iter(["type", "key", "value"].into_iter().filter_map(|field| line[field].as_str())).join(" ")
}

pub(super) fn compact(server: &Server) {
    let mut client = server.client();
    client.call("/v3/kv/put", &json!({"key": base64("other")}));
    let revision = client.call("/v3/kv/put", &json!({"key": base64("other")}))["header"]["revision"].clone();
    client.call("/v3/kv/compaction", &json!({"revision": revision}));
}

/// Pauses a command, kills the member, and restarts it after `meanwhile`. The command misses all changes in between.
pub(super) fn while_away(command: &Running, server: Server, dir: &Path, meanwhile: impl FnOnce(&Server)) -> Server {
    command.send(Signal::STOP);
    let address = server.address();
    server.kill();
    let _port = crate::support::reserve_port(address);
    let other = Server::start(dir);
    meanwhile(&other);
    other.kill();
    let server = restart(dir, &format!("http://{address}"));
    command.send(Signal::CONT);
    server
}

/// Starts a watch that has reported a change of `a/1`, beside the key `a/0`.
fn watching(server: &Server, start_option: &str) -> Running {
    text(server, "put a/0 x");
    let mut watch = start(server, &format!("watch a/ --json {start_option}"));
    assert_eq!(change(&mut watch), "put a/0 x");
    text(server, "put a/1 x");
    assert_eq!(change(&mut watch), "put a/1 x");
    watch
}

#[test]
fn a_watch_takes_several_names_and_patterns() {
    if is_omitted() {
        return;
    }
    let (dir, server) = server();
    for key in ["b/1/status", "a/1/status", "a/1/port", "motd", "other"] {
        text(&server, &format!("put {key} x"));
    }
    let mut watch = start(&server, "watch b/ motd a/ --match */status --initial --json");
    assert_eq!([(); 3].map(|()| change(&mut watch)), ["put a/1/status x", "put b/1/status x", "put motd x"]);
    for line in ["put a/2/port y", "put b/2/status y --ttl 600", "del motd"] {
        text(&server, line);
    }
    let mut single = start(&server, "watch b/ --since 7 --json");
    assert_eq!(watch.line(), single.line());
    assert_eq!(change(&mut watch), "delete motd");
    drop(single);
    let server = while_away(&watch, server, &dir.path().join("data"), |server| {
        text(server, "del a/1/status");
        compact(server);
    });
    assert_eq!(change(&mut watch), "delete a/1/status");
    text(&server, "put a/3/status z");
    assert_eq!(change(&mut watch), "put a/3/status z");
    for (arguments, message) in
        [("a/ b/ --since 1", "from revision 12 on"), ("motd --match x", "needs a pattern, and a folder")]
    {
        let output =
            revgate(&server, &Vec::from_iter(["watch"].into_iter().chain(arguments.split(' ')))).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && error.contains(message), "{error}");
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_watch_leaves_a_silent_member() {
    let (_dir, server) = server();
    let proxy = Proxy::start(&server, Duration::ZERO);
    let endpoints = format!("--endpoints=http://{},http://{}", proxy.address, server.address());
    let mut watch = watching(&server, &format!("--since=1 --command-timeout=2s {endpoints}"));
    proxy.stop();
    text(&server, "put a/2 x");
    assert_eq!(change(&mut watch), "put a/2 x");
    proxy.resume();
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_quiet_watch_continues_at_its_bookmark() {
    if is_omitted() {
        return;
    }
    let (dir, server) = server();
    text(&server, "put a/0 x");
    let (log, mut watch) = (dir.path().join("log"), revgate(&server, &["watch", "a/", "--json", "--since=1"]));
    watch.arg("--command-timeout=2s").stderr(fs::File::create(&log).unwrap());
    let mut watch = Running::start(watch);
    assert_eq!(change(&mut watch), "put a/0 x");
    compact(&server);
    let ranges = || server.client().metric("etcd_mvcc_range_total");
    let before = ranges();
    wait_until("the read after several bookmarks", ANSWER_MAX * 2, || (ranges() > before).then_some(()));
    let _server = while_away(&watch, server, &dir.path().join("data"), |server| drop(text(server, "put a/1 x")));
    assert_eq!(change(&mut watch), "put a/1 x");
    assert!(!fs::read_to_string(log).unwrap().contains("compacted"));
}

#[test]
fn a_watch_survives_a_compaction_of_other_keys() {
    let (dir, server) = server();
    let mut watch = watching(&server, "--since=1");
    let _server = while_away(&watch, server, &dir.path().join("data"), |server| {
        compact(server);
        text(server, "put a/2 x");
    });
    assert_eq!(change(&mut watch), "put a/2 x");
}

#[test]
fn a_watch_fails_if_its_changes_are_compacted() {
    for lost in [&["put a/0 y"][..], &["del a/0"], &["del a/0", "put a/2 x"]] {
        let (dir, server) = server();
        let watch = watching(&server, "--since=1");
        let _server = while_away(&watch, server, &dir.path().join("data"), |server| {
            lost.iter().for_each(|line| drop(text(server, line)));
            compact(server);
        });
        assert_eq!(watch.wait().code(), Some(2), "{lost:?}");
    }
}

#[test]
fn a_watch_with_the_initial_keys_reports_the_differences_after_a_compaction() {
    let (dir, server) = server();
    let mut watch = watching(&server, "--initial");
    let server = while_away(&watch, server, &dir.path().join("data"), |server| {
        text(server, "del a/0");
        text(server, "put a/2 x");
        compact(server);
    });
    assert_eq!([change(&mut watch), change(&mut watch)], ["put a/2 x", "delete a/0"]);
    text(&server, "put a/3 x");
    assert_eq!(change(&mut watch), "put a/3 x");
}

#[test]
fn a_watch_notices_another_history() {
    for other in [&["put a/0 x"][..], &["put a/0 x", "put a/1 y", "put other x"]] {
        for option in ["--since=1", "--initial"] {
            let (dir, server) = server();
            let mut watch = watching(&server, option);
            let _server = while_away(&watch, server, &dir.path().join("other"), |server| {
                other.iter().for_each(|line| drop(text(server, line)));
            });
            match option {
                "--initial" => {
                    assert_eq!(change(&mut watch), if other.len() == 1 { "delete a/1" } else { "put a/1 y" })
                }
                _ => assert_eq!(watch.wait().code(), Some(2)),
            }
        }
    }
}

#[test]
fn a_compaction_during_the_initial_keys_repeats_none() {
    let (dir, server) = server();
    let keys = Vec::from_iter((100..250).map(|number| format!("a/{number}")));
    for part in keys.chunks(100) {
        let puts = Vec::from_iter(part.iter().map(|key| json!({"request_put": {"key": base64(key)}})));
        server.client().call("/v3/kv/txn", &json!({"success": puts}));
    }
    let script = "echo $REVGATE_EVENT $REVGATE_EVENT_KEY; until [ -e go ]; do sleep 0.05; done";
    let mut watch = revgate(&server, &["watch", "a/", "--initial", "--", "sh", "-c", script]);
    watch.current_dir(dir.path());
    let mut watch = Running::start(watch);
    assert_eq!(watch.line(), "put a/100");
    text(&server, "del a/100");
    compact(&server);
    fs::write(dir.path().join("go"), "").unwrap();
    keys[1..].iter().for_each(|key| assert_eq!(watch.line(), format!("put {key}")));
    assert_eq!(watch.line(), "del a/100");
}

#[test]
fn waiting_for_a_key_survives_a_compaction_and_a_restore() {
    for data_dir in ["data", "other"] {
        let (dir, server) = server();
        (0..5).for_each(|_| drop(text(&server, "put other x")));
        let mut get = start(&server, "get a --json --wait=10m");
        let watchers = || server.client().metric("etcd_debugging_mvcc_watcher_total");
        wait_until("the watch", ANSWER_MAX, || (watchers() > 0.0).then_some(()));
        let _server = while_away(&get, server, &dir.path().join(data_dir), |server| {
            text(server, "put a x");
            compact(server);
        });
        assert_eq!(change(&mut get), "a x");
    }
}

#[test]
fn a_watch_logs_in_again_but_respects_a_refusal() {
    let (dir, server) = server();
    let mut watch = {
        server.client().enable_auth("secret");
        text(&server, "put a/0 x --user=root:secret");
        start(&server, "watch a/ --json --since=1 --user=root:secret")
    };
    assert_eq!(change(&mut watch), "put a/0 x");
    // A restart ends the tokens.
    let server = while_away(&watch, server, &dir.path().join("data"), |_| {});
    text(&server, "put a/1 x --user=root:secret");
    assert_eq!(change(&mut watch), "put a/1 x");
    let mut root = server.client();
    root.log_in("root", "secret");
    root.call("/v3/auth/user/add", &json!({"name": "ann", "password": "secret"}));
    assert_eq!(start(&server, "watch a/ --user=ann:secret").wait().code(), Some(2));
}

#[test]
fn a_signal_ends_the_program_and_its_children_before_the_watch() {
    let (_dir, server) = server();
    // The program does not read this value, which exceeds the buffer of a pipe.
    server.client().call("/v3/kv/put", &json!({"key": base64("a"), "value": base64([0; 200_000])}));
    let script = "trap 'echo user' USR1; trap 'wait; echo stopped; exit' TERM; sh -c 'echo $$; exec sleep 600' & \
                  while :; do wait; done";
    let mut watch = Running::start(revgate(&server, &["watch", "a", "--initial", "--", "sh", "-c", script]));
    let grandchild = watch.program();
    watch.send(Signal::USR1);
    assert_eq!(watch.line(), "user");
    watch.send(Signal::TERM);
    assert_eq!(watch.line(), "stopped");
    assert_eq!(watch.wait().signal(), Some(Signal::TERM.as_raw()));
    assert!(!is_alive(grandchild));
}

#[test]
#[ignore = "needs user namespaces: .ci/run long_tests"]
fn the_first_process_of_a_container_ends_after_sigterm() {
    let (dir, server) = server();
    let watchers = |count| {
        let has_count = || (server.client().metric("etcd_debugging_mvcc_watcher_total") == count).then_some(());
        wait_until("the watch", ANSWER_MAX, has_count);
    };
    for (line, code) in [("watch a", 143), ("watch a -- true", 143), ("get a --wait=10m", 143), ("sync a/ files", 0)] {
        let mut unshare = command("unshare", &server);
        unshare.args(["-Urpf", "--kill-child", env!("CARGO_BIN_EXE_revgate")]).args(line.split(' '));
        let mut unshare = unshare.current_dir(dir.path()).stdout(Stdio::null()).spawn().unwrap();
        watchers(1.0);
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.id())).unwrap();
        kill_process(Pid::from_raw(child.trim().parse().unwrap()).unwrap(), Signal::TERM).unwrap();
        let status = wait_until("the end of the command", ANSWER_MAX, || unshare.try_wait().unwrap());
        assert_eq!(status.code(), Some(code), "{line}");
        watchers(0.0);
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn commands_work_while_watches_have_used_up_their_limit() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(&dir.path().join("data"), &["--max-connections=200"]);
    text(&server, "put a/1 x");
    let open = || server.client().try_open_lines("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).ok();
    let watches = Vec::from_iter(std::iter::from_fn(open));
    assert!((100..200).contains(&watches.len()), "{}", watches.len());
    assert!(text(&server, "log a/ --json").contains(r#""time":"#));
    assert!(text(&server, "history a/1").contains("put"));
    let refusals = || {
        let metrics = server.client().get("/metrics").unwrap().text();
        Vec::from_iter(
            metrics.lines().filter(|line| line.starts_with("revgate_limit_refusals_total")).map(str::to_owned),
        )
    };
    let (before, mut get) = (refusals(), start(&server, "get late --json --wait=15s"));
    wait_until("the refusal of the watch", ANSWER_MAX, || (refusals() != before).then_some(()));
    text(&server, "put late x");
    assert_eq!(change(&mut get), "late x");
    let mut sync = revgate(&server, &["sync", "a/", "files"]);
    sync.current_dir(dir.path());
    let _sync = Running::start(sync);
    wait_until("the first files", ANSWER_MAX, || fs::read(dir.path().join("files/1")).ok());
    run(&server, &["snapshot".as_ref(), "save".as_ref(), dir.path().join("saved.db").as_os_str()]);
}
