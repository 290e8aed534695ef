//! Sends the signal of `--reload-process`, once for each change, to each process that may have read older files.
//!
//! A signal ends a process that has no handler yet, and the system cannot show whether it has one: the runtime of Go
//! catches every signal from its start. A process therefore gets its signal only at a minimum age.

use std::{cell::RefCell, ffi::OsStr, time::Duration};

use rustix::{
    io::Errno,
    process::{Pid, Signal, kill_process},
};

use super::{receivers, reload_error::ReloadError};
use crate::cli::process::table;

const MIN_AGE_DEFAULT: Duration = Duration::from_secs(10);

pub(super) struct Signaler<'a> {
    name: &'a OsStr,
    signal: Signal,
    min_age: Duration,
    change: RefCell<Change>,
}

/// The last change of the files.
struct Change {
    /// Time since the start of the system. The change was not later.
    at: Duration,
    signaled: Vec<Pid>,
}

impl Change {
    fn now() -> Change {
        Change { at: table::uptime(), signaled: Vec::new() }
    }
}

impl<'a> Signaler<'a> {
    pub(super) fn new(name: &'a OsStr, signal: Signal, min_age: Option<Duration>) -> Signaler<'a> {
        let is_meant_to_end = [Signal::INT, Signal::QUIT, Signal::TERM].contains(&signal);
        let min_age = min_age.unwrap_or(if is_meant_to_end { Duration::ZERO } else { MIN_AGE_DEFAULT });
        // An earlier run of the command may have left a change without a reload.
        Signaler { name, signal, min_age, change: RefCell::new(Change::now()) }
    }

    pub(super) fn note_change(&self) {
        self.change.replace(Change::now());
    }

    /// Signals the processes that are due. After [`ReloadError::TooYoung`], a later call signals the others.
    pub(super) fn run(&self) -> Result<(), ReloadError> {
        let found = receivers::find(self.name)
            .map_err(|error| ReloadError::Failed(format!("failed to list the processes: {error}")))?;
        let (mut change, now) = (self.change.borrow_mut(), table::uptime());
        if found.is_empty() && change.signaled.is_empty() {
            return Err(ReloadError::NotRunning(self.name.display().to_string()));
        }
        let (mut too_young, mut failure) = (None, None);
        for table::Process { pid, started_at, .. } in found {
            let has_current_files = started_at > change.at;
            if has_current_files || change.signaled.contains(&pid) {
                continue;
            }
            if now.saturating_sub(started_at) < self.min_age {
                too_young = Some(ReloadError::TooYoung { pid, min_age: self.min_age });
                continue;
            }
            match kill_process(pid, self.signal) {
                Ok(()) | Err(Errno::SRCH) => change.signaled.push(pid),
                Err(error) => {
                    let advice = "Run both programs as the same user";
                    failure = Some(ReloadError::Failed(format!("failed to signal process {pid}: {error}. {advice}")));
                }
            }
        }
        too_young.or(failure).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_signal_that_ends_a_program_has_no_minimum_age_by_default() {
        let seconds = |signal, min_age| Signaler::new(OsStr::new("web"), signal, min_age).min_age.as_secs();
        assert_eq!([Signal::HUP, Signal::USR1, Signal::USR2].map(|signal| seconds(signal, None)), [10; 3]);
        assert_eq!([Signal::INT, Signal::QUIT, Signal::TERM].map(|signal| seconds(signal, None)), [0; 3]);
        assert_eq!([Signal::HUP, Signal::TERM].map(|signal| seconds(signal, Some(Duration::from_secs(3)))), [3; 2]);
    }
}
