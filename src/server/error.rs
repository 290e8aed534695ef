//! Errors of starting and stopping a member. The texts say what to do.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use thiserror::Error;

use crate::{
    api::TracingError,
    base::shell,
    cluster::consensus::ConsensusError,
    net::tls::TlsError,
    store::{bolt::BoltError, mvcc::MvccError, wal::WalError},
};

/// Usual page size of bbolt, in bytes. Used to estimate the position of a page in the file.
const USUAL_PAGE_BYTES: u64 = 4096;

/// Advice for a damaged data file.
const DAMAGE_ADVICE: &str = "nothing was changed; restore the data dir from a backup or a snapshot";

/// Page for files of etcd that may belong to a cluster. A command for one member would create a second store.
const ETCD_FILES_PAGE: &str = "docs/moving-from-etcd.md#if-revgate-refuses-the-files-of-etcd";

/// Advice for a missing log, which precedes the description of its loss.
const MISSING_LOG_ADVICE: &str = "check --wal-dir, and that the volume of the log is mounted; without the log, ";

/// An error of starting or stopping a member.
#[derive(Debug, Error)]
#[error(transparent)]
pub struct ServerError(#[from] pub(super) MemberError);

/// The causes of a [`ServerError`].
#[derive(Debug, Error)]
pub(crate) enum MemberError {
    /// A listener could not be bound.
    #[error("cannot listen on {url}: {}", listen_advice(source, flag))]
    Listen { url: String, flag: &'static str, source: io::Error },
    /// The data dir could not be prepared or released.
    #[error("cannot {action} the data dir {}: {source}", path.display())]
    DataDir { path: PathBuf, action: &'static str, source: io::Error },
    /// Another process uses the data dir.
    #[error(
        "the data dir {} is in use by another process{}: stop that process, or choose another directory with --data-dir",
        path.display(),
        holder.map(|pid| format!(" (pid {pid})")).unwrap_or_default()
    )]
    DataDirInUse { path: PathBuf, holder: Option<u32> },
    /// The member should follow an etcd, but has data of its own.
    #[error(
        "--follow needs an empty store, but {} has data of its own: remove --follow, or use an empty data dir on all \
         members",
        path.display()
    )]
    NotEmptyForFollow { path: PathBuf },
    /// A listener accepts clients who need a login, but the store has none.
    #[error("cannot serve the clients of {url}: authentication is disabled, so {advice}")]
    OpenStore { url: String, advice: String },
    /// The peer port would be open to other machines.
    #[error("--listen-peer-urls: {0}")]
    OpenPeerPort(String),
    /// The keys of signed tokens could not be read or are invalid.
    #[error("--auth-token: {0}")]
    AuthTokens(String),
    /// The data file lists several members, and there is no log that identifies this one.
    #[error(
        "the data file belongs to a cluster of {count} members, and the log is missing: after revgate snapshot \
         restore, use the --name of that command; for a snapshot of etcd, see {ETCD_FILES_PAGE}"
    )]
    SeveralMembers { count: usize },
    /// The flags describe another cluster than the data dir.
    #[error(
        "the data dir was created with different values of --initial-cluster or --initial-cluster-token: check \
         these flags and --data-dir; a restore needs the flags of the start, see docs/membership.md#restore-a-snapshot"
    )]
    OtherCluster,
    /// Another member has seen this member with another data dir.
    #[error(
        "member {witness} has recorded a different data dir for this member: check --data-dir, and that its volume is \
         mounted; if the data is lost, start with --initial-cluster-state existing, which gives this member a new id"
    )]
    DataLost { witness: String },
    /// This member was restored, but another one has data of an earlier cluster.
    #[error(
        "this member was restored, but member {other} was not: to restore the cluster, stop all members and restore \
         the same snapshot on each; to keep the data of the others, start this member with an empty data dir, \
         --initial-cluster-state existing, and all members in --initial-cluster"
    )]
    RestoredAlone { other: String },
    /// The member was removed before this start.
    #[error(
        "member was removed from the cluster (id {id:x}): to add it again, start it with --rejoin and with the current \
         members in --initial-cluster"
    )]
    Removed { id: u64 },
    /// The cluster uses features that this version lacks.
    #[error(
        "the cluster uses feature level {level}, and this version supports only {}: install the newer version again, \
         or see \"Downgrade\" in docs/cluster.md",
        crate::store::members::FEATURE_LEVEL
    )]
    NewerCluster { level: u64 },
    /// The members of a new cluster have different data.
    #[error(
        "member {other} has different initial data from this member: check that the volumes of both are mounted, or \
         restore the same snapshot on all members, with the same options; see docs/membership.md#restore-a-snapshot"
    )]
    DataDiffers { other: String },
    /// The server for peers could not start.
    #[error("failed to set up the connections between members: {0}")]
    Peers(#[source] io::Error),
    /// A single member of etcd wrote the files, and its log has a different format.
    #[error(
        "the data dir {0} belongs to etcd: leave it unchanged, copy its data with revgate snapshot restore \
         {0}/member/snap/db --data-dir {0}.revgate, and start with that data dir",
        shell::quote(path)
    )]
    DataDirOfEtcd { path: PathBuf },
    /// etcd wrote the files, and may have other members.
    #[error(
        "the data dir {} belongs to etcd, and {evidence}: nothing was changed; revgate cannot join a cluster of etcd, \
         so all members must move together; see {ETCD_FILES_PAGE}",
        path.display()
    )]
    DataDirOfEtcdCluster { path: PathBuf, evidence: String },
    /// etcd wrote the log, but not the data file.
    #[error("the log in {} belongs to etcd: nothing was changed; see {ETCD_FILES_PAGE}", dir.display())]
    LogOfEtcd { dir: PathBuf },
    /// The directory of the log cannot be used with this data dir.
    #[error(transparent)]
    WalDir(Box<WalDirProblem>),
    /// The member would create or join a cluster, but its flags do not allow that.
    #[error("cannot create or join a cluster with the data dir {}: {}", data_dir.display(), reasons.join("; "))]
    FirstStart { data_dir: PathBuf, reasons: Vec<String> },
    /// The data file cannot be used, or a page of it is damaged.
    #[error("{}", bolt_text(.0))]
    Bolt(#[source] Arc<BoltError>),
    /// The data file contains invalid records.
    #[error("the data file is damaged: {0}; {DAMAGE_ADVICE}")]
    Damaged(String),
    /// The data file is intact, but cannot be used.
    #[error("cannot use the data file: {0}")]
    Unusable(String),
    /// The files of a member of a cluster are damaged, and the automatic repair is off.
    #[error(
        "{damage}; start this member without --auto-repair=false, so that it replaces its files as soon as the intact \
         members are a majority"
    )]
    NeedsRepair { damage: String },
    /// The files are damaged, and belong to a member with another name and another peer URL.
    #[error(
        "{damage}; these are the files of member {original}, and only that member can ask for its repair: use its \
         --name and peer URL; to read {}, see docs/backups.md#restore-the-data-of-a-cluster",
        db_path.display()
    )]
    DamagedCopy { damage: String, original: String, db_path: PathBuf },
    /// The files are damaged, so `--force-new-cluster` cannot use them.
    #[error(
        "{damage}; --force-new-cluster needs intact files, and the other members may have them: see \
         docs/damage.md#no-intact-majority"
    )]
    DamagedSurvivor { damage: String },
    /// The member has joined a cluster, but no leader has sent its data.
    #[error("no leader has sent data to the new member {id:x}")]
    NoSnapshot { id: u64 },
    /// Log entries are missing between the log and the data file.
    #[error(
        "the log in {} does not match the data file {}: {what}; restore both from the same backup, or restore a snapshot",
        wal_dir.display(),
        db_path.display()
    )]
    LogMismatch { wal_dir: PathBuf, db_path: PathBuf, what: String },
    /// The log is damaged.
    #[error(transparent)]
    LogDamaged(Box<DamagedLog>),
    /// The log or the Raft library failed.
    #[error(transparent)]
    Consensus(#[from] ConsensusError),
    /// The certificates for clients could not be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The export of traces could not be set up.
    #[error(transparent)]
    Tracing(#[from] TracingError),
    /// The HTTP server could not start.
    #[error("failed to start the HTTP server: {0}")]
    Http(#[source] io::Error),
    /// The thread that opens or closes the files ended without a result.
    #[error("{0}")]
    Worker(String),
}

#[derive(Debug, Error)]
pub(crate) enum WalDirProblem {
    #[error("cannot {action} the directory of the log, {}: {source}; check --wal-dir", wal_dir.display())]
    Io { wal_dir: PathBuf, action: &'static str, source: io::Error },
    #[error("--wal-dir {} is reserved for other files of the member: choose another directory", wal_dir.display())]
    Reserved { wal_dir: PathBuf },
    #[error("--wal-dir {} is in use by another process: give each member its own directory", wal_dir.display())]
    InUse { wal_dir: PathBuf },
    #[error(
        "the log of the data dir {0} was last in {1}, and {2} does not contain it: start with --wal-dir {1}, or move \
         all files of the log to {2}",
        data_dir.display(), recorded.display(), wal_dir.display()
    )]
    Elsewhere { data_dir: PathBuf, wal_dir: PathBuf, recorded: PathBuf },
    #[error(
        "the log in {} does not belong to the data in {}{}: correct --data-dir or --wal-dir, and check that their \
         volumes are mounted; if the data dir was emptied or restored on purpose, move the files of the old log away",
        wal_dir.display(),
        data_dir.display(),
        owner.as_ref().map(|path| format!(" (it was created for the data then in {})", path.display())).unwrap_or_default()
    )]
    OtherOwner { data_dir: PathBuf, wal_dir: PathBuf, owner: Option<PathBuf> },
    #[error(
        "the data dir {0} belongs to etcd, with its log in {1}: leave both unchanged, copy their data with revgate \
         snapshot restore {0}/member/snap/db --source-wal-dir {1} --data-dir {0}.revgate, and start with that data \
         dir and an empty --wal-dir",
        shell::quote(data_dir),
        shell::quote(wal_dir)
    )]
    BothOfEtcd { data_dir: PathBuf, wal_dir: PathBuf },
}

impl WalDirProblem {
    pub(super) fn io(wal_dir: &Path, action: &'static str, source: io::Error) -> MemberError {
        WalDirProblem::Io { wal_dir: wal_dir.to_owned(), action, source }.into_error()
    }

    pub(super) fn into_error(self) -> MemberError {
        MemberError::WalDir(Box::new(self))
    }
}

/// The log is damaged, but the data file is intact: a new member can start from the data file.
#[derive(Debug, Error)]
#[error(
    "{damage}; {}{}; to continue with the data file, run: revgate snapshot restore {} --data-dir {} \
     --skip-log-check, and start with that data dir{}",
    if matches!(damage, WalError::Missing { .. }) { MISSING_LOG_ADVICE } else { "" },
    loss_text(*revision, *entry, *last_entry),
    shell::quote(db_path),
    shell::quote(new_data_dir),
    if *has_wal_dir { " and an empty --wal-dir" } else { "" }
)]
pub(crate) struct DamagedLog {
    /// File, offset and kind of the damage.
    pub(super) damage: WalError,
    pub(super) db_path: PathBuf,
    /// Suggested path for the restored data dir.
    pub(super) new_data_dir: PathBuf,
    /// True if the log is in the directory of `--wal-dir`.
    pub(super) has_wal_dir: bool,
    /// Newest revision in the data file.
    pub(super) revision: i64,
    /// Index of the last log entry that the data file contains.
    pub(super) entry: u64,
    /// Index of the last log entry, if it can still be read.
    pub(super) last_entry: Option<u64>,
}

impl MemberError {
    /// Returns a description without advice if the data file or the log is damaged or unreadable.
    pub(super) fn damage(&self) -> Option<String> {
        match self {
            MemberError::Bolt(error) if error.is_damage() => Some(error.to_string()),
            MemberError::Damaged(what) => Some(format!("the data file is damaged: {what}")),
            MemberError::LogMismatch { what, .. } => Some(format!("the log does not match the data file: {what}")),
            MemberError::LogDamaged(log) => Some(log.damage.to_string()),
            MemberError::Consensus(ConsensusError::Wal(error @ WalError::Damaged { .. })) => Some(error.to_string()),
            MemberError::NeedsRepair { damage } => Some(damage.clone()),
            _ => self.may_pass().then(|| self.to_string()),
        }
    }

    /// Returns true if a file is only missing or unreadable.
    pub(super) fn may_pass(&self) -> bool {
        match self {
            MemberError::Bolt(error) => error.is_unreadable(),
            MemberError::Consensus(ConsensusError::Wal(error)) => error.is_unreadable(),
            MemberError::LogDamaged(log) => matches!(log.damage, WalError::Missing { .. }),
            _ => false,
        }
    }

    pub(super) fn damaged_bucket(bucket: &[u8], what: impl Into<String>) -> MemberError {
        MemberError::Damaged(format!("bucket {}: {}", String::from_utf8_lossy(bucket), what.into()))
    }
}

impl From<BoltError> for MemberError {
    fn from(error: BoltError) -> Self {
        MemberError::Bolt(Arc::new(error))
    }
}

impl From<MvccError> for MemberError {
    fn from(error: MvccError) -> Self {
        match error {
            MvccError::Bolt(error) => MemberError::Bolt(error),
            damage @ MvccError::DamagedRecord { .. } => MemberError::Damaged(damage.to_string()),
            other => MemberError::Unusable(other.to_string()),
        }
    }
}

/// Describes which writes are lost if the log is discarded. The data file contains the entries up to `entry`.
fn loss_text(revision: i64, entry: u64, last_entry: Option<u64>) -> String {
    let contains = format!("the data file contains revision {revision}");
    match last_entry.map(|last| last.saturating_sub(entry)) {
        Some(0) => format!("{contains} and all log entries: no data is lost"),
        Some(missing) => format!("{contains}, but not the last {missing} log entries: their writes are lost"),
        None => format!("{contains}: later writes are lost"),
    }
}

fn listen_advice(source: &io::Error, flag: &str) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => {
            format!("address already in use: stop the other process, or choose another address with {flag}")
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("{source}: choose an address of this machine with {flag}")
        }
        io::ErrorKind::PermissionDenied => {
            format!(
                "{source}: choose a port above 1023 with {flag}, or give the process the capability CAP_NET_BIND_SERVICE"
            )
        }
        _ => source.to_string(),
    }
}

fn bolt_text(error: &BoltError) -> String {
    match error {
        BoltError::DamagedPage { page, .. } => {
            let offset = page.saturating_mul(USUAL_PAGE_BYTES);
            format!("{error} (at offset {offset} with pages of {USUAL_PAGE_BYTES} bytes); {DAMAGE_ADVICE}")
        }
        BoltError::Locked { .. } => format!("{error}: stop that process, or choose another directory with --data-dir"),
        _ if error.is_damage() => format!("{error}; {DAMAGE_ADVICE}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_contain_the_place_and_advice() {
        let in_use = MemberError::Listen {
            url: "http://127.0.0.1:2379".into(),
            flag: "--listen-client-urls",
            source: io::Error::from(io::ErrorKind::AddrInUse),
        };
        let text = in_use.to_string();
        assert!(text.starts_with("cannot listen on http://127.0.0.1:2379: address already in use"), "{text}");
        assert!(text.contains("--listen-client-urls"), "{text}");

        let page =
            BoltError::DamagedPage { path: "d/member/snap/db".into(), page: 3, problem: "no such page type".into() };
        let text = MemberError::from(page).to_string();
        assert!(text.starts_with("d/member/snap/db: page 3: no such page type (at offset 12288 "), "{text}");
        assert!(text.ends_with("restore the data dir from a backup or a snapshot"), "{text}");

        let apart = MemberError::LogMismatch {
            wal_dir: "d/member/wal".into(),
            db_path: "d/member/snap/db".into(),
            what: "the log begins at entry 7".into(),
        };
        let text = apart.to_string();
        assert!(text.starts_with("the log in d/member/wal does not match the data file d/member/snap/db: "), "{text}");

        let held = MemberError::DataDirInUse { path: "d".into(), holder: Some(7) };
        assert!(held.to_string().starts_with("the data dir d is in use by another process (pid 7): stop"), "{held}");
    }
}
