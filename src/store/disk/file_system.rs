//! The file operations, and durable operations that combine several of them.

use std::{
    fmt::Debug,
    io,
    os::fd::BorrowedFd,
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, StatVfs},
    io::{Errno, retry_on_intr},
};

/// The access mode for opening a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Read an existing file.
    Read,
    /// Read and write an existing file.
    ReadWrite,
    /// Create a file that must not exist yet, for reading and writing, with mode 0600.
    CreateNew,
    /// Create a file, or truncate an existing one, for reading and writing, with mode 0600.
    CreateOrTruncate,
}

/// The file system operations that the engine needs.
pub(crate) trait Disk: Debug + Send + Sync + 'static {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>>;
    /// Creates a directory and its missing parents, with mode 0700. Succeeds if the directory already exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Returns the paths directly below a directory, sorted by name.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;
    /// Returns true if the path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Renames a file, and replaces an existing file at the new path. Not durable until the directory is synced.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file's name. Not durable until the directory is synced.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;
}

/// An open file. All offsets and lengths are in bytes.
pub(crate) trait File: Debug + Send + Sync + 'static {
    /// Fills `buf` with the bytes at `offset`. Returns an `UnexpectedEof` error if the file is too short.
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()>;
    /// Like [`read_exact_at`](Self::read_exact_at), but bypasses the cache of the operating system if that is possible.
    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buf, offset)
    }
    /// Writes all of `buf` at `offset`.
    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the data, and the size needed to read it, durable (`fdatasync`).
    fn sync_data(&self) -> io::Result<()>;
    /// Hands the written data to the disk, and waits for it. Promises no durability, so it may do nothing.
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }
    /// Makes data and all metadata durable (`fsync`).
    fn sync_all(&self) -> io::Result<()>;
    /// Reserves blocks for `offset..offset + len` and grows the file to cover them.
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()>;
    /// Truncates the file, or extends it with a hole.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns the length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Takes an exclusive advisory lock until the file is closed. Returns false if another process holds a lock.
    fn try_lock_exclusive(&self) -> io::Result<bool>;
    /// Takes a shared advisory lock until the file is closed. Returns false if another process holds an exclusive lock.
    fn try_lock_shared(&self) -> io::Result<bool> {
        try_flock(self.descriptor(), FlockOperation::NonBlockingLockShared)
    }
    /// Returns the free space of the file system that is available to this process, in bytes. Returns `u64::MAX` if
    /// the volume reports no size: only a refused allocation then shows that it is full.
    fn free_disk_bytes(&self) -> io::Result<u64> {
        free_bytes_of(|| rustix::fs::fstatvfs(self.descriptor()))
    }
    /// Returns the file descriptor, for mapping the file into memory.
    fn descriptor(&self) -> BorrowedFd<'_>;
}

/// Returns the free space that a call of `statvfs` reports, like [`File::free_disk_bytes`].
pub(crate) fn free_bytes_of(statvfs: impl FnMut() -> Result<StatVfs, Errno>) -> io::Result<u64> {
    match retry_on_intr(statvfs) {
        // ramfs, a tmpfs without a limit and many FUSE file systems report 0 for all sizes.
        Ok(StatVfs { f_blocks: 0, .. } | StatVfs { f_frsize: 0, .. }) | Err(Errno::NOSYS | Errno::OPNOTSUPP) => {
            Ok(u64::MAX)
        }
        Ok(volume) => Ok(volume.f_bavail.saturating_mul(volume.f_frsize)),
        Err(error) => Err(error.into()),
    }
}

/// Repeats an interrupted call. The standard library does that only when it opens, resizes or syncs a file, and when it
/// reads or writes a whole buffer.
pub(super) fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

/// Locks or unlocks a file. Returns false if another process holds a conflicting lock.
pub(super) fn try_flock(file: BorrowedFd<'_>, operation: FlockOperation) -> io::Result<bool> {
    match retry_on_intr(|| rustix::fs::flock(file, operation)) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns true if the error reports a full disk, an exceeded quota or an exceeded file size limit.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}

/// Returns true if the disk has failed an action that changes nothing, and that may therefore be repeated.
pub(crate) fn is_failed_read(action: &str, error: &io::Error) -> bool {
    let is_read = ["reading", "opening", "asking"].iter().any(|verb| action.starts_with(verb));
    is_read && Errno::from_io_error(error) == Some(Errno::IO)
}

/// Adds the number of requested bytes to the message of an error that reports a full disk. Returns other errors
/// unchanged.
pub(crate) fn with_needed_bytes(source: io::Error, bytes: u64) -> io::Error {
    if !is_full(&source) {
        return source;
    }
    io::Error::new(source.kind(), format!("{source}: {bytes} more bytes are needed"))
}

/// Maximum size of one write of zeros, in bytes.
pub(crate) const ZEROS_BYTES_MAX: usize = 256 << 10;
static ZEROS: [u8; ZEROS_BYTES_MAX] = [0; ZEROS_BYTES_MAX];

/// Writes zeros from offset `from` to offset `to`. Not durable until synced.
pub(crate) fn write_zeros(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let bytes = (to - at).min(ZEROS.len() as u64);
        file.write_all_at(&ZEROS[..bytes as usize], at)?;
        at += bytes;
    }
    Ok(())
}

/// Grows a file from length `from` to length `to`, and reserves the space. If the file system does not support that,
/// zeros are written instead. After an error the file has its old length.
pub(crate) fn grow(file: &dyn File, from: u64, to: u64) -> io::Result<()> {
    let outcome = match file.allocate(from, to - from) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => write_zeros(file, from, to),
        // A refused reservation may keep a part of the space.
        Err(error) if is_full(&error) => Err(error),
        outcome => return outcome,
    };
    if outcome.is_err() {
        file.set_len(from)?;
    }
    outcome
}

/// Durably renames the finished file `from` to `to`: syncs the file, renames it, and syncs the directory.
///
/// After `Ok`, `to` is the complete new file, even after a crash. A crash before that leaves either the complete new
/// file at `to`, or the previous state. Both paths must be in the same directory.
pub(crate) fn durable_rename(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk.open(from, OpenMode::ReadWrite)?.sync_all()?;
    disk.rename(from, to)?;
    let dir = to.parent().ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "path has no directory"))?;
    disk.sync_dir(dir)
}

/// Durably creates a directory and its missing parents. After `Ok`, they still exist after a crash.
///
/// The directories are created and synced one by one, from the outermost. So if an earlier process was interrupted,
/// only the innermost existing directory can lack a sync. That sync is done first.
pub(crate) fn create_dir_durably(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    create_dirs(disk, dir, &|_| {})
}

/// Calls `prepare` for the innermost existing directory and for each new one, before anything is created in it.
pub(super) fn create_dirs(disk: &dyn Disk, dir: &Path, prepare: &dyn Fn(&Path)) -> io::Result<()> {
    let mut missing = Vec::new();
    for ancestor in dir.ancestors().filter(|path| !path.as_os_str().is_empty()) {
        if disk.exists(ancestor)? {
            match sync_parent(disk, ancestor) {
                // This process cannot read the parent, so an earlier run did not create the directory, and no sync is
                // missing.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
                outcome => outcome?,
            }
            prepare(ancestor);
            break;
        }
        missing.push(ancestor);
    }
    for created in missing.into_iter().rev() {
        disk.create_dir_all(created)?;
        sync_parent(disk, created)?;
        prepare(created);
    }
    Ok(())
}

/// Makes the name of a path durable, by syncing its parent directory.
pub(crate) fn sync_parent(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => disk.sync_dir(Path::new(".")),
        Some(parent) => disk.sync_dir(parent),
        None => Ok(()),
    }
}
