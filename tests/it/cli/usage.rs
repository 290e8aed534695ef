//! `du`, `top` and `quota`.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _, process::Command};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{command, exec::server, mock::Mock, revgate, run};
use crate::support::{ANSWER_MAX, Server, base64, is_omitted, wait_until};

/// Starts a member with the given keys, whose values have 10 bytes. Returns `None` for etcd.
fn server_with(keys: &[&str]) -> Option<(TempDir, Server)> {
    if is_omitted() {
        return None;
    }
    let (dir, server) = server();
    for key in keys {
        run(&server, &["put", key, "0123456789"]);
    }
    Some((dir, server))
}

/// Returns the exit code, the output with single spaces between its columns, and the errors.
fn outcome(mut command: Command) -> (i32, String, String) {
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ") + "\n");
    (output.status.code().unwrap(), lines.collect(), String::from_utf8(output.stderr).unwrap())
}

fn ask(server: &Server, line: &str) -> (i32, String, String) {
    outcome(revgate(server, &Vec::from_iter(line.split(' '))))
}

/// Returns the output of a command that must succeed without a warning.
fn text(server: &Server, line: &str) -> String {
    let (code, output, errors) = ask(server, line);
    assert_eq!((code, errors.as_str()), (0, ""), "{line}");
    output
}

fn object(server: &Server, line: &str) -> Value {
    serde_json::from_str(&text(server, line)).unwrap()
}

fn assert_reports(server: &Server, line: &str, expected_code: i32, expected: &str) {
    let (code, _, errors) = ask(server, line);
    assert!(code == expected_code && errors.contains(expected), "{line}: {code} {errors}");
}

#[test]
fn du_lists_the_largest_children_first() {
    let Some((_dir, server)) = server_with(&["app/a", "app/db/a", "app/db/b", "app/db/b", "apple"]) else { return };
    let expected = "NAME KEYS BYTES HISTORY SHARE █ bytes ░ history\n\
                    app/db/ 2 36 B 18 B 78.3 % █████████████░░░░░░░\n\
                    app/a 1 15 B 0 B 21.7 % ██████\n\
                    total 3 51 B 18 B 100.0 %\n";
    assert_eq!(text(&server, "du app/"), expected);
    assert_eq!(text(&server, "du app --stale"), expected);
    assert_eq!(text(&server, "du app -n 1"), expected.replace("app/a", "(other)"));
    let usage = object(&server, "du app -n 1 --json");
    assert_eq!(usage["children"], json!([{ "name": "app/db/", "keys": 2, "bytes": 36, "history_bytes": 18 }]));
    assert_eq!((&usage["keys"], &usage["other"]["bytes"]), (&json!(3), &json!(15)));
    assert_reports(&server, "du apple", 1, "apple is a key, not a folder");
    assert_reports(&server, "du pear", 1, "pear/ has no keys");
}

#[test]
fn du_shows_the_resources_of_kubernetes() {
    let keys = ["/registry/example.com/reports/a", "/registry/services/specs/a", "/registry/pods/a", "/registry/", "a"];
    let Some((_dir, server)) = server_with(&keys[..3]) else { return };
    for key in &keys[3..] {
        server.client().call("/v3/kv/put", &json!({ "key": base64(key) }));
    }
    let names = |line: &str| {
        let usage = object(&server, line);
        Value::from_iter(usage["children"].as_array().unwrap().iter().map(|child| child["name"].clone()))
    };
    let all = ["/registry/example.com/reports/", "/registry/services/specs/", "/registry/pods/", "/registry/", "a"];
    assert_eq!(names("du --json"), json!(all));
    assert_eq!(names("du /registry/ --json"), json!(all[..4]));
}

#[test]
fn quotas_are_set_listed_and_removed() {
    let Some((_dir, server)) = server_with(&["app/a"]) else { return };
    let set = "quota set app/ --keys 1 --bytes 1KiB --write-rate 100/s --write-rate 1MiB/s";
    assert_eq!(text(&server, set), "Set the quota of app/: 1 key, 1.0 KiB, 100 writes/s, 1.0 MiB/s.\n");
    let listed = "app/ 1 of 1 (100.0 %) 15 B of 1.0 KiB (1.5 %) 100 writes/s, 1.0 MiB/s 0 enforced\n";
    assert_eq!(text(&server, "quota ls"), listed);
    assert_eq!(text(&server, "quota ls other/"), "");
    assert_eq!(object(&server, "quota ls --json")["bytes_per_second"], 1 << 20);
    assert_reports(&server, "put app/b 1", 2, "its quota allows 1 key");

    text(&server, "quota set app/ --keys 2 --each-child --report-only");
    assert!(text(&server, "quota ls").ends_with(" report only, each child, fullest: app/a\n"));
    assert_reports(&server, "quota rm app", 1, "app has no quota. Did you mean app/?");
    assert_eq!(text(&server, "quota rm app/"), "Removed the quota of app/.\n");
    assert_reports(&server, "quota rm app/", 1, "run: revgate quota ls");
}

#[test]
fn quota_set_warns_of_surprises_and_refuses_mistakes() {
    let Some((_dir, server)) = server_with(&["app", "app/a", "app/b", "db/a", "dbx"]) else { return };
    assert_reports(&server, "quota set app/ --keys 1", 0, "app/ is already above the limit, with 2 keys");
    assert_reports(&server, "quota set db --keys 9", 0, "also covers dbx");
    text(&server, "quota set app --keys 9");
    for (options, expected) in [
        ("--report-only", "--keys"),
        ("--keys 1 --each-child", "write new/"),
        ("--bytes 5M", "ambiguous"),
        ("--write-rate 0", "the lowest rate is 1"),
        ("--write-rate 5/min", "expected writes per second"),
        ("--write-rate 1 --write-rate 2", "different values"),
    ] {
        assert_reports(&server, &format!("quota set new {options}"), 2, expected);
    }
    assert_eq!(text(&server, "quota ls new"), "");
}

#[test]
fn prefixes_may_have_any_bytes() {
    let Some((_dir, server)) = server_with(&[]) else { return };
    let with = |before: &str, name: &[u8], after: &str| {
        let mut command = revgate(&server, &Vec::from_iter(before.split(' ')));
        command.arg(OsStr::from_bytes(name)).args(after.split_whitespace());
        let (code, output, errors) = outcome(command);
        assert_eq!(code, 0, "{before}: {errors}");
        output
    };
    with("put", b"\xff?%/a", "1");
    assert!(with("du", b"\xff?%", "").contains("\n\\xff?%/a 1 6 B"));
    with("quota set", b"\xff?%/", "--keys 2");
    with("quota set", b"", "--keys 4");
    let listed = "(all keys) 1 of 4 (25.0 %) 6 B - 0 enforced\n\\xff?%/ 1 of 2 (50.0 %) 6 B - 0 enforced\n";
    assert_eq!(text(&server, "quota ls"), listed);
    with("quota rm", b"\xff?%/", "");
    with("quota rm", b"", "");
    assert_eq!(text(&server, "quota ls"), "");
}

#[test]
fn top_shows_the_writes_of_a_member() {
    let Some((_dir, server)) = server_with(&[]) else { return };
    wait_until("a row for app/", ANSWER_MAX, || {
        run(&server, &["put", "app/a", "1"]);
        let screen = text(&server, "top");
        (screen.contains("\napp/ ") && screen.contains("\n(no user) ")).then_some(())
    });
    assert!(text(&server, "top other").contains("\nNo writes in the last "));
}

fn activity() -> (u16, String) {
    let writer = |prefix: &str, user: &str, key: &str, writes: u32| {
        let bytes = writes * 1024;
        json!({
            "prefix": prefix, "user": user, "last_key": key, "writes_per_second": writes, "bytes_per_second": bytes,
        })
    };
    let prefix = |prefix: &str, growth: i32| {
        json!({
            "prefix": prefix, "keys": 1, "bytes": 2, "history_bytes": 3, "growth_bytes_per_second": growth,
        })
    };
    let activity = json!({
        "window_seconds": 8.0, "used_bytes": 1024, "quota_bytes": 4096, "full_in_seconds": 5400,
        "growing_prefix": "/registry/pods/",
        "writers": [
            writer("/registry/pods/", "api", "/registry/pods/a", 4),
            writer("app/", "api", "app/a", 3),
            writer("app/", "\x1b[2Janna", "app/b", 2),
            { "prefix": null, "user": null, "last_key": null, "writes_per_second": 1, "bytes_per_second": 1 },
        ],
        "prefixes": [prefix("/registry/pods/", 100), prefix("", -50), prefix("idle/", 0)],
    });
    (200, activity.to_string())
}

#[test]
fn top_adds_up_writers_and_names_the_program() {
    let (_dir, server) = server();
    let fields = json!([{ "manager": "kubelet", "operation": "Update", "time": "2026-01-01T00:00:00Z" }]);
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "managedFields": fields } });
    let range =
        json!({ "header": {}, "kvs": [{ "key": base64("/registry/pods/a"), "value": base64(pod.to_string()) }] });
    let member = Mock::start(vec![activity(), (200, range.to_string()), activity(), (403, String::new()), activity()]);
    let expected = "The store uses 1.0 KiB of 4.0 KiB (25.0 %).\n\
                    It is full in 1 h 30 min at this rate. /registry/pods/ grows fastest.\n\
                    Writes in the last 8 s, growth in the last minute:\n\n\
                    PREFIX WRITES/S BYTES/S GROWTH/S STORED LAST WRITER\n\
                    app/ 5.0 5.0 KiB - -\n\
                    /registry/pods/ 4.0 4.0 KiB 100 B 5 B kubelet\n\
                    (other) 1.0 1 B - -\n\
                    (no folder) 0.0 0 B -50 B 5 B\n\n\
                    USER WRITES/S BYTES/S\n\
                    api 7.0 7.0 KiB\n\
                    \\x1b[2Janna 2.0 2.0 KiB\n\
                    (other) 1.0 1 B\n";
    let top = format!("top --endpoint {}", member.url);
    assert_eq!(text(&server, &top), expected);
    assert_eq!(text(&server, &top), expected.replace(" LAST WRITER", "").replace(" kubelet", ""));
    let filtered = object(&server, &format!("{top} app --json"));
    assert_eq!((filtered["writers"].as_array().unwrap().len(), &filtered["prefixes"]), (2, &json!([])));
}

#[test]
fn top_redraws_a_terminal_and_outlasts_an_unavailable_member() {
    let (_dir, server) = server();
    let member = Mock::start(vec![activity(), (503, "no leader".into()), (403, "permission denied".into())]);
    let mut script = command("script", &server);
    script.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).env("SHELL", "/bin/sh");
    script.args(["-qc", &format!("\"$PROGRAM\" top app --endpoint {} </dev/null", member.url), "/dev/null"]);
    let screen = String::from_utf8(script.output().unwrap().stdout).unwrap();
    assert_eq!(screen.matches("\x1b[H").count(), 2, "{screen:?}");
    assert!(screen.contains("OUT OF DATE") && screen.contains("permission denied"), "{screen:?}");
    assert!(screen.contains("\\x1b[2Janna") && !screen.contains("\x1b[2J"), "{screen:?}");
}

#[test]
fn a_member_without_the_routes_is_named_as_the_cause() {
    let (_dir, server) = server();
    let missing = || (404, "404 page not found".to_owned());
    for (line, responses) in [
        ("du", vec![missing()]),
        ("top", vec![missing()]),
        ("quota ls", vec![missing()]),
        ("quota set a/ --keys 1", vec![missing()]),
        ("quota rm a/", vec![missing(), missing()]),
    ] {
        let member = Mock::start(responses);
        assert_reports(&server, &format!("{line} --endpoint {}", member.url), 2, "it is an etcd");
    }
}
