//! Data dir of a member: its layout, and the lock that keeps other processes out.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::disk::{Disk, File, OpenMode, RealDisk, create_dir_durably};

use super::error::ServerError;

/// Maximum number of bytes read from the lock file to find the process that holds it.
const HOLDER_BYTES_MAX: u64 = 16;

/// Subdirectory of the data dir that contains the member's files.
pub(super) const MEMBER_DIR: &str = "member";
/// Name of [`MEMBER_DIR`] while a restore is in progress.
pub(super) const UNFINISHED_MEMBER_DIR: &str = "member.part";

/// A locked data dir. The lock is released on drop.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    lock: Box<dyn File>,
}

impl DataDir {
    /// Creates missing directories and locks the data dir.
    pub(super) fn open(disk: &dyn Disk, path: &Path) -> Result<DataDir, ServerError> {
        let failed = |action| move |source| ServerError::DataDir { path: path.to_owned(), action, source };
        check_restore_finished(disk, path).map_err(failed("use"))?;
        for dir in ["member/snap", "member/wal"] {
            create_dir_durably(disk, &path.join(dir)).map_err(failed("create"))?;
        }
        let lock = open_lock(disk, &path.join("member/lock")).map_err(failed("lock"))?;
        if !lock.try_lock_exclusive().map_err(failed("lock"))? {
            let holder = read_holder(&*lock).map_err(failed("lock"))?;
            return Err(ServerError::DataDirInUse { path: path.to_owned(), holder });
        }
        write_holder(&*lock).map_err(failed("lock"))?;
        Ok(DataDir { path: path.to_owned(), lock })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn wal_dir(&self) -> PathBuf {
        self.path.join("member/wal")
    }

    pub(super) fn db_path(&self) -> PathBuf {
        self.path.join("member/snap/db")
    }

    /// Renames the directory of a removed member, so that the next start finds no data. Returns the new path.
    pub(super) fn set_aside(self, disk: &dyn Disk, member_id: u64) -> Result<PathBuf, ServerError> {
        let aside = self.path.join(format!("{MEMBER_DIR}.removed-{member_id:x}"));
        let renamed = disk.rename(&self.path.join(MEMBER_DIR), &aside).and_then(|()| disk.sync_dir(&self.path));
        renamed.map(|()| aside).map_err(|source| ServerError::DataDir {
            path: self.path,
            action: "rename `member` in",
            source,
        })
    }

    /// Releases the data dir, and removes the process id from the lock file.
    pub(super) fn release(self) -> Result<(), ServerError> {
        let failed = |source| ServerError::DataDir { path: self.path.clone(), action: "release", source };
        self.lock.set_len(0).map_err(failed)
    }
}

/// Returns true if a directory holds a store of revgate or etcd, or a part of one. Also returns true if the directory
/// cannot be read, so that the start reports the cause.
pub(crate) fn has_data(data_dir: &Path) -> bool {
    let has_files = |dir: &&str| match RealDisk.list(&data_dir.join(dir)) {
        Ok(paths) => !paths.is_empty(),
        Err(error) => !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
    };
    ["member/snap", "member/wal", UNFINISHED_MEMBER_DIR].iter().any(has_files)
}

/// Fails if a restore into the data dir was interrupted. Without this check, an empty member would start in place of
/// the restored one.
fn check_restore_finished(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let is_unfinished = match disk.exists(&path.join(UNFINISHED_MEMBER_DIR)) {
        // The path contains a file instead of a directory. Creating the data dir reports that error.
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => false,
        exists => exists? && !disk.exists(&path.join(MEMBER_DIR))?,
    };
    if !is_unfinished {
        return Ok(());
    }
    Err(io::Error::other(
        "a restore into it was interrupted: empty the directory, and run revgate snapshot restore again",
    ))
}

fn open_lock(disk: &dyn Disk, path: &Path) -> io::Result<Box<dyn File>> {
    match disk.open(path, OpenMode::CreateNew) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(path, OpenMode::ReadWrite),
        outcome => outcome,
    }
}

/// Writes the process id to the lock file, for error messages only. The lock itself is held by the kernel.
fn write_holder(lock: &dyn File) -> io::Result<()> {
    lock.set_len(0)?;
    lock.write_all_at(std::process::id().to_string().as_bytes(), 0)
}

fn read_holder(lock: &dyn File) -> io::Result<Option<u32>> {
    let mut text = vec![0; usize::try_from(lock.len()?.min(HOLDER_BYTES_MAX)).unwrap_or(0)];
    lock.read_exact_at(&mut text, 0)?;
    Ok(std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()))
}
