//! Makes sure that a restore from a data file of etcd or revgate loses no write that is only in its log.
//!
//! A snapshot needs no such check. A copy of the data file outside of its directory has no log to compare it with,
//! unless the caller names one.

use std::path::{Path, PathBuf};

use super::{error::OfflineError, input_file::InputFile};
use crate::{
    cluster::consensus::has_commands,
    server::{
        identity,
        layout::{self, DB_FILE, WAL_DIR},
        ownership,
        wal_link::Link,
    },
    store::{
        disk::Disk,
        mvcc,
        wal::{
            Wal,
            etcd_log::{self, Comparison},
        },
    },
};

/// Compares the input with etcd's log, which is in `wal_dir` or beside the input. Returns true if the input contains
/// all writes of that log, and false if no log of etcd belongs to the input.
pub(super) fn check_log(disk: &dyn Disk, input: &InputFile, wal_dir: Option<&Path>) -> Result<bool, OfflineError> {
    let path = input.path().to_owned();
    let unreadable = |source| OfflineError::EtcdLogUnreadable { path: input.path().to_owned(), source };
    let member_dir = member_dir(&path);
    let inside = member_dir.as_ref().map(|dir| dir.join(WAL_DIR));
    let Some(dir) = wal_dir.or(inside.as_deref()) else { return Ok(false) };
    if !etcd_log::exists(disk, dir).map_err(unreadable)? {
        let needs_log = match member_dir.as_deref().filter(|_| wal_dir.is_none()) {
            Some(member_dir) => is_of_etcd(disk, input, member_dir)?,
            None => true,
        };
        return if needs_log { Err(OfflineError::EtcdLogMissing { path, dir: dir.to_owned() }) } else { Ok(false) };
    }
    let applied = mvcc::stored_position(&input.tx)?.index;
    match etcd_log::compare(disk, dir, applied).map_err(unreadable)? {
        Comparison::Complete => Ok(true),
        Comparison::Lacks { entries } => Err(OfflineError::EtcdLogAhead { path, dir: dir.to_owned(), entries }),
        Comparison::LogEndsEarly { last_index } => {
            Err(OfflineError::EtcdLogBehind { path, dir: dir.to_owned(), last_index, applied })
        }
    }
}

/// Fails if the input is a data file of revgate whose log may have later writes.
pub(super) fn check_own_log(disk: &dyn Disk, input: &InputFile) -> Result<(), OfflineError> {
    let Some(member_dir) = member_dir(input.path()) else { return Ok(()) };
    let (path, inside) = (input.path().to_owned(), member_dir.join(WAL_DIR));
    let has_log = |dir: &Path| Wal::exists(disk, dir).unwrap_or(true);
    let failed = |source| OfflineError::Io { path: member_dir.clone(), action: "read", source };
    // As at a start, a log in the data dir comes first.
    let dir = match Link::to_log(disk, &member_dir).map_err(failed)? {
        Some(link) if !has_log(&inside) => {
            let is_linked =
                Link::to_data(disk, &link.path).is_ok_and(|back| back.is_none_or(|back| back.id == link.id));
            if !is_linked || !has_log(&link.path) {
                return Err(OfflineError::OwnLogMissing { path, dir: link.path });
            }
            link.path
        }
        _ => inside,
    };
    let applied = mvcc::stored_position(&input.tx)?.index;
    match Wal::entries_from(disk, &dir, applied.saturating_add(1)) {
        Ok(later) => match later.iter().filter(|entry| has_commands(entry)).count() {
            0 => Ok(()),
            entries => Err(OfflineError::OwnLogAhead { path, dir, entries }),
        },
        Err(_) if Wal::last_entry(disk, &dir).is_some_and(|last| last <= applied) => Ok(()),
        Err(source) => Err(OfflineError::OwnLogUnreadable { path, source }),
    }
}

/// Returns the directory `member` that contains a data file, if the path has this form.
fn member_dir(file: &Path) -> Option<PathBuf> {
    let forms = [std::path::absolute(file).ok()?, layout::resolve(file)];
    forms.iter().find(|path| path.ends_with(DB_FILE))?.ancestors().nth(2).map(Path::to_owned)
}

/// Returns true if etcd has used the input, although `member_dir` contains no log of etcd.
fn is_of_etcd(disk: &dyn Disk, input: &InputFile, member_dir: &Path) -> Result<bool, OfflineError> {
    let failed = |source| OfflineError::Io { path: member_dir.to_owned(), action: "read", source };
    let has_own_log = matches!(Wal::exists(disk, &member_dir.join(WAL_DIR)), Ok(true))
        || Link::to_log(disk, member_dir).map_err(failed)?.is_some();
    let has_snapshots = ownership::has_raft_snapshots(disk, member_dir).map_err(failed)?;
    // A damaged id is no sign of etcd, and a restore replaces it.
    let lacks_id = matches!(identity::stored_cluster_id(&input.tx), Ok(None));
    Ok((has_snapshots && !has_own_log) || (lacks_id && !(input.has_hash && input.check_hash().is_ok())))
}
