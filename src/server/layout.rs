//! Paths of the files in a data dir, which are the same as in etcd.

use std::path::{Path, PathBuf};

/// Subdirectory of the data dir that contains the member's files.
pub(super) const MEMBER_DIR: &str = "member";
/// Name of [`MEMBER_DIR`] while a restore is in progress.
pub(super) const UNFINISHED_MEMBER_DIR: &str = "member.part";
/// Beginning of the name that [`MEMBER_DIR`] gets when its member was removed and joins again.
pub(super) const REMOVED_MEMBER_PREFIX: &str = "member.removed-";
/// The plan of a repair in progress, relative to the data dir.
pub(super) const REPAIR_FILE: &str = "repair.json";

/// A copy of the member list, relative to [`MEMBER_DIR`].
pub(super) const ROSTER_FILE: &str = "members.json";
/// The recent repairs, relative to [`MEMBER_DIR`].
pub(super) const REPAIRS_FILE: &str = "repairs.json";
/// Description of the damage, relative to a directory that a repair has set aside.
pub(super) const DAMAGE_FILE: &str = "damage.txt";
/// An empty file beside [`DAMAGE_FILE`]: the cluster had every write of these files.
pub(super) const DISPENSABLE_FILE: &str = "dispensable";
/// Description of the applied entries that a leader lacked, relative to [`MEMBER_DIR`].
pub(super) const DIVERGENCE_FILE: &str = "divergence.json";
/// Directory of the data file, relative to [`MEMBER_DIR`].
pub(super) const SNAP_DIR: &str = "snap";
/// The data file, relative to [`MEMBER_DIR`].
pub(super) const DB_FILE: &str = "snap/db";
/// Directory of the log without `--wal-dir`, relative to [`MEMBER_DIR`].
pub(super) const WAL_DIR: &str = "wal";
/// The snapshot of a followed etcd while it is read, relative to [`MEMBER_DIR`].
pub(super) const SOURCE_SNAPSHOT_FILE: &str = "etcd-snapshot";
/// Time that the member has run since an upgrade.
pub(super) const HOLD_FILE: &str = "upgrade-hold.json";
/// The key index of a member that has stopped cleanly, relative to [`MEMBER_DIR`].
pub(super) const INDEX_FILE: &str = "key-index";
/// The lock of the data dir, relative to [`MEMBER_DIR`]. etcd has no such file.
pub(super) const LOCK_FILE: &str = "lock";

/// Returns an absolute path without symbolic links and `..`, for comparisons. The path does not have to exist.
pub(super) fn resolve(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut resolved = PathBuf::new();
    for part in absolute.components() {
        if part == std::path::Component::ParentDir {
            resolved.pop();
        } else {
            resolved.push(part);
            resolved = resolved.canonicalize().unwrap_or(resolved);
        }
    }
    resolved
}

/// Returns the path that error messages suggest for a data dir that replaces this one.
pub(super) fn restored_dir(data_dir: &Path) -> PathBuf {
    let mut path = data_dir.components().as_path().as_os_str().to_owned();
    path.push(".restored");
    path.into()
}
