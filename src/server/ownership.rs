//! Finds out if revgate or etcd wrote the files of a member. Changes no file.
//!
//! The data file alone cannot tell: etcd keeps the records of revgate when it restores a snapshot of revgate. The log
//! and the files beside the data file therefore count too.

use std::{io, path::Path, sync::Arc};

use super::{
    error::MemberError,
    identity,
    layout::{DB_FILE, LOCK_FILE, MEMBER_DIR, SNAP_DIR, WAL_DIR},
    snapshot_hash,
};
use crate::{
    base::config::Settings,
    store::{
        bolt::{BoltError, Db, ReadTx},
        disk::{Disk, OpenMode, RealDisk},
        mvcc::{self, LogPosition},
        wal::etcd_log,
    },
};

/// State of a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DataFile {
    /// The file does not exist.
    Absent,
    /// A member of revgate created the file, and has not stored a log entry in it.
    New,
    /// `revgate snapshot restore` created the file, and no log entry was stored since.
    Restored,
    /// The file contains log entries of a member of revgate.
    Used { cluster_id: u64, position: LogPosition, revision: i64 },
    /// An unchanged snapshot of etcd. No log belongs to it, so a member can use it without losing writes.
    Snapshot,
    /// A data file of etcd, whose newest writes may be only in a log.
    OfEtcd,
}

impl DataFile {
    /// Reads the data file in a directory `member`.
    pub(super) fn read(disk: &Arc<dyn Disk>, member_dir: &Path) -> Result<DataFile, MemberError> {
        let path = member_dir.join(DB_FILE);
        let failed = |source| MemberError::from(BoltError::Io { path: path.clone(), action: "reading", source });
        if !disk.exists(&path).map_err(failed)? {
            return Ok(DataFile::Absent);
        }
        let has_lock = disk.exists(&member_dir.join(LOCK_FILE)).map_err(failed)?;
        let tx = match Db::open_read_only(disk, &path) {
            // A running member of revgate has a lock file.
            Err(BoltError::Locked { .. }) if !has_lock => return Ok(DataFile::OfEtcd),
            opened => opened?,
        };
        // Damage could make the file look like one of etcd, or like a new one.
        if tx.is_sealed() {
            mvcc::verify_small_buckets(&tx)?;
        }
        if let Some(cluster_id) = identity::stored_cluster_id(&tx)? {
            return DataFile::of_revgate(&tx, cluster_id);
        }
        if has_lock && tx.root().cursor().first()?.is_none() {
            return Ok(DataFile::New);
        }
        let hashes = disk.open(&path, OpenMode::Read).and_then(|file| snapshot_hash::read(&*file)).map_err(failed)?;
        let is_snapshot = hashes.is_some_and(|hashes| hashes.found == hashes.expected);
        Ok(if is_snapshot { DataFile::Snapshot } else { DataFile::OfEtcd })
    }

    fn of_revgate(tx: &ReadTx, cluster_id: u64) -> Result<DataFile, MemberError> {
        Ok(match mvcc::stored_position(tx)? {
            position if position == LogPosition::default() => DataFile::New,
            LogPosition::RESTORED => DataFile::Restored,
            position => {
                DataFile::Used { cluster_id, position, revision: mvcc::check_jump(tx, mvcc::JumpPlan::Keep)?.before }
            }
        })
    }
}

/// Returns true if revgate created or restored the store in a data dir. A store that cannot be read counts as ours.
pub(crate) fn has_own_data(data_dir: &Path) -> bool {
    let (disk, member_dir): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), data_dir.join(MEMBER_DIR));
    let has_files_of_etcd = etcd_log::exists(&*disk, &member_dir.join(WAL_DIR)).unwrap_or(false);
    !has_files_of_etcd && !matches!(DataFile::read(&disk, &member_dir), Ok(DataFile::Absent | DataFile::OfEtcd))
}

/// Returns the reason why the etcd that wrote a data dir may have other members. The flags alone cannot tell, because
/// kubeadm lists no other member on the first host.
pub(super) fn sign_of_other_members(disk: &Arc<dyn Disk>, config: &Settings) -> Option<String> {
    let file = Db::open_read_only(disk, &config.data_dir.join(MEMBER_DIR).join(DB_FILE));
    match (file.map_or(0, |tx| identity::member_count(&tx)), config.initial_cluster.len()) {
        (0, _) => Some("its members cannot be read, for example because etcd is still running".into()),
        (1, ..=1) => None,
        (1, listed) => Some(format!("--initial-cluster lists {listed} members")),
        (stored, _) => Some(format!("its data file lists {stored} members")),
    }
}

/// Returns true if a directory `member` contains Raft snapshots, which only etcd and etcdutl write.
pub(super) fn has_raft_snapshots(disk: &dyn Disk, member_dir: &Path) -> io::Result<bool> {
    let dir = member_dir.join(SNAP_DIR);
    let is_snapshot = |path: &str| path.ends_with(".snap") || path.ends_with(".snap.db");
    Ok(disk.exists(&dir)? && disk.list(&dir)?.iter().any(|path| is_snapshot(&path.to_string_lossy())))
}
