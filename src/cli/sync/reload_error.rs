//! The reasons why a reload has not happened. They decide whether it is repeated.

use std::time::Duration;

use rustix::process::Pid;
use thiserror::Error;

#[derive(Debug, Error)]
pub(super) enum ReloadError {
    /// The program has not learned of the change, and may have read the previous files.
    #[error("failed to reach --reload-url: {0}")]
    Unreachable(String),
    /// The program will read the files at its start.
    #[error("no process is named {0}. In a pod, set shareProcessNamespace")]
    NotRunning(String),
    /// The signal would end the program, which may still be starting.
    #[error("process {pid} gets its signal at an age of {min_age:?}, which --reload-min-age sets")]
    TooYoung { pid: Pid, min_age: Duration },
    #[error("{0}")]
    Failed(String),
}
