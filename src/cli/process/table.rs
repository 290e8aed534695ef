//! The processes of the system, from `/proc`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use procfs_core::{FromRead as _, process::Stat};
use rustix::process::{Pid, Signal};

/// The signals 1 to 31 without SIGKILL and SIGSTOP.
const BLOCKABLE_SIGNALS: u64 = 0x7ffb_feff;

#[derive(Debug)]
pub(in crate::cli) struct Process {
    pub(in crate::cli) pid: Pid,
    pub(in crate::cli) parent: Option<Pid>,
    /// Name of the program, which the system cuts after 15 bytes.
    pub(in crate::cli) name: String,
    /// True if only its exit code is left.
    pub(in crate::cli) has_ended: bool,
}

/// Returns all visible processes, including ended ones.
pub(in crate::cli) fn all() -> io::Result<Vec<Process>> {
    let processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = Stat::from_file(entry.path().join("stat")).ok()?;
        Some(Process { pid, parent: Pid::from_raw(stat.ppid), name: stat.comm, has_ended: stat.state == 'Z' })
    });
    Ok(processes.collect())
}

/// Returns a process and its descendants. Without `/proc`, returns only the process.
pub(in crate::cli) fn family(pid: Pid) -> Vec<Pid> {
    let (mut others, mut family, mut visited) = (all().unwrap_or_default(), vec![pid], 0);
    while let Some(&parent) = family.get(visited) {
        family.extend(others.extract_if(.., |process| process.parent == Some(parent)).map(|process| process.pid));
        visited += 1;
    }
    family
}

/// Returns the command line of a process. It is empty if the process has ended.
pub(in crate::cli) fn arguments(pid: Pid) -> Vec<Vec<u8>> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).filter(|argument| !argument.is_empty()).map(Vec::from).collect()
}

/// Returns false if a signal is known to have no handler in a process. A program can also block it, and read it from a
/// descriptor or with `sigwait`, which unblocks it while it waits.
pub(in crate::cli) fn handles(pid: Pid, signal: Signal) -> bool {
    let directory = PathBuf::from(format!("/proc/{pid}"));
    let status = read_text(&directory.join("status"));
    let (Some(caught), Some(blocked)) = (signal_mask(&status, "SigCgt:"), signal_mask(&status, "SigBlk:")) else {
        return true;
    };
    let bit = 1 << (signal.as_raw() - 1);
    if caught & bit != 0 || is_in_sigwait(&directory) {
        return true;
    }
    // Shells and libraries block all signals while they start a child, so such a mask proves nothing.
    let blocks_all = blocked & BLOCKABLE_SIGNALS == BLOCKABLE_SIGNALS;
    blocked & bit != 0 && (!blocks_all || may_read_signals(&directory, bit))
}

/// Returns false if a process is known to have neither a thread in `sigwait` nor a descriptor for these signals.
fn may_read_signals(process: &Path, signals: u64) -> bool {
    let (Ok(threads), Ok(descriptors)) = (fs::read_dir(process.join("task")), fs::read_dir(process.join("fdinfo")))
    else {
        return true;
    };
    let mut masks = descriptors.flatten().filter_map(|entry| signal_mask(&read_text(&entry.path()), "sigmask:"));
    threads.flatten().any(|thread| is_in_sigwait(&thread.path())) || masks.any(|mask| mask & signals != 0)
}

fn is_in_sigwait(thread: &Path) -> bool {
    read_text(&thread.join("wchan")).contains("sigtimedwait")
}

/// Returns an empty text if the file cannot be read.
fn read_text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// Returns a set of signals from the status of a process. Bit 0 stands for signal 1.
pub(super) fn signal_mask(status: &str, name: &str) -> Option<u64> {
    let mask = status.lines().find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::{BufRead as _, BufReader},
        process::{Command, Stdio},
    };

    use super::*;

    /// Starts a program, waits for its first line, and returns in how many of 2,000 looks it handles SIGUSR1.
    fn handled_looks(program: &[&str]) -> usize {
        let mut child = Command::new(program[0]).args(&program[1..]).stdout(Stdio::piped()).spawn().unwrap();
        let is_ready = BufReader::new(child.stdout.take().unwrap()).lines().next().is_some();
        let looks = (0..2_000).filter(|_| handles(Pid::from_child(&child), Signal::USR1)).count();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(is_ready, "{program:?}");
        looks
    }

    #[test]
    fn lists_a_process_with_parentheses_in_its_name_and_a_cut_character() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("a) Z 1 (bcdefgé");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut command = Command::new(program);
        let mut child =
            command.args(["-c", "echo; read _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let listed = all().unwrap().into_iter().find(|process| process.pid == Pid::from_child(&child));
        // Closes the input, which ends the shell.
        child.wait().unwrap();
        let Process { parent, name, has_ended, .. } = listed.unwrap();
        assert_eq!((parent, &*name, has_ended), (Some(rustix::process::getpid()), "a) Z 1 (bcdefg\u{fffd}", false));
    }

    #[test]
    fn a_shell_that_starts_children_handles_only_what_it_traps() {
        assert_eq!(handled_looks(&["sh", "-c", "echo; while :; do env true; done"]), 0);
        assert_eq!(handled_looks(&["sh", "-c", "trap : USR1; echo; while :; do env true; done"]), 2_000);
    }

    #[test]
    #[ignore = "needs Python: .ci/run long_tests"]
    fn a_program_that_blocks_all_signals_must_also_read_them() {
        const SCRIPT: &str = "
import ctypes, signal, sys, threading, time
blocked, reader, number = sys.argv[1], sys.argv[2], signal.Signals[sys.argv[3]]
signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() if blocked == 'all' else [number])
if reader == 'descriptor':
    ctypes.CDLL(None).signalfd(-1, (ctypes.c_ulong * 16)(1 << (number - 1)), 0)
if reader == 'thread':
    waiter = threading.Thread(target=signal.sigwait, args=[[number]], daemon=True)
    waiter.start()
    deadline = time.monotonic() + 60
    while 'sigtimedwait' not in open(f'/proc/self/task/{waiter.native_id}/wchan').read():
        assert time.monotonic() < deadline
print(flush=True)
time.sleep(600)
";
        for (blocked, reader, signal, looks) in [
            ("all", "none", "SIGUSR1", 0),
            ("all", "descriptor", "SIGUSR2", 0),
            ("all", "descriptor", "SIGUSR1", 2_000),
            ("all", "thread", "SIGUSR1", 2_000),
            ("one", "none", "SIGUSR1", 2_000),
        ] {
            let program = ["python3", "-c", SCRIPT, blocked, reader, signal];
            assert_eq!(handled_looks(&program), looks, "{blocked} {reader} {signal}");
        }
    }
}
