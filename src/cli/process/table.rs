//! The processes of the system, from `/proc`.

use std::{ffi::OsStr, fs, io, os::unix::ffi::OsStrExt as _, path::Path, time::Duration};

use procfs_core::{FromRead as _, process::Stat};
use rustix::{
    process::Pid,
    time::{ClockId, clock_gettime},
};

/// Unit of the times in `/proc`, in milliseconds.
const TICK_MILLIS: u64 = 10;
/// The clock of the times in `/proc`. `/proc/uptime` can differ from it in a container.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

#[derive(Debug)]
pub(in crate::cli) struct Process {
    pub(in crate::cli) pid: Pid,
    pub(in crate::cli) parent: Option<Pid>,
    /// Name of the program, which the system cuts after 15 bytes.
    pub(in crate::cli) name: String,
    /// True if only its exit code is left.
    pub(in crate::cli) has_ended: bool,
    /// The [`uptime`] at which the process was created, rounded down. `exec` does not change it.
    pub(in crate::cli) started_at: Duration,
}

/// Returns all visible processes, including ended ones.
pub(in crate::cli) fn all() -> io::Result<Vec<Process>> {
    let processes = fs::read_dir("/proc")?.flatten().filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = Stat::from_file(entry.path().join("stat")).ok()?;
        let started_at = Duration::from_millis(stat.starttime.saturating_mul(TICK_MILLIS));
        Some(Process {
            pid,
            parent: Pid::from_raw(stat.ppid),
            name: stat.comm,
            has_ended: stat.state == 'Z',
            started_at,
        })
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

/// Returns true if a path names a file for a process, which may have its own root.
pub(in crate::cli) fn has_file(pid: Pid, path: &[u8]) -> bool {
    let base = if path.starts_with(b"/") { "root" } else { "cwd" };
    let path = [format!("/proc/{pid}/{base}/").as_bytes(), path].concat();
    Path::new(OsStr::from_bytes(&path)).is_file()
}

/// Returns the time since the start of the system.
pub(in crate::cli) fn uptime() -> Duration {
    clock_gettime(CLOCK).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::{BufRead as _, BufReader},
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn lists_a_process_with_parentheses_in_its_name_and_a_cut_character() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("a) Z 1 (bcdefgé");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let (mut command, before) = (Command::new(program), uptime());
        let mut child =
            command.args(["-c", "echo; read _"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        BufReader::new(child.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        let listed = all().unwrap().into_iter().find(|process| process.pid == Pid::from_child(&child));
        // Closes the input, which ends the shell.
        child.wait().unwrap();
        let Process { parent, name, has_ended, started_at, .. } = listed.unwrap();
        assert!(before < started_at + Duration::from_millis(TICK_MILLIS) && started_at <= uptime());
        assert_eq!((parent, &*name, has_ended), (Some(rustix::process::getpid()), "a) Z 1 (bcdefg\u{fffd}", false));
    }
}
