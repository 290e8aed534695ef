//! Errors of the consensus module.

use thiserror::Error;

use crate::store::wal::WalError;

/// An error from starting or stopping the consensus module.
#[derive(Debug, Error)]
pub(crate) enum ConsensusError {
    /// An error of the write-ahead log.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// Entries are missing between the log and the backend file. The text names them.
    #[error("the log and the backend file do not belong together: {0}")]
    Apart(String),
    /// An error of the Raft library, or invalid state on disk. The text describes it.
    #[error("{0}")]
    Raft(String),
    /// The operating system failed to start a thread.
    #[error("failed to start a raft thread: {0}")]
    Thread(#[source] std::io::Error),
}
