//! `revgate revert` and `import`, mostly with `--steps`: concurrent changes, interruptions, and the limits of a member.

use std::{
    io::{Read as _, Write as _},
    process::{Child, Stdio},
};

use serde_json::{Value, json};

use super::{
    command,
    exec::{restart, server},
    mock::Mock,
    revgate, run, text,
};
use crate::support::{Server, is_omitted};

/// A command on a terminal that has shown its plan, and waits for the answer.
pub(super) struct Question(Child);

impl Question {
    pub(super) fn of(server: &Server, args: &str) -> Question {
        let mut script = command("script", server);
        script.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).env("SHELL", "/bin/sh");
        script.args(["-qec", &format!("\"$PROGRAM\" {args}"), "/dev/null"]);
        let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (mut screen, mut byte) = (Vec::new(), [0]);
        while !screen.ends_with(b"[y/N] ") {
            let read = child.stdout.as_mut().unwrap().read(&mut byte).unwrap();
            assert_eq!(read, 1, "no question: {}", String::from_utf8_lossy(&screen));
            screen.extend(byte);
        }
        Question(child)
    }

    /// Returns the exit code, and the text after the question.
    pub(super) fn answer(mut self, answer: &str) -> (i32, String) {
        let mut keyboard = self.0.stdin.take().unwrap();
        writeln!(keyboard, "{answer}").unwrap();
        let output = self.0.wait_with_output().unwrap();
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }
}

/// Returns the keys and values of the store as `key=value`, separated by spaces.
pub(super) fn contents(server: &Server) -> String {
    let lines = String::from_utf8(run(server, &["export", ""])).unwrap();
    let entries = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let pair = |entry: Value| format!("{}={}", entry["key"].as_str().unwrap(), entry["value"].as_str().unwrap());
    Vec::from_iter(entries.map(pair)).join(" ")
}

/// Imports the keys `app/000`, `app/001`, and so on. Returns the revision of the store.
pub(super) fn fill(server: &Server, keys: usize, value: &str) -> i64 {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    for number in 0..keys {
        writeln!(file, r#"{{"key":"app/{number:03}","value":"{number}{value}"}}"#).unwrap();
    }
    let output = text(server, &format!("import app/ {} --yes --json --steps", file.path().display()));
    let result: Value = serde_json::from_str(output.lines().last().unwrap()).unwrap();
    assert_eq!(result["written"], keys);
    result["revision"].as_i64().unwrap()
}

#[test]
fn changes_after_the_plan_are_named_and_kept() {
    let (_dir, server) = server();
    let lease = text(&server, "lease add 10m");
    for key in ["a", "b", "c", "d"] {
        text(&server, &format!("put app/{key} old"));
    }
    text(&server, &format!("put app/leased old --lease {}", lease.trim()));
    for line in ["del app/a app/d app/leased", "put app/b new", "put app/c new", "put app/e new", "put app/f new"] {
        text(&server, line);
    }
    let question = Question::of(&server, "revert app/ --revision 6 --steps");
    for line in ["put app/a mine", "del app/b", "put app/e mine", "del app/f", &format!("lease del {}", lease.trim())] {
        text(&server, line);
    }
    let (code, screen) = question.answer("y");
    for expected in [
        "failed to create app/a: it was changed meanwhile, at revision 14",
        "failed to update app/b: it was deleted meanwhile",
        "failed to delete app/e: it was changed meanwhile, at revision 16",
        "failed to create app/leased: its lease has ended meanwhile",
        "4 of 7 changes not written",
    ] {
        assert!(screen.contains(expected), "{expected}: {screen}");
    }
    assert_eq!((code, &*contents(&server)), (1, "app/a=mine app/c=old app/d=old app/e=mine"));
}

#[test]
fn only_the_answer_yes_writes() {
    let (_dir, server) = server();
    text(&server, "put app/a old");
    text(&server, "put app/a new");
    for answer in ["", "n"] {
        assert_eq!(Question::of(&server, "revert app/ --revision 2").answer(answer).0, 1);
    }
    assert_eq!(contents(&server), "app/a=new");
    let question = Question::of(&server, "revert app/ --revision 2");
    // A compaction while the user reads the plan does not lose the old values.
    text(&server, "compact 3");
    assert_eq!((question.answer("yes").0, &*contents(&server)), (0, "app/a=old"));
}

#[test]
fn an_interrupted_revert_can_be_repeated() {
    let (dir, server) = server();
    let revision = fill(&server, 3, "");
    text(&server, "del -r app/");
    let line = format!("revert app/ --revision {revision} --steps");
    let question = Question::of(&server, &line);
    let address = format!("http://{}", server.address());
    server.terminate();
    server.wait();
    let (code, screen) = question.answer("y");
    let advice = format!("stopped after 0 of 3 changes. To continue, run the command again with --revision {revision}");
    assert!(code == 2 && screen.contains(&advice), "{screen}");
    let server = restart(&dir.path().join("data"), &address);
    text(&server, "put app/000 0");
    assert!(text(&server, &format!("{line} --yes")).contains("Wrote 2 changes"));
    assert_eq!(contents(&server), "app/000=0 app/001=1 app/002=2");
}

#[test]
fn a_revert_that_fails_after_the_compaction_of_its_revision_saves_the_values() {
    // Only revgate has the quota that makes the revert fail.
    if is_omitted() {
        return;
    }
    for option in ["", "--steps"] {
        let (_dir, server) = server();
        let revision = fill(&server, 3, "");
        text(&server, "del -r app/");
        let question = Question::of(&server, &format!("revert app/ --revision {revision} {option}"));
        text(&server, &format!("compact {}", revision + 1));
        text(&server, "quota set app/ --keys 1");
        let (code, screen) = question.answer("y");
        assert!(code == 2 && screen.contains("was compacted meanwhile"), "{screen}");
        let advice = screen.split_once("run: revgate ").unwrap().1.trim_end();
        let file = advice.strip_prefix("import --steps app/ ").unwrap();
        text(&server, "quota rm app/");
        text(&server, &format!("{advice} --yes"));
        std::fs::remove_file(file).unwrap();
        assert_eq!(contents(&server), "app/000=0 app/001=1 app/002=2");
    }
}

#[test]
fn transactions_fit_the_limits_of_the_member() {
    for flags in [["--max-txn-ops", "128"], ["--max-txn-ops", "7"], ["--max-request-bytes", "4096"]] {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start_with(dir.path(), &flags);
        let revision = fill(&server, 210, &"x".repeat(500));
        let before = contents(&server);
        fill(&server, 250, "");
        text(&server, &format!("revert app/ --revision {revision} --yes --steps"));
        assert_eq!(contents(&server), before, "{flags:?}");
    }
}

#[test]
fn a_value_above_the_limit_does_not_stop_the_other_keys() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    for line in ["put app/a 1", &format!("put app/b {}", "x".repeat(5_000)), "put app/c 3", "del -r app/"] {
        text(&server, line);
    }
    server.terminate();
    server.wait();
    let server = Server::start_with(dir.path(), &["--max-request-bytes", "4096"]);
    let output = revgate(&server, &["revert", "app/", "--revision", "4", "--yes", "--steps"]).output().unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    assert!(error.contains("failed to create app/b") && error.contains("too large"), "{error}");
    assert_eq!((output.status.code(), &*contents(&server)), (Some(2), "app/a=1 app/c=3"));
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_plan_that_is_not_kept_in_memory_still_detects_conflicts() {
    let (_dir, server) = server();
    let revision = fill(&server, 18, &"x".repeat(1_000_000));
    text(&server, "del -r app/");
    let question = Question::of(&server, &format!("revert app/ --revision {revision} --steps"));
    text(&server, "put app/017 mine");
    assert_eq!(question.answer("y").0, 1);
    assert_eq!(text(&server, &format!("diff app/ --revision {revision} --keys-only")), "changed  app/017\n");
    assert_eq!(text(&server, "get app/017"), "mine");
}

#[test]
fn a_revert_ends_no_lease_that_it_needs() {
    if is_omitted() {
        return;
    }
    for option in ["", " --steps", " --match **"] {
        let dir = tempfile::tempdir().unwrap();
        let server = Server::start_with(dir.path(), &["--max-txn-ops=8"]);
        let write = |steps: Value| server.client().post("/kv", json!({ "do": steps }).to_string()).unwrap().json();
        let keys = ["app/0", "app/1", "app/x", "app/y", "app/z"];
        let leases =
            keys.map(|key| write(json!([{"put": key, "value": "old", "ttl": 3_600}]))["results"][0]["lease"].take());
        let state = || {
            Vec::from_iter(
                text(&server, "ls -l app/").lines().map(|line| line.split_whitespace().skip(3).collect::<String>()),
            )
        };
        let (expected, put) =
            (state(), |key: &str, lease: usize| json!({"put": key, "value": "new", "lease": leases[lease]}));
        // The first lease and the last one are exchanged, two others move along a chain, and one key is renamed.
        write(
            json!([put("app/0", 4), put("app/z", 0), put("app/a", 1), put("app/1", 2), put("app/b", 3), {"delete": "app/x"}, {"delete": "app/y"}]),
        );
        fill(&server, 200, "");
        text(&server, &format!("revert app/ --revision 6 --yes --include-live-keys{option}"));
        assert_eq!(state(), expected, "{option}");
    }
}

#[test]
fn a_revert_releases_no_lock_and_restores_all_data() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let send = |method, path: &str, body: &str| server.client().request(method, path, body.as_bytes()).unwrap();
    send("PUT", "/lock/app/passed", "anna");
    text(&server, "put app/shards/0 data");
    send("DELETE", "/lock/app/passed", "anna");
    text(&server, "del app/shards/0");
    let names = ["expiring?ttl=600", "lasting", "passed"];
    for name in names {
        assert_eq!(send("PUT", &format!("/lock/app/{name}"), "ben").status, 200);
    }
    for key in ["list/0", "list/1"] {
        text(&server, &format!("put app/{key} data"));
    }
    let plan = text(&server, "revert app/ --revision 3 --yes");
    assert!(plan.contains("2 to delete, 3 to skip") && plan.matches("(it belongs to a lock)").count() == 3, "{plan}");
    for name in names {
        assert_eq!(send("PUT", &format!("/lock/app/{name}"), "cleo").text(), "ben");
    }
    assert_eq!(send("GET", "/kv/app/shards/0", "").text(), "data");
    text(&server, "revert app/ --revision 3 --yes --include-live-keys");
    assert_eq!(contents(&server), "app/passed/0=anna app/shards/0=data");
}

#[test]
fn a_closed_pipe_is_not_a_successful_revert() {
    let (_dir, server) = server();
    text(&server, "put app/a 1");
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = revgate(&server, &["revert", "app/", "--revision", "1", "--yes"]).stdout(writer).output().unwrap();
    assert_eq!((output.status.code(), &*contents(&server)), (Some(2), "app/a=1"));
}

#[test]
fn a_member_without_times_asks_for_a_revision() {
    let (_dir, server) = server();
    for line in ["get a --at -10m", "ls --at -10m", "revert a/ --at -10m --yes", "log --since 1h", "watch a --since 1h"]
    {
        let member = Mock::start(vec![(404, "404 page not found".into())]);
        let output = revgate(&server, &Vec::from_iter(line.split(' '))).args(["--endpoint", &member.url]).output();
        let error = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(error.contains("does not provide times") && error.contains("Use a revision"), "{line}: {error}");
    }
}

#[test]
fn a_watch_shows_the_time_of_the_member_or_none() {
    let (_dir, server) = server();
    let change = json!({ "result": { "events": [{ "kv": { "key": "YQ==", "value": "eA==", "mod_revision": "2" } }] } });
    let changes = format!("{change}\n{}", json!({ "result": { "canceled": true } }));
    for (status, event, time) in [
        (200, r#"{"revision":2,"time":"2020-01-01T09:30:00.123Z"}"#, "09:30:00"),
        (200, r#"{"revision":2}"#, "--:--:--"),
        (200, r#"{"revision":3,"time":"2020-01-01T09:30:00.123Z"}"#, "--:--:--"),
        (404, "", "--:--:--"),
        (503, "", "--:--:--"),
    ] {
        let member = Mock::start(vec![(200, changes.clone()), (status, event.into())]);
        let mut watch = revgate(&server, &["watch", "a", "--since", "1", "--endpoint", &member.url]);
        let output = watch.env("TZ", "UTC").output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{time}  2  put  a  x\n"), "{status} {event}");
    }
}
