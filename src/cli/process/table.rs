//! The processes of the system, from `/proc`.

use std::{fs, io};

use rustix::process::Pid;

#[derive(Debug)]
pub(in crate::cli) struct Process {
    pub(in crate::cli) pid: Pid,
    pub(in crate::cli) parent: Option<Pid>,
    /// Name of the program, which the system cuts after 15 bytes.
    pub(in crate::cli) name: Vec<u8>,
}

/// Returns all visible processes, including ended ones.
pub(in crate::cli) fn all() -> io::Result<Vec<Process>> {
    let processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        // The name is in parentheses, and may contain any character. The state and the parent follow.
        let (open, close) = (memchr::memchr(b'(', &stat)?, memchr::memrchr(b')', &stat)?);
        let parent = str::from_utf8(&stat[close + 1..]).ok()?.split_whitespace().nth(1)?.parse().ok()?;
        Some(Process { pid, parent: Pid::from_raw(parent), name: stat.get(open + 1..close)?.to_vec() })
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
