//! Compares the output of commands with the expected output in `golden/` and in the manual.

use std::{env, fs, path::Path, process::Stdio};

use super::command;
use crate::support::Server;

/// Maximum time for one command, in seconds.
const COMMAND_SECONDS_MAX: &str = "60";

/// Runs each command of a text, and compares its output with the following lines. `…` stands for any text.
///
/// A line that begins with `$ ` is a command for the shell, and lines with `> ` continue it. Other lines are its output.
fn check(server: &Server, text: &str) {
    let bin = Path::new(env!("CARGO_BIN_EXE_revgate")).parent().unwrap().to_owned();
    let old_path = env::var_os("PATH").unwrap();
    let path = env::join_paths([bin].into_iter().chain(env::split_paths(&old_path))).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut problems = Vec::new();
    for example in format!("\n{text}").split("\n$ ").skip(1) {
        let example = example.replace("\n> ", "\0");
        let (line, expected) = example.split_once('\n').unwrap_or((&example, ""));
        let line = line.replace('\0', "\n");
        let mut shell = command("timeout", server);
        shell
            .args([COMMAND_SECONDS_MAX, "sh", "-c"])
            .arg(format!("exec 2>&1; {line}"))
            .env("PATH", &path)
            .current_dir(dir.path());
        let output = String::from_utf8(shell.stdin(Stdio::null()).output().unwrap().stdout).unwrap();
        if !matches(output.trim_end(), expected.trim_end()) {
            problems.push(format!("$ {line}\n{output}--- expected:\n{expected}"));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n\n"));
}

/// Compares a text with a pattern, in which `…` stands for any text.
fn matches(text: &str, pattern: &str) -> bool {
    let mut parts = pattern.split('…');
    let Some(mut rest) = parts.next().and_then(|first| text.strip_prefix(first)) else { return false };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else { return rest.is_empty() };
    for part in between {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(last)
}

fn check_file(name: &str) {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/cli/golden").join(name);
    check(&server, &fs::read_to_string(path).unwrap());
}

#[test]
fn keys() {
    check_file("keys.txt");
}

#[test]
fn changes() {
    check_file("changes.txt");
}

#[test]
fn undo() {
    check_file("undo.txt");
}

#[test]
fn copies() {
    check_file("copies.txt");
}

#[test]
fn patterns() {
    check_file("patterns.txt");
}

#[test]
fn import() {
    check_file("import.txt");
}

#[test]
fn formats_of_import() {
    check_file("import_formats.txt");
}

#[test]
fn times() {
    if !crate::support::is_omitted() {
        check_file("times.txt");
    }
}

#[test]
fn leases_of_the_server() {
    if !crate::support::is_omitted() {
        check_file("leases.txt");
    }
}

#[test]
fn transactions() {
    check_file("transactions.txt");
}

#[test]
fn inputs() {
    check_file("inputs.txt");
}

#[test]
fn environment() {
    check_file("environment.txt");
}

#[test]
fn completions() {
    check_file("completions.txt");
}

#[test]
fn administration() {
    check_file("administration.txt");
}

#[test]
fn the_page_for_users() {
    check_page("docs/command-line.md");
}

#[test]
fn the_page_on_undo() {
    if !crate::support::is_omitted() {
        check_page("docs/undo.md");
    }
}

fn check_page(path: &str) {
    let page = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap();
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    check(&server, &blocks.collect::<String>());
}
