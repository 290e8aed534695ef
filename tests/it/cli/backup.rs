//! The continuous backup to a directory: retention, files that go back, findings, and progress bars.

use std::{fs, path::Path, process::Command};

use serde_json::Value;
use tempfile::TempDir;

use super::{
    advice::{advice_of, paste},
    command, revgate, run,
};
use crate::support::{ANSWER_MAX, Server, is_omitted, wait_until};

struct Backup {
    dir: TempDir,
    url: String,
}

impl Backup {
    fn new() -> Backup {
        let dir = tempfile::tempdir().unwrap();
        Backup { url: format!("file://{}/backup", dir.path().display()), dir }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn serve(&self, data_dir: &str, flags: &[&str]) -> Server {
        Server::start_with(Path::new(&self.path(data_dir)), &[&["--backup-url", &self.url], flags].concat())
    }

    fn timelines(&self) -> Vec<Value> {
        let list = Command::new(env!("CARGO_BIN_EXE_revgate")).args(["backup", "list", &self.url, "--json"]).output();
        let list: Value = serde_json::from_slice(&list.unwrap().stdout).unwrap_or_default();
        list["timelines"].as_array().cloned().unwrap_or_default()
    }

    /// Writes the key `key`, and waits until the last of this many timelines has it.
    fn save(&self, server: &Server, value: &str, timelines: usize) {
        let revision = server.client().request("PUT", "/kv/key", value.as_bytes()).unwrap().json()["revision"].as_i64();
        wait_until("an upload", ANSWER_MAX, || {
            let last = self.timelines().get(timelines - 1)?["ranges"].as_array()?.last()?["last_revision"].as_i64();
            (last >= revision).then_some(())
        });
    }

    fn restored_value(&self, flags: &[&str]) -> String {
        let target = tempfile::tempdir().unwrap();
        let mut restore = Command::new(env!("CARGO_BIN_EXE_revgate"));
        let output = restore.args(["backup", "restore", &self.url]).args(flags).arg("--data-dir").arg(target.path());
        let output = output.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(run(&Server::start(target.path()), &["get", "key"])).unwrap()
    }
}

#[test]
fn a_member_on_an_older_copy_of_its_files_begins_a_new_timeline() {
    if is_omitted() {
        return;
    }
    let backup = Backup::new();
    let server = backup.serve("data", &[]);
    backup.save(&server, "copied", 1);
    server.kill();
    assert!(Command::new("cp").args(["-a", &backup.path("data"), &backup.path("copy")]).status().unwrap().success());
    let server = backup.serve("data", &[]);
    backup.save(&server, "abandoned", 1);
    server.kill();
    backup.save(&backup.serve("copy", &[]), "continued", 2);
    assert_eq!(backup.restored_value(&[]), "continued");
    assert_eq!(
        backup.restored_value(&["--timeline", backup.timelines()[0]["timeline"].as_str().unwrap()]),
        "abandoned"
    );
}

#[test]
fn commands_name_the_intact_timeline_if_the_newest_has_no_snapshot() {
    if is_omitted() {
        return;
    }
    let backup = Backup::new();
    let server = backup.serve("data", &[]);
    backup.save(&server, "intact", 1);
    server.stop();
    assert!(Command::new("cp").args(["-a", &backup.path("data"), &backup.path("copy")]).status().unwrap().success());
    let server = backup.serve("copy", &[]);
    backup.save(&server, "lost", 2);
    server.stop();
    let newest = backup.timelines()[1]["timeline"].as_str().unwrap().to_owned();
    let server = Server::start(Path::new(&backup.path("other")));
    let follow = |args: &[&str]| paste(&server, &advice_of(&mut revgate(&server, args)).unwrap());
    // First the changes are still there.
    for folder in [format!("backup/{newest}/snapshots"), format!("backup/{newest}")] {
        fs::remove_dir_all(backup.path(&folder)).unwrap();
        assert!(follow(&["export", "--from", &backup.url, "--", "key"]).contains("intact"));
        assert!(follow(&["log", "key", "--from", &backup.url]).contains("put"));
    }
    let target = backup.path("it's restored");
    follow(&["backup", "restore", &backup.url, "--data-dir", &target]);
    assert_eq!(run(&Server::start(Path::new(&target)), &["get", "key"]), b"intact");
}

#[test]
fn old_chains_are_deleted_and_the_newest_state_stays() {
    if is_omitted() {
        return;
    }
    let backup = Backup::new();
    let server = backup.serve("data", &["--backup-retention=1s"]);
    backup.save(&server, "old", 1);
    backup.save(&server, "new", 1);
    run(&server, &["compact", "3"]);
    wait_until("a single snapshot", ANSWER_MAX, || {
        let timeline = backup.timelines().pop()?;
        (timeline["objects"] == 1 && timeline["ranges"][0]["first_revision"] == 3).then_some(())
    });
    assert_eq!(backup.restored_value(&[]), "new");
}

#[test]
fn doctor_reports_a_directory_that_fails_until_it_works() {
    if is_omitted() {
        return;
    }
    let backup = Backup::new();
    fs::write(backup.path("backup"), "a file is in the way").unwrap();
    let server = backup.serve("data", &[]);
    let is_reported = || {
        let report = revgate(&server, &["doctor"]).output().unwrap().stdout;
        String::from_utf8(report).unwrap().contains("The backup fails")
    };
    wait_until("a finding", ANSWER_MAX, || is_reported().then_some(()));
    fs::remove_file(backup.path("backup")).unwrap();
    backup.save(&server, "value", 1);
    wait_until("the end of the finding", ANSWER_MAX, || (!is_reported()).then_some(()));
}

#[test]
fn only_a_terminal_gets_progress_bars() {
    if is_omitted() {
        return;
    }
    let backup = Backup::new();
    let server = backup.serve("data", &[]);
    backup.save(&server, "value", 1);
    let (file, url) = (backup.path("snapshot.db"), &backup.url);
    for arguments in [
        format!("snapshot save {file}"),
        format!("snapshot restore {file} --data-dir {}", backup.path("first")),
        format!("backup restore {url} --data-dir {}", backup.path("second")),
        format!("backup verify {url}"),
    ] {
        let mut script = command("script", &server);
        script.env("PROGRAM", env!("CARGO_BIN_EXE_revgate")).env("SHELL", "/bin/sh").env("TERM", "xterm");
        let output = script.args(["-qec", &format!("\"$PROGRAM\" {arguments}"), "/dev/null"]).output().unwrap();
        let screen = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && screen.contains("B/s"), "{arguments}: {screen:?}");
    }
    assert_eq!(revgate(&server, &["backup", "verify", url]).output().unwrap().stderr, b"");
}
