//! Errors of the offline tools. The texts say what to do.

use std::{io, path::PathBuf, sync::Arc};

use thiserror::Error;

use crate::{
    features::backup::BackupError,
    store::{bolt::BoltError, mvcc::MvccError, wal::WalError},
};

/// Advice for a data file of etcd that may lack writes.
const ETCD_ADVICE: &str = "start etcd with its files, and restore a snapshot of it (revgate snapshot save), or stop it \
    with SIGTERM and try again; to accept the loss of its last writes, add --skip-log-check";

/// Last resort for a data file of revgate that may lack writes.
const SKIP_ADVICE: &str = "to accept the loss of its last writes, add --skip-log-check";

/// An error of an offline tool.
#[derive(Debug, Error)]
pub(crate) enum OfflineError {
    /// A running member uses the file.
    #[error(
        "{} is in use by a running member: save a snapshot (revgate snapshot save) and use that, or stop the member \
         first",
        path.display()
    )]
    InUse { path: PathBuf },
    /// A system call failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    /// The contents of the file do not match its hash.
    #[error(
        "{} was changed after it was saved: its SHA-256 is {found}, but the file ends with {expected}",
        path.display()
    )]
    WrongHash { path: PathBuf, expected: String, found: String },
    /// The length fits neither a complete snapshot nor a data file.
    #[error(
        "{} is incomplete, or neither a data file nor a snapshot: its length is {bytes} bytes, but it must consist of \
         whole pages, which a SHA-256 may follow",
        path.display()
    )]
    OddLength { path: PathBuf, bytes: u64 },
    /// The compressed stream cannot be decoded.
    #[error("{} is incomplete or damaged: {format} cannot decompress it: {source}; use another copy", path.display())]
    DamagedCompression { path: PathBuf, format: &'static str, source: io::Error },
    /// The file is an archive, or has an unsupported compression.
    #[error("{} is packed with {format}: unpack it first; only gzip and zstd are read directly", path.display())]
    Packed { path: PathBuf, format: &'static str },
    /// A pipe or a compressed file contains no bytes.
    #[error("{} is empty: check the command that wrote it", path.display())]
    Empty { path: PathBuf },
    /// Standard input is a terminal.
    #[error("standard input is a terminal: redirect it from a snapshot, or name a file instead of -")]
    Terminal,
    /// The temporary copy of the input cannot be written.
    #[error(
        "cannot unpack {} into {}: {source}; a restore needs space next to its data dir, other commands in TMPDIR",
        path.display(), dir.display()
    )]
    Scratch { path: PathBuf, dir: PathBuf, source: io::Error },
    /// A data file without a hash is damaged.
    #[error(
        "{} is damaged: {first}; revgate check lists all {findings} findings; use another copy, or restore the damaged \
         file with --skip-hash-check",
        path.display()
    )]
    DamagedContents { path: PathBuf, first: String, findings: u64 },
    /// No member could start with the file.
    #[error("no member can start with {}: {reason}; use another copy", path.display())]
    Unusable { path: PathBuf, reason: String },
    /// The target directory of a restore is not empty.
    #[error("{} is not empty: choose an empty directory, or one that does not exist", path.display())]
    NotEmpty { path: PathBuf },
    /// The directory for the new log cannot be used.
    #[error("{0}")]
    WalDir(String),
    /// etcd's log has writes that its data file lacks.
    #[error(
        "{} lacks up to {entries} writes that are only in the log of etcd in {}, as after a crash: {ETCD_ADVICE}",
        path.display(), dir.display()
    )]
    EtcdLogAhead { path: PathBuf, dir: PathBuf, entries: u64 },
    /// etcd's log ends before its data file.
    #[error(
        "the log of etcd in {} ends at entry {last_index}, but {} contains entries up to {applied}: name the log of \
         this file with --source-wal-dir, or {ETCD_ADVICE}",
        dir.display(), path.display()
    )]
    EtcdLogBehind { path: PathBuf, dir: PathBuf, last_index: u64, applied: u64 },
    /// The log that belongs to a data file of etcd was not found.
    #[error(
        "{} may lack writes that are only in the log of etcd, and {} contains no such log: name etcd's --wal-dir with \
         --source-wal-dir, or {ETCD_ADVICE}",
        path.display(), dir.display()
    )]
    EtcdLogMissing { path: PathBuf, dir: PathBuf },
    /// The log that belongs to a data file of etcd cannot be read.
    #[error("cannot compare {} with the log of etcd: {source}; {ETCD_ADVICE}", path.display())]
    EtcdLogUnreadable { path: PathBuf, source: WalError },
    /// The log of revgate has writes that its data file lacks.
    #[error(
        "{} lacks the writes of {entries} entries that are only in the log in {}, as after a crash: start the member, \
         and restore a snapshot of it (revgate snapshot save), or stop it with SIGTERM and try again; a member of a \
         cluster needs its quorum for that, see docs/membership.md#force-a-new-cluster; {SKIP_ADVICE}",
        path.display(), dir.display()
    )]
    OwnLogAhead { path: PathBuf, dir: PathBuf, entries: usize },
    /// The separate log that belongs to a data file of revgate is not in its place.
    #[error(
        "{} may lack writes that are only in its log, and {} no longer contains that log: mount its volume, or bring \
         the log back; {SKIP_ADVICE}",
        path.display(), dir.display()
    )]
    OwnLogMissing { path: PathBuf, dir: PathBuf },
    /// The log that belongs to a data file of revgate cannot be read.
    #[error("cannot compare {} with its log: {source}; {SKIP_ADVICE}", path.display())]
    OwnLogUnreadable { path: PathBuf, source: WalError },
    /// A restore failed and left an incomplete data dir.
    #[error("{source}; remove the incomplete files in {} before you try again", unfinished.display())]
    Unfinished { unfinished: PathBuf, source: Box<OfflineError> },
    /// The structure of the file is damaged, or the file cannot be read.
    #[error(transparent)]
    Bolt(Arc<BoltError>),
    /// A continuous backup cannot be read or restored.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A record in the file is damaged.
    #[error(transparent)]
    Mvcc(MvccError),
}

impl OfflineError {
    /// Returns true if the file is damaged, and false if it could not be read.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            OfflineError::WrongHash { .. }
            | OfflineError::OddLength { .. }
            | OfflineError::DamagedCompression { .. }
            | OfflineError::Empty { .. }
            | OfflineError::DamagedContents { .. }
            | OfflineError::Unusable { .. } => true,
            OfflineError::Bolt(error) => matches!(
                **error,
                BoltError::DamagedMetaPages { .. } | BoltError::TooShort { .. } | BoltError::DamagedPage { .. }
            ),
            OfflineError::Mvcc(error) => matches!(error, MvccError::DamagedRecord { .. }),
            _ => false,
        }
    }
}

impl From<BoltError> for OfflineError {
    fn from(error: BoltError) -> Self {
        match error {
            BoltError::Locked { path } => OfflineError::InUse { path },
            other => OfflineError::Bolt(Arc::new(other)),
        }
    }
}

impl From<MvccError> for OfflineError {
    fn from(error: MvccError) -> Self {
        match error {
            MvccError::Bolt(error) => OfflineError::Bolt(error),
            other => OfflineError::Mvcc(other),
        }
    }
}
