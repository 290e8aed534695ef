//! Counts the instructions of single operations. The counts do not depend on other load, so CI can compare them with
//! limits. `.ci/suites/speed/instructions.sh` runs this program:
//!
//! - `instructions --list` lists the operations.
//! - `instructions NAME` counts one operation with valgrind, and fails if it exceeds its limit in `limits.txt`.
//! - `instructions --update` counts all operations, and writes `limits.txt`.
//! - `instructions --run NAME` repeats an operation. valgrind runs this command.
//!
//! Only instructions that the calling thread executes within `counted` are counted, except in [`REQUESTS`].

#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first error")]

mod requests;

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use revgate::testing::instructions::{OPERATIONS, Operation};

/// Names of whole requests, with their methods.
const REQUESTS: [(&str, &str); 2] = [("kv-get", "GET"), ("kv-put", "PUT")];

/// Accepted excess over the limit, as a share. Counts vary with hash seeds and library versions.
const TOLERANCE: f64 = 0.03;
/// An operation fails if this many counts in a row exceed its limit.
const COUNTS_MAX: usize = 3;
/// If a count is below this share of its limit, the limit should be lowered.
const LOWER_LIMIT_SHARE: f64 = 0.93;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["--list"] => names().for_each(|name| println!("{name}")),
        ["--update"] => update(),
        ["--run", name] => {
            let dir = TempDir::new();
            println!("{}", operation(name)(&dir.0));
        }
        [name] if names().any(|known| known == name) => return check(name),
        _ => {
            eprintln!("usage: instructions --list | --update | NAME");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn names() -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().map(|(name, _)| *name).chain(REQUESTS.map(|(name, _)| name))
}

fn operation(name: &str) -> Operation {
    OPERATIONS.iter().find(|(known, _)| *known == name).unwrap_or_else(|| panic!("unknown operation {name}")).1
}

/// Compares one operation with its limit.
fn check(name: &str) -> ExitCode {
    let Some(limit) = limits().remove(name) else {
        println!("{name} has no limit: run `instructions --update`");
        return ExitCode::FAILURE;
    };
    let share_of = |found: u64| found as f64 / limit as f64;
    // Use the lowest of several counts, because the scheduling of threads affects them.
    let mut found = count(name);
    for _ in 1..COUNTS_MAX {
        if share_of(found) > 1.0 + TOLERANCE {
            found = found.min(count(name));
        }
    }
    let share = share_of(found);
    println!("{name}: {found} instructions, {:+.1} % of its limit of {limit}", (share - 1.0) * 100.0);
    if share > 1.0 + TOLERANCE {
        println!(
            "The limit is exceeded. If this is intended, run `instructions --update`, and explain it in the commit message."
        );
        return ExitCode::FAILURE;
    }
    if share < LOWER_LIMIT_SHARE {
        println!("The count is far below the limit. Run `instructions --update` to lower the limit.");
    }
    ExitCode::SUCCESS
}

fn update() {
    let mut text = String::from(
        "# Instructions per operation, counted by valgrind on an x86-64 processor with AVX2; see main.rs.\n",
    );
    for name in names() {
        let found = count(name);
        println!("{name}: {found}");
        text.push_str(&format!("{name} {found}\n"));
    }
    fs::write(limits_path(), text).unwrap();
}

/// Returns the number of instructions of an operation.
fn count(name: &str) -> u64 {
    let dir = TempDir::new();
    if let Some((_, method)) = REQUESTS.iter().find(|(known, _)| *known == name) {
        return requests::count(&dir.0, method);
    }
    let counts = dir.0.join("counts");
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--toggle-collect=*instructions*counted*"])
        .arg(format!("--callgrind-out-file={}", counts.display()))
        .arg(std::env::current_exe().unwrap())
        .args(["--run", name])
        .output()
        .unwrap_or_else(|error| panic!("valgrind: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{name}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    let times: u64 = stdout.trim().parse().unwrap_or_else(|_| panic!("not a number: {stdout}"));
    total_of(&counts) / times
}

/// Returns the number of instructions in a file of valgrind.
fn total_of(path: &Path) -> u64 {
    let counts = fs::read_to_string(path).unwrap();
    let total =
        counts.lines().find_map(|line| line.strip_prefix("summary: ").or_else(|| line.strip_prefix("totals: ")));
    let total: u64 = total.and_then(|total| total.trim().parse().ok()).unwrap_or_default();
    assert!(total > 0, "{}: nothing was counted", path.display());
    total
}

fn limits_path() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/instructions/limits.txt")
}

fn limits() -> BTreeMap<String, u64> {
    let text = fs::read_to_string(limits_path()).unwrap_or_default();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| line.split_once(' '))
        .map(|(name, limit)| (name.to_owned(), limit.parse().unwrap()))
        .collect()
}

/// A temporary directory, which is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> TempDir {
        let dir = std::env::temp_dir().join(format!("revgate-instructions-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        TempDir(dir)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // An error is harmless, because the system cleans up its temporary directory.
        let _ = fs::remove_dir_all(&self.0);
    }
}
