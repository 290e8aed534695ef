//! Makes sure that a restore from a data file of etcd loses no write that is only in etcd's log.
//!
//! A snapshot needs no such check. A copy of the data file outside of its directory has no log to compare it with,
//! unless the caller names one.

use std::path::{Path, PathBuf};

use super::{error::OfflineError, input_file::InputFile};
use crate::{
    disk::Disk,
    mvcc,
    server::{
        identity,
        layout::{self, DB_FILE, WAL_DIR},
        ownership,
        wal_link::Link,
    },
    wal::{
        Wal,
        etcd_log::{self, Comparison},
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

/// Warns if the input is a data file of revgate whose log has later entries. The restore continues, because it is also
/// the way out of a damaged log.
pub(super) fn warn_about_own_log(disk: &dyn Disk, input: &InputFile) -> Result<(), OfflineError> {
    let Some(member_dir) = member_dir(input.path()) else { return Ok(()) };
    let link = Link::to_log(disk, &member_dir).ok().flatten();
    let dir = link.map_or_else(|| member_dir.join(WAL_DIR), |link| link.path);
    let applied = mvcc::stored_position(&input.tx)?.index;
    if let Ok(Some((_, last))) = Wal::last_position(disk, &dir, applied.saturating_add(1)) {
        tracing::warn!(
            entries = last.saturating_sub(applied),
            "the log has entries that the restored data lacks: to keep their writes, start and stop the member first"
        );
    }
    Ok(())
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
