//! The link between a data dir and a log outside of it (`--wal-dir`).
//!
//! The ids of member and cluster cannot tell which data file a log belongs to: they depend only on flags, so a wiped or
//! restored data dir gets the same ids again. Each of the two directories therefore holds a small file with the same
//! random number and the path of the other. Only the number must match, so both directories can be moved.
//!
//! Both files are durable before the log is created. Neither is removed while its directory is in use.

use std::{
    ffi::OsStr,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

use super::layout::{self, REMOVED_MEMBER_PREFIX};
use crate::store::disk::{self, Disk, File, OpenMode};

/// Name of the link in the directory `member`.
const TO_LOG: &str = "wal-dir";
/// Name of the link in the directory of the log. The member that uses the directory locks this file.
pub(super) const TO_DATA: &str = "data-dir";
/// Maximum number of bytes read from a link.
const LINK_BYTES_MAX: u64 = 8 << 10;

/// Content of a link file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) id: u64,
    /// Last known path of the other directory.
    pub(super) path: PathBuf,
}

impl Link {
    /// Returns the link from a directory `member` to its log.
    pub(super) fn to_log(disk: &dyn Disk, member_dir: &Path) -> io::Result<Option<Link>> {
        Link::read(disk, &member_dir.join(TO_LOG))
    }

    /// Returns the link from the directory of a log to its data dir.
    pub(super) fn to_data(disk: &dyn Disk, wal_dir: &Path) -> io::Result<Option<Link>> {
        Link::read(disk, &wal_dir.join(TO_DATA))
    }

    /// Returns `None` if the file is missing, or if a crash left it incomplete.
    fn read(disk: &dyn Disk, path: &Path) -> io::Result<Option<Link>> {
        if !disk.exists(path)? {
            return Ok(None);
        }
        let file = disk.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()?.min(LINK_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, 0)?;
        Ok(Link::decode(&bytes))
    }

    fn decode(bytes: &[u8]) -> Option<Link> {
        let (id, rest) = bytes.split_first_chunk::<16>()?;
        let path = rest.strip_prefix(b" ")?.strip_suffix(b"\n")?;
        let id = u64::from_str_radix(std::str::from_utf8(id).ok()?, 16).ok()?;
        Some(Link { id, path: OsStr::from_bytes(path).into() })
    }

    fn encode(&self) -> Vec<u8> {
        [format!("{:016x} ", self.id).as_bytes(), self.path.as_os_str().as_bytes(), b"\n"].concat()
    }

    /// Returns the directory of the removed member that this link of a log refers to, if the data dir contains it.
    pub(super) fn removed_member(&self, disk: &dyn Disk, data_dir: &Path) -> io::Result<Option<PathBuf>> {
        if !disk.exists(data_dir)? {
            return Ok(None);
        }
        for path in disk.list(data_dir)? {
            let is_removed =
                path.file_name().is_some_and(|name| name.as_bytes().starts_with(REMOVED_MEMBER_PREFIX.as_bytes()));
            if is_removed && path.is_dir() && Link::to_log(disk, &path)?.is_some_and(|link| link.id == self.id) {
                return Ok(Some(path));
            }
        }
        Ok(None)
    }
}

/// Durably links a data dir and the directory of its log. `to_data` is the locked file [`TO_DATA`]. `id` is the number
/// of an existing link, or `None` to create a link.
pub(super) fn write(
    disk: &dyn Disk,
    data_dir: &Path,
    wal_dir: &Path,
    to_data: &dyn File,
    id: Option<u64>,
) -> io::Result<()> {
    let member_dir = data_dir.join(layout::MEMBER_DIR);
    let link = Link { id: id.unwrap_or_else(|| fastrand::u64(..)), path: layout::resolve(wal_dir) };
    if Link::to_log(disk, &member_dir)?.as_ref() != Some(&link) {
        let path = member_dir.join(TO_LOG);
        let new = path.with_extension("new");
        disk.open(&new, OpenMode::CreateOrTruncate)?.write_all_at(&link.encode(), 0)?;
        disk::durable_rename(disk, &new, &path)?;
    }
    if id.is_none() {
        // A rename would replace the locked file.
        to_data.set_len(0)?;
        to_data.write_all_at(&Link { id: link.id, path: layout::resolve(data_dir) }.encode(), 0)?;
    }
    to_data.sync_all()?;
    disk.sync_dir(wal_dir)
}

/// Moves the log of a removed member into a subdirectory, which has the name of that member's directory. The directory
/// of the log is often a mount point, which cannot be renamed. An interrupted move can be repeated.
pub(super) fn set_log_aside(disk: &dyn Disk, wal_dir: &Path, removed_member: &Path) -> io::Result<()> {
    let aside = wal_dir.join(removed_member.file_name().unwrap_or_default()).join(layout::WAL_DIR);
    disk::create_dir_durably(disk, &aside)?;
    for path in disk.list(wal_dir)? {
        let Some(name) = path.file_name() else { continue };
        if name == "bootstrap" || path.extension().is_some_and(|extension| extension == "wal") {
            disk.rename(&path, &aside.join(name))?;
        }
    }
    disk.sync_dir(&aside)?;
    disk.sync_dir(wal_dir)?;
    tracing::warn!(former_log = %aside.display(), "moved the log of the removed member");
    Ok(())
}
