//! The [`Disk`] that uses the real file system.

use std::{
    fs, io,
    os::{
        fd::{AsFd, BorrowedFd},
        unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FallocateFlags, FlockOperation},
    io::retry_on_intr,
};

use super::file_system::{Disk, File, OpenMode, try_flock, uninterrupted};
use crate::base::sort;

/// A [`Disk`] that passes every call to the operating system.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        let truncates = mode == OpenMode::CreateOrTruncate;
        let file = fs::OpenOptions::new()
            .read(true)
            .write(mode != OpenMode::Read)
            .create_new(mode == OpenMode::CreateNew)
            .create(truncates)
            .truncate(truncates)
            .mode(0o600)
            .open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        uninterrupted(|| fs::DirBuilder::new().recursive(true).mode(0o700).create(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let mut paths =
            uninterrupted(|| fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>())?;
        sort::ascending(&mut paths);
        Ok(paths)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        uninterrupted(|| path.try_exists())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        uninterrupted(|| fs::rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        uninterrupted(|| fs::remove_file(path))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        fs::File::open(dir)?.sync_all()
    }
}

#[derive(Debug)]
pub(super) struct RealFile(pub(super) fs::File);

impl Drop for RealFile {
    /// Releases the lock explicitly, because closing the file is not always enough. While a child process is being
    /// started, it shares the descriptor, and with it the lock, until it calls `exec`. Unlocking applies to all
    /// processes that share the descriptor. It has no effect on a file without a lock. If it fails, the lock is
    /// released when the last copy of the descriptor is closed.
    fn drop(&mut self) {
        let _ = try_flock(self.descriptor(), FlockOperation::Unlock);
    }
}

impl File for RealFile {
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buf, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        use std::os::fd::AsRawFd as _;

        /// Direct reads need an offset, a length and a buffer that are multiples of the size of a sector.
        const ALIGNMENT_BYTES: usize = 4096;

        // The flag applies to all copies of a descriptor, so the file is opened again. Its path may have changed.
        let mut options = fs::OpenOptions::new();
        options.read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits().cast_signed());
        let Ok(direct) = options.open(format!("/proc/self/fd/{}", self.0.as_raw_fd())) else {
            return self.read_exact_at(buf, offset);
        };
        let skipped = (offset % ALIGNMENT_BYTES as u64) as usize;
        let length = (skipped + buf.len()).next_multiple_of(ALIGNMENT_BYTES);
        let mut memory = vec![0; length + ALIGNMENT_BYTES];
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGNMENT_BYTES;
        let aligned = &mut memory[start..start + length];
        match uninterrupted(|| direct.read_at(aligned, offset - skipped as u64)) {
            Ok(read) if read >= skipped + buf.len() => {
                buf.copy_from_slice(&aligned[skipped..skipped + buf.len()]);
                Ok(())
            }
            Err(error) if error.kind() != io::ErrorKind::InvalidInput => Err(error),
            // The file is too short, or its file system needs another alignment.
            _ => self.read_exact_at(buf, offset),
        }
    }

    fn write_all_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(buf, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn write_back(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.0.sync_all()
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        // On macOS, the library sets the length of the file to the end of the range, even if that shrinks it.
        if cfg!(target_vendor = "apple") && offset.saturating_add(len) <= self.len()? {
            return Ok(());
        }
        Ok(retry_on_intr(|| rustix::fs::fallocate(&self.0, FallocateFlags::empty(), offset, len))?)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(uninterrupted(|| self.0.metadata())?.len())
    }

    fn try_lock_exclusive(&self) -> io::Result<bool> {
        try_flock(self.descriptor(), FlockOperation::NonBlockingLockExclusive)
    }

    fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
