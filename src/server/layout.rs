//! Paths of the files in a data dir, which are the same as in etcd.

use std::path::{Path, PathBuf};

/// Subdirectory of the data dir that contains the member's files.
pub(super) const MEMBER_DIR: &str = "member";
/// Name of [`MEMBER_DIR`] while a restore is in progress.
pub(super) const UNFINISHED_MEMBER_DIR: &str = "member.part";
/// Beginning of the name that [`MEMBER_DIR`] gets when its member was removed and joins again.
pub(super) const REMOVED_MEMBER_PREFIX: &str = "member.removed-";

/// Directory of the data file, relative to [`MEMBER_DIR`].
pub(super) const SNAP_DIR: &str = "snap";
/// The data file, relative to [`MEMBER_DIR`].
pub(super) const DB_FILE: &str = "snap/db";
/// Directory of the log without `--wal-dir`, relative to [`MEMBER_DIR`].
pub(super) const WAL_DIR: &str = "wal";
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
