//! `revert`, `import`, `cp`, `mv` and `txn` write in one revision, or not at all.

use std::io::Write as _;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{
    exec::server,
    gateway::{
        Action::{Block, Pass},
        Gateway,
        Response::Status,
    },
    repeats::{HOLD, call, direct},
    text,
    undo::{Question, contents, fill},
};
use crate::support::{Client, Server, base64, is_omitted};

fn revision(server: &Server) -> i64 {
    server.client().call("/v3/kv/txn", &json!({}))["header"]["revision"].as_str().unwrap().parse().unwrap()
}

/// Returns a file for `import` with the names `0`, `1`, and so on.
fn file(keys: usize, value: &str) -> String {
    Value::from_iter((0..keys).map(|number| (number.to_string(), value))).to_string()
}

/// Runs a command that must succeed, and create exactly one revision.
fn write_once(server: &Server, line: &str, input: &str) {
    let before = revision(server);
    let (code, output) = direct(server, line, input);
    assert_eq!((code, revision(server)), (0, before + 1), "{line}: {:?}", output.lines().last());
}

/// Starts a proxy that looks like a cluster whose upgrade is held.
pub(super) fn held(server: &Server) -> Gateway {
    Gateway::start(server, |request| if request.key.is_some() { HOLD } else { Pass })
}

#[test]
fn large_changes_take_one_revision() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    write_once(&server, "import a/ - --yes", &file(10_000, "old"));
    write_once(&server, "import a/more/ - --yes", &file(3, &"x".repeat(400_000)));
    write_once(&server, "cp a/ b/ --yes", "");
    write_once(&server, "mv b/ c/ --yes", "");
    write_once(&server, "del -r a/", "");
    write_once(&server, "revert a/ --revision 3 --yes", "");
    assert_eq!(text(&server, "diff a/ c/"), "");
    write_once(&server, "revert c/ --revision 3 --yes", "");
    assert_eq!(text(&server, "ls"), "a/\n");
}

#[test]
fn a_revert_of_single_keys_sends_no_values() {
    if is_omitted() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start_with(dir.path(), &["--max-request-bytes=100000"]);
    let old = fill(&server, 200, &"x".repeat(2_000));
    for names in ["app/ --match *", " --all-keys"] {
        fill(&server, 210, "new");
        write_once(&server, &format!("revert {names} --revision {old} --yes"), "");
        assert_eq!(text(&server, &format!("diff app/ --revision {old}")), "");
    }
}

#[test]
fn any_change_after_the_preview_prevents_the_write() {
    let (_dir, server) = server();
    let mut input = NamedTempFile::new().unwrap();
    input.write_all(br#"{"x":"imported"}"#).unwrap();
    let import = format!("import a/ {} --relative", input.path().display());
    text(&server, "put a/same 1");
    text(&server, "put a/x old");
    text(&server, "put a/x new");
    text(&server, "put b/x other");
    let held = held(&server);
    let lines = ["revert a/ --revision 3", "revert '' --all-keys --revision 3", "cp a/ b/ --replace", &import];
    let lines = lines.into_iter().chain(["cp b/ a/ --replace", "mv a/ b/ --replace", "mv b/ a/ --replace"]);
    for line in lines.flat_map(|line| [line.to_owned(), format!("{line} --endpoint {}", held.url)]) {
        for (change, named) in [("del a/same", "a/same (deleted)"), ("put a/same 1", "a/same (revision ")] {
            let question = Question::of(&server, &line);
            text(&server, change);
            let before = revision(&server);
            let (code, screen) = question.answer("y");
            assert!(code == 1 && screen.contains(&format!("since the preview: {named}")), "{line}: {screen}");
            assert_eq!(revision(&server), before, "{line}");
        }
    }
    let question = Question::of(&server, "mv a/ b/ --replace");
    text(&server, "put a0 outside");
    assert_eq!((question.answer("y").0, &*contents(&server)), (0, "a0=outside b/same=1 b/x=new"));
}

#[test]
fn the_conditions_of_etcd_find_a_change_of_the_last_moment() {
    let put = json!({"key": base64("a/other"), "value": base64("1")});
    for (path, change, named) in [("put", put, "a/other"), ("deleterange", json!({"key": base64("a/x")}), "a/x")] {
        let (_dir, server) = server();
        text(&server, "put a/x old");
        text(&server, "put a/x new");
        let address = server.address();
        let gateway = Gateway::start(&server, move |request| {
            if request.line.ends_with("/v3/kv/txn") {
                Client::new(address).call(&format!("/v3/kv/{path}"), &change);
            }
            if request.key.is_some() { HOLD } else { Pass }
        });
        let (code, output) = call(&server, &gateway.url, "revert a/ --revision 2 --yes --json", "");
        assert!(code == 1 && output.contains(&format!(r#"{{"type":"conflict","key":"{named}""#)), "{output}");
        assert!(output.contains(r#""written":0,"failed":1}"#) && revision(&server) == 4, "{output}");
    }
}

#[test]
fn a_compaction_beyond_the_preview_prevents_the_write() {
    for (line, end) in [
        ("cp a/ b/", "To see the new plan, run the command again"),
        ("cp a/ b/ --revision 2", "Revision 2 was compacted meanwhile, so it can no longer be copied"),
        ("revert a/ --revision 2", "The planned deletes are not saved: delete the keys that the plan lists yourself."),
    ] {
        let (_dir, server) = server();
        text(&server, "put a/x 1");
        text(&server, "put a/y 1");
        let question = Question::of(&server, line);
        for line in ["del a/x", "put other 1", "compact 5"] {
            text(&server, line);
        }
        let (code, screen) = question.answer("y");
        let problem = "nothing was written, because the history was compacted after the preview";
        assert!(code == 2 && screen.contains(problem) && screen.trim_end().ends_with(end), "{line}: {screen}");
        assert_eq!((screen.contains("again"), &*contents(&server)), (end.contains("again"), "a/y=1 other=1"));
    }
}

#[test]
fn cp_and_mv_refuse_keys_that_are_in_use() {
    let (_dir, server) = server();
    let lease = text(&server, "lease add 10m").trim().parse::<i64>().unwrap();
    let lock = format!("held/job/{lease:x}");
    for key in [&lock, "live/x"] {
        text(&server, &format!("put {key} anna --lease {lease}"));
    }
    for key in ["lasting/job/0", "data/x", "list/0", "list/1"] {
        text(&server, &format!("put {key} {key}"));
    }
    let (held, lasting, live) =
        (&*format!("{lock} belongs to a lock"), "lasting/job/0 belongs", "live/x has a live lease");
    for (line, problem) in [
        ("mv held/ new/", held),
        ("cp held/ new/ --leases keep", held),
        ("cp held/ new/ --leases drop", held),
        ("cp data/ held/ --replace", held),
        ("mv lasting/ new/", lasting),
        ("cp lasting/ new/", lasting),
        ("cp data/x lasting/job/0 --replace", lasting),
        ("cp data/ live/ --replace", live),
        ("mv list/ live/ --replace", live),
    ] {
        let before = revision(&server);
        let (code, error) = direct(&server, &format!("{line} --yes"), "");
        assert!(code == 1 && error.contains(problem) && error.contains("--include-live-keys"), "{line}: {error}");
        assert_eq!(revision(&server), before, "{line}");
        text(&server, &format!("{line} --dry-run --include-live-keys"));
    }
    for line in ["mv list/ items/", "mv live/ moved/", "mv held/ moved/ --replace --include-live-keys"] {
        write_once(&server, &format!("{line} --yes"), "");
    }
    assert_eq!(text(&server, "ls -R moved/"), format!("moved/job/{lease:x}\n"));
}

#[test]
fn a_refused_copy_names_the_permission() {
    let (_dir, server) = server();
    let lease = text(&server, "lease add 10m");
    text(&server, &format!("put st/x 1 --lease {}", lease.trim()));
    for line in [
        "user add root",
        "user add anna",
        "role add root",
        "role add dev",
        "user grant root root",
        "user grant anna dev",
    ] {
        assert_eq!(direct(&server, line, "secret").0, 0, "{line}");
    }
    for line in ["role grant dev read st/", "role grant dev write pr/", "role grant dev readwrite own/", "auth enable"]
    {
        text(&server, line);
    }
    for (line, needed) in [
        ("cp st/ pr/ --yes", "to read pr/"),
        ("mv st/ pr/ --replace --yes", "to read pr/"),
        ("diff st/ pr/", "to read pr/"),
        ("cp pr/ own/ --yes", "to read pr/"),
        ("mv st/ own/ --yes", "to write st/ and own/"),
        ("cp st/ own/ --leases keep --yes", "use --leases drop"),
    ] {
        let (code, error) = direct(&server, &format!("{line} --user anna:secret"), "");
        assert!(code == 2 && error.contains(needed), "{line}: {error}");
    }
    text(&server, "cp st/ own/ --leases drop --yes --user anna:secret");
}

#[test]
fn a_lease_that_ends_after_the_preview_leaves_no_permanent_key() {
    let (_dir, server) = server();
    let lease = text(&server, "lease add 10m");
    text(&server, &format!("put a/leased 1 --lease {}", lease.trim()));
    text(&server, "put a/plain 1");
    text(&server, "del -r a/");
    let question = Question::of(&server, "revert a/ --revision 3");
    text(&server, &format!("lease del {}", lease.trim()));
    let (code, screen) = question.answer("y");
    assert!(code == 1 && screen.contains("a lease has ended since the preview"), "{screen}");
    assert_eq!(text(&server, "ls --count"), "0\n");
}

#[test]
fn a_server_without_the_new_steps_takes_128_changes() {
    let (_dir, server) = server();
    let gateway = held(&server);
    let run = |line: &str, input: &str| call(&server, &gateway.url, line, input);
    for value in ["old", "new"] {
        assert_eq!(run("import a/ - --yes", &file(128, value)).0, 0);
    }
    assert_eq!((run("cp a/ b/ --yes", "").0, revision(&server)), (0, 4));
    for (line, expected) in [("import c/ - --yes", 2), ("import c/ - --dry-run", 0), ("mv a/ c/ --yes", 2)] {
        let (code, output) = run(line, &file(129, "x"));
        assert!(code == expected && output.contains("takes 128 changes at once"), "{line}: {output}");
    }
    assert_eq!((run("import c/ - --yes --steps", &file(129, "x")).0, revision(&server)), (0, 6));
}

#[test]
fn work_that_does_not_fit_is_refused_before_the_question() {
    let (_dir, server) = server();
    for (keys, value, size) in
        [(10_001, "x".to_owned(), "10001 changes with"), (2, "x".repeat(1 << 20), "2 changes with 2")]
    {
        let mut input = NamedTempFile::new().unwrap();
        input.write_all(file(keys, &value).as_bytes()).unwrap();
        let line = format!("\"$PROGRAM\" import a/ {} >/dev/null", input.path().display());
        let mut script = super::command("script", &server);
        script.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).env("SHELL", "/bin/sh").args(["-qec", &line, "/dev/null"]);
        let output = script.output().unwrap();
        let screen = String::from_utf8(output.stdout).unwrap();
        assert!(screen.contains(size) && screen.contains("add --steps") && !screen.contains("[y/N]"), "{screen}");
        assert!(!screen.contains("a copy of a folder"), "{screen}");
        assert_eq!((output.status.code(), revision(&server)), (Some(2), 1));
    }
}

#[test]
fn a_folder_that_a_member_refuses_is_written_key_by_key() {
    if is_omitted() {
        return;
    }
    const TOO_LARGE: &str = r#"{"code":"too_large","detail":"The folder has too many keys."}"#;
    let (_dir, server) = server();
    let old = fill(&server, 200, "old");
    for refused in [r#""copy":"app/""#, r#""copy":"#] {
        let before = fill(&server, 200, "new");
        let gateway =
            Gateway::start(
                &server,
                move |request| {
                    if request.body.contains(refused) { Block(Status(413, TOO_LARGE)) } else { Pass }
                },
            );
        assert_eq!(call(&server, &gateway.url, &format!("revert app/ --revision {old} --yes"), "").0, 0);
        assert!(gateway.take_requests().iter().any(|request| request.body.contains(refused)));
        assert_eq!((revision(&server), &*text(&server, &format!("diff app/ --revision {old}"))), (before + 1, ""));
    }
}

#[test]
fn a_revert_needs_only_the_quota_and_the_permissions_for_its_changes() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    for line in ["put a/theirs 1", "put a/mine/old 1", "mv a/mine/old a/mine/new --yes", "quota set a/ --keys 2"] {
        text(&server, line);
    }
    for line in [
        "user add root",
        "user add anna",
        "role add root",
        "role add dev",
        "user grant root root",
        "user grant anna dev",
    ] {
        assert_eq!(direct(&server, line, "secret").0, 0, "{line}");
    }
    for line in ["role grant dev read a/", "role grant dev readwrite a/mine/", "auth enable"] {
        text(&server, line);
    }
    text(&server, "revert a/ --revision 3 --yes --user anna:secret");
    let (code, error) = direct(&server, "revert a/ --revision 1 --yes --user anna:secret", "");
    assert!(code == 2 && error.contains("nothing was written") && error.contains("403"), "{error}");
    assert_eq!(text(&server, "ls -R a/ --user anna:secret"), "a/mine/old\na/theirs\n");
}

#[test]
fn txn_takes_the_steps_for_folders_and_10000_steps() {
    if is_omitted() {
        return;
    }
    let (_dir, server) = server();
    let puts = |count| json!({"do": Vec::from_iter((0..count).map(|n| json!({"put": format!("a/{n}"), "value": ""})))});
    write_once(&server, "txn", &puts(10_000).to_string());
    let (code, error) = direct(&server, "txn", &puts(10_001).to_string());
    assert!(code == 2 && error.replace(',', "").contains("10000"), "{error}");
    let copy = r#"{"if":[{"key":"a/","unchanged_since":2}],"do":[{"copy":"a/","to":"b/"}]}"#;
    let (code, output) = direct(&server, "txn", copy);
    assert!(code == 0 && output.contains(r#""created":10000"#), "{output}");
    for txn in [copy, r#"{"do":[{"move":"missing/","to":"c/"}]}"#] {
        let (code, error) = direct(&server, "txn", txn);
        assert!(code == 1 && error.matches("othing was written").count() == 1, "{error}");
    }
    text(&server, "del a/7");
    let (code, error) = direct(&server, "txn", copy);
    assert!(code == 1 && error.contains("a/7 was deleted"), "{error}");
    let never = r#"{"if":[{"key":"b/","unchanged_since":3},{"key":"b/no","exists":true}],"do":[{"delete":"b/"}]}"#;
    let (code, error) = direct(&server, "txn", never);
    assert!(code == 1 && error.contains("b/no does not exist"), "{error}");
}

#[test]
fn txn_sends_the_steps_for_folders_only_to_kv() {
    let (_dir, server) = server();
    text(&server, "put a/x 1");
    for refusal in [HOLD, Block(Status(404, "404 page not found")), Block(Status(413, "too large"))] {
        let gateway = Gateway::start(&server, move |request| if request.is_for_kv() { refusal } else { Pass });
        let condition = r#"{"if":[{"key":"a/","unchanged_since":1}],"do":[{"delete":"a/"}]}"#;
        for txn in [condition, r#"{"do":[{"copy":"a/","to":"b/"}]}"#, r#"{"do":[{"move":"a/","to":"b/"}]}"#] {
            assert_eq!(call(&server, &gateway.url, "txn", txn).0, 2);
            let [request] = &gateway.take_requests()[..] else { panic!("{txn} was not sent once") };
            assert!(request.is_for_kv());
        }
    }
}
