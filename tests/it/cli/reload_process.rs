//! `revgate sync --reload-process`: which processes get the signal, and when.

use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use rustix::process::Signal;

use super::{
    exec::{Running, server},
    sync::{once, sync, wait_for_files},
    text,
};
use crate::support::{ANSWER_MAX, wait_until};

/// A script that reports each SIGUSR1, and ends with the test.
const SCRIPT: &str =
    "trap 'echo reloaded' USR1; echo ready; while [ -e \"$0\" ] && [ ! -e end ]; do sleep 0.05; done; echo ended";
/// Precision of the start time of a process.
const TICK: Duration = Duration::from_millis(10);

/// Writes the script, and returns its name. No other test has that name.
fn write_script(dir: &Path) -> String {
    let name = format!("web{}.sh", dir.file_name().unwrap().display());
    fs::write(dir.join(&name), SCRIPT).unwrap();
    name
}

fn start(dir: &Path, line: &[&str]) -> Running {
    let mut command = Command::new(line[0]);
    command.args(&line[1..]).current_dir(dir);
    Running::start(command)
}

fn start_script(dir: &Path, line: &[&str]) -> Running {
    let mut program = start(dir, line);
    assert_eq!(program.line(), "ready");
    program
}

fn options<'a>(name: &'a str, min_age: &'a str) -> [&'a str; 5] {
    ["--reload-process", name, "--reload-signal=USR1", "--reload-min-age", min_age]
}

#[test]
fn a_script_gets_the_signal_but_no_wrapper_and_no_reader_of_its_file() {
    let (dir, server) = server();
    let (dir, name) = (dir.path(), &write_script(dir.path()));
    fs::create_dir(dir.join("my app")).unwrap();
    let spaced = format!("my app/{name}");
    fs::write(dir.join(&spaced), SCRIPT).unwrap();
    fs::write(dir.join("entrypoint.sh"), "sh \"$1\"; echo wrapper").unwrap();
    let mut scripts =
        [&["sh", "-e", name][..], &["sh", "-o", "nounset", name], &["sh", &spaced]].map(|line| start_script(dir, line));
    let command = format!("sh ./{name}; echo wrapper");
    let mut wrapped =
        [&["sh", "-e", "entrypoint.sh", name][..], &["sh", "-c", &command]].map(|line| start_script(dir, line));
    let reader = start(dir, &["tail", "-f", name]);
    text(&server, "put a/x 1");
    assert_eq!(once(&server, dir, &options(name, "0s")), "");
    fs::write(dir.join("end"), "").unwrap();
    for program in scripts.iter_mut().chain(&mut wrapped) {
        assert_eq!([program.line(), program.line()], ["reloaded", "ended"]);
    }
    assert_eq!(wrapped.map(|mut program| program.line()), ["wrapper"; 2]);
    reader.send(Signal::TERM);
    assert_eq!(reader.wait().signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn a_young_process_gets_one_signal_at_the_minimum_age() {
    let (dir, server) = server();
    let (dir, name) = (dir.path(), &write_script(dir.path()));
    text(&server, "put a/x 1");
    let began = Instant::now();
    let mut program = start_script(dir, &["sh", name]);
    let _sync = Running::start(sync(&server, dir, &options(name, "2s")));
    assert_eq!(program.line(), "reloaded");
    assert!(began.elapsed() + TICK >= Duration::from_secs(2));
    wait_until("the end of the reload", ANSWER_MAX, || (!dir.join("files/..revgate_reload").exists()).then_some(()));
    text(&server, "put a/x 2");
    assert_eq!(program.line(), "reloaded");
    fs::write(dir.join("end"), "").unwrap();
    assert_eq!(program.line(), "ended");
}

#[test]
fn a_postponed_reload_outlasts_a_restart_of_the_command() {
    let (dir, server) = server();
    let (dir, name) = (dir.path(), &write_script(dir.path()));
    text(&server, "put a/x 1");
    let mut program = start_script(dir, &["sh", name]);
    let mut command = sync(&server, dir, &options(name, "1h"));
    command.stderr(fs::File::create(dir.join("log")).unwrap());
    let first = Running::start(command);
    let log = || fs::read_to_string(dir.join("log")).unwrap();
    wait_until("the warning", ANSWER_MAX, || log().contains("reload postponed").then_some(()));
    assert!(!log().contains("reload failed"), "{}", log());
    drop(first);
    once(&server, dir, &options(name, "0s"));
    fs::write(dir.join("end"), "").unwrap();
    assert_eq!([program.line(), program.line()], ["reloaded", "ended"]);
}

#[test]
fn a_process_that_starts_after_the_change_needs_no_signal() {
    let (dir, server) = server();
    let (dir, name) = (dir.path(), &write_script(dir.path()));
    text(&server, "put a/x 1");
    let early = start_script(dir, &["sh", name]);
    let mut command = sync(&server, dir, &options(name, "1h"));
    command.arg("--once").stderr(fs::File::create(dir.join("log")).unwrap());
    let running = Running::start(command);
    wait_for_files(&dir.join("files"), &["x=1"]);
    let is_postponed = || fs::read_to_string(dir.join("log")).unwrap().contains("reload postponed");
    let changed = wait_until("the warning", ANSWER_MAX, || is_postponed().then(Instant::now));
    wait_until("a later start time", ANSWER_MAX, || (changed.elapsed() > TICK).then_some(()));
    let mut late = start_script(dir, &["sh", name]);
    drop(early);
    assert_eq!(running.wait().code(), Some(0));
    fs::write(dir.join("end"), "").unwrap();
    assert_eq!(late.line(), "ended");
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn a_single_run_waits_for_the_default_age_beyond_its_timeout() {
    let (dir, server) = server();
    let (dir, name) = (dir.path(), &write_script(dir.path()));
    text(&server, "put a/x 1");
    let began = Instant::now();
    let mut program = start_script(dir, &["sh", name]);
    once(&server, dir, &["--reload-process", name, "--reload-signal=USR1", "--command-timeout=5s"]);
    assert_eq!(program.line(), "reloaded");
    assert!(began.elapsed() + TICK >= Duration::from_secs(10));
}
