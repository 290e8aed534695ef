//! Makes btrfs overwrite the files of a store in place, like `chattr +C`.
//!
//! By default, btrfs writes every change to new blocks. On a full volume, a write into allocated space then fails, and
//! that ends the member. Only an empty file takes the attribute, and new files inherit it from their directory. Other
//! file systems are left alone.

use std::{io, path::Path};

#[cfg(not(target_os = "linux"))]
pub(crate) use self::elsewhere::*;
#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
use super::file_system::{Disk, create_dirs};

/// Like [`create_dir_durably`](super::create_dir_durably), for `root` or a directory below it. `root` is a data dir or
/// the directory of a log. On btrfs, turns off copy-on-write for new and empty directories from `root` down.
pub(crate) fn create_store_dir(disk: &dyn Disk, root: &Path, dir: &Path) -> io::Result<()> {
    create_dirs(disk, dir, &|path| {
        // This fails for a mount point that belongs to another user. The directories and segments in it still get the
        // attribute, and the start warns of a data file without it.
        if path.starts_with(root)
            && let Err(error) = write_in_place_if_empty(path)
        {
            tracing::debug!(dir = %path.display(), %error, "failed to turn off copy-on-write");
        }
    })
}

#[cfg(target_os = "linux")]
mod linux {
    use std::{
        fs, io,
        os::fd::{AsFd as _, BorrowedFd},
        path::Path,
    };

    use rustix::{
        fs::{IFlags, ioctl_getflags, ioctl_setflags},
        io::retry_on_intr,
    };

    use crate::store::disk::{file_system::uninterrupted, reservation::file_system_type};

    const BTRFS: u32 = 0x9123_683e;
    /// The attributes `c` and `m`, which turn compression on and off. btrfs refuses `C` while one of them is set.
    const COMPRESSION: IFlags = IFlags::COMPRESSED.union(IFlags::from_bits_retain(0x400));

    /// Turns off copy-on-write for an empty file, or for the later files of a directory. Not durable until synced.
    pub(crate) fn write_in_place(file: BorrowedFd<'_>) -> io::Result<()> {
        let Some(flags) = flags_if_copying(file) else { return Ok(()) };
        let uncompressed = flags - COMPRESSION;
        if uncompressed != flags {
            retry_on_intr(|| ioctl_setflags(file, uncompressed))?;
        }
        Ok(retry_on_intr(|| ioctl_setflags(file, uncompressed | IFlags::NOCOW))?)
    }

    /// Durably turns off copy-on-write for a directory, unless it has files, which may belong to another program.
    pub(in crate::store::disk) fn write_in_place_if_empty(path: &Path) -> io::Result<()> {
        let dir = fs::File::open(path)?;
        let is_empty = || {
            let mut entries = uninterrupted(|| fs::read_dir(path))?;
            io::Result::Ok(entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")))
        };
        if flags_if_copying(dir.as_fd()).is_some() && is_empty()? {
            write_in_place(dir.as_fd())?;
            dir.sync_all()?;
        }
        Ok(())
    }

    /// Returns true if btrfs writes the changes of a file, or of the new files of a directory, to new blocks.
    pub(crate) fn is_copied_on_btrfs(path: &Path) -> bool {
        fs::File::open(path).is_ok_and(|file| flags_if_copying(file.as_fd()).is_some())
    }

    fn flags_if_copying(file: BorrowedFd<'_>) -> Option<IFlags> {
        file_system_type(file).filter(|magic| *magic == BTRFS)?;
        retry_on_intr(|| ioctl_getflags(file)).ok().filter(|flags| !flags.contains(IFlags::NOCOW))
    }
}

#[cfg(not(target_os = "linux"))]
mod elsewhere {
    use std::{io, os::fd::BorrowedFd, path::Path};

    pub(crate) fn write_in_place(_: BorrowedFd<'_>) -> io::Result<()> {
        Ok(())
    }

    pub(in crate::store::disk) fn write_in_place_if_empty(_: &Path) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn is_copied_on_btrfs(_: &Path) -> bool {
        false
    }
}
