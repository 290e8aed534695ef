//! Simulated faults: which calls fail, and how.

use std::io;

/// Error number of an I/O error.
pub(crate) const EIO: i32 = 5;
/// Error number of a full disk.
pub(crate) const ENOSPC: i32 = 28;

/// The kinds of calls that tests can distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// Opening or creating a file for writing.
    Open,
    OpenToRead,
    Read,
    Write,
    Allocate,
    SetLen,
    SyncData,
    SyncAll,
    Rename,
    Remove,
    CreateDir,
    SyncDir,
    /// Listing a directory, checking whether a path exists, reading a length, or locking a file.
    Inspect,
}

impl Call {
    /// All kinds.
    pub(crate) const ALL: [Call; 13] = [
        Call::Open,
        Call::OpenToRead,
        Call::Read,
        Call::Write,
        Call::Allocate,
        Call::SetLen,
        Call::SyncData,
        Call::SyncAll,
        Call::Rename,
        Call::Remove,
        Call::CreateDir,
        Call::SyncDir,
        Call::Inspect,
    ];

    pub(super) fn is_sync(self) -> bool {
        matches!(self, Call::SyncData | Call::SyncAll)
    }
}

/// The way in which a call fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The call has no effect and returns the error with this number. After a failed sync, the data may or may not be
    /// on the disk, and no later sync reveals which.
    Errno(i32),
    /// Like `Errno`, but a write stores half of its data first.
    Short(i32),
    /// The process is killed: neither this call nor any later one has an effect.
    Kill,
}

impl Failure {
    pub(super) fn error(self) -> io::Error {
        match self {
            Failure::Errno(number) | Failure::Short(number) => io::Error::from_raw_os_error(number),
            Failure::Kill => io::Error::other("the process was killed"),
        }
    }
}

/// A fault: a number of calls succeed, and then a number of calls fail.
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    calls: Vec<Call>,
    /// Number of matching calls that succeed before the first failure.
    skip: usize,
    /// Number of matching calls that fail.
    times: usize,
    failure: Failure,
}

impl Fault {
    /// Creates a fault that makes every call of these kinds fail.
    pub(crate) fn every(calls: &[Call], failure: Failure) -> Fault {
        Fault { calls: calls.to_vec(), skip: 0, times: usize::MAX, failure }
    }

    /// Creates a fault that makes a single call of these kinds fail, after `skip` successful ones.
    pub(crate) fn after(skip: usize, calls: &[Call], failure: Failure) -> Fault {
        Fault { calls: calls.to_vec(), skip, times: 1, failure }
    }
}

#[derive(Debug, Default)]
pub(super) struct Faults {
    faults: Vec<Fault>,
    killed: bool,
    counts: [usize; Call::ALL.len()],
    pub(super) is_full: bool,
    pub(super) triggered: usize,
}

impl Faults {
    pub(super) fn add(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub(super) fn clear(&mut self) {
        self.faults.clear();
        self.killed = false;
        self.is_full = false;
    }

    pub(super) fn count(&mut self, call: Call) {
        self.counts[call as usize] += 1;
    }

    pub(super) fn counted(&self, call: Call) -> usize {
        self.counts[call as usize]
    }

    /// Returns the failure of this call, if a fault applies to it.
    pub(super) fn trigger(&mut self, call: Call) -> Option<Failure> {
        if self.killed {
            return Some(Failure::Kill);
        }
        for fault in self.faults.iter_mut().filter(|fault| fault.calls.contains(&call)) {
            if fault.skip > 0 {
                fault.skip -= 1;
            } else if fault.times > 0 {
                fault.times -= 1;
                self.triggered += 1;
                self.killed = fault.failure == Failure::Kill;
                return Some(fault.failure);
            }
        }
        None
    }
}
