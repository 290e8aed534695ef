//! The processes of the system, from `/proc`.

use std::{fs, io};

use rustix::process::{Pid, Signal};

#[derive(Debug)]
pub(in crate::cli) struct Process {
    pub(in crate::cli) pid: Pid,
    pub(in crate::cli) parent: Option<Pid>,
    /// Name of the program, which the system cuts after 15 bytes.
    pub(in crate::cli) name: Vec<u8>,
    /// True if only its exit code is left.
    pub(in crate::cli) has_ended: bool,
}

/// Returns all visible processes, including ended ones.
pub(in crate::cli) fn all() -> io::Result<Vec<Process>> {
    let processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The name is in parentheses, and may contain any character. The state and the parent follow.
        let (open, close) = (memchr::memchr(b'(', &stat)?, memchr::memrchr(b')', &stat)?);
        let mut fields = str::from_utf8(&stat[close + 1..]).ok()?.split_whitespace();
        let (has_ended, parent) = (fields.next()? == "Z", Pid::from_raw(fields.next()?.parse().ok()?));
        Some(Process { pid, parent, name: stat.get(open + 1..close)?.to_vec(), has_ended })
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
    let read =
        |name| String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{name}")).unwrap_or_default()).into_owned();
    let is_waiting = || read("wchan").contains("sigtimedwait");
    let status = read("status");
    let has_signal = |name| signal_mask(&status, name).is_none_or(|mask| mask >> (signal.as_raw() - 1) & 1 == 1);
    has_signal("SigCgt:") || has_signal("SigBlk:") || is_waiting()
}

/// Returns a set of signals from the status of a process. Bit 0 stands for signal 1.
pub(super) fn signal_mask(status: &str, name: &str) -> Option<u64> {
    let mask = status.lines().find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}
