//! Facts about the file systems of a member's directories.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::store::disk::free_bytes_of;

/// Returns the path itself, or else its nearest ancestor that exists.
pub(super) fn existing(path: &Path) -> PathBuf {
    path.ancestors().find(|dir| dir.exists()).unwrap_or(Path::new(".")).to_owned()
}

/// Returns the file system on which a path is, or would be created.
pub(super) fn device(path: &Path) -> Option<u64> {
    Some(fs::metadata(existing(path)).ok()?.dev())
}

/// Returns the free space. An unknown value must delete nothing, so it counts as unlimited.
pub(super) fn free_bytes(path: &Path) -> u64 {
    free_bytes_of(|| rustix::fs::statvfs(existing(path))).unwrap_or(u64::MAX)
}

/// Returns the space of the files directly in a directory.
pub(super) fn used_bytes(dir: &Path) -> u64 {
    let files = fs::read_dir(dir).into_iter().flatten().flatten().flat_map(|entry| entry.metadata());
    files.filter(fs::Metadata::is_file).map(|file| file.blocks() * 512).sum()
}

/// Returns true if a directory is a mount point, or a link to another file system.
pub(super) fn is_volume(dir: &Path) -> bool {
    is_mount_point(dir) || dir.parent().is_some_and(|parent| device(parent) != device(dir))
}

/// Also finds a bind mount, which has the device of its parent.
#[cfg(target_os = "linux")]
fn is_mount_point(path: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    rustix::io::retry_on_intr(|| statx(CWD, path, AtFlags::empty(), StatxFlags::empty()))
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

#[cfg(not(target_os = "linux"))]
fn is_mount_point(_: &Path) -> bool {
    false
}
