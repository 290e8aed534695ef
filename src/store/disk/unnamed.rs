//! A disk on which one file has no name, so that it disappears with the process, however that ends.

use std::{
    fs,
    io::{self, Seek as _},
    os::{
        fd::AsRawFd as _,
        unix::fs::{OpenOptionsExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use rustix::{
    fs::{AtFlags, CWD},
    io::retry_on_intr,
};

use super::{Disk, File, OpenMode, RealDisk, real::RealFile, sync_parent};
use crate::base::sync::Mutex;

/// The mode of all files of a member.
const PRIVATE_MODE: u32 = 0o600;

/// The real disk, except for one path. Its file gets that name only when a directory above it is renamed.
#[derive(Debug)]
pub(crate) struct UnnamedFile {
    path: PathBuf,
    file: Mutex<Option<fs::File>>,
}

impl UnnamedFile {
    pub(crate) fn new(path: PathBuf) -> UnnamedFile {
        UnnamedFile { path, file: Mutex::default() }
    }

    /// Returns a disk with such a path in the temporary directory.
    pub(crate) fn temporary() -> (UnnamedFile, PathBuf) {
        let path = std::env::temp_dir().join(format!("revgate-{:016x}", fastrand::u64(..)));
        (UnnamedFile::new(path.clone()), path)
    }

    fn give_name(&self, mut file: fs::File) -> io::Result<()> {
        // Only a file from `O_TMPFILE` can get a name. A file system without that flag needs a copy.
        if self.link(&file).is_err() {
            let mut copy = fs::File::options().write(true).create_new(true).mode(PRIVATE_MODE).open(&self.path)?;
            let copied = file.rewind().and_then(|()| io::copy(&mut file, &mut copy));
            copied.inspect_err(|_| drop(RealDisk.remove(&self.path)))?;
            file = copy;
        }
        file.sync_all()?;
        sync_parent(&RealDisk, &self.path)
    }

    fn link(&self, file: &fs::File) -> io::Result<()> {
        // Until now, the file has the mode that the umask allows.
        file.set_permissions(fs::Permissions::from_mode(PRIVATE_MODE))?;
        let descriptor = format!("/proc/self/fd/{}", file.as_raw_fd());
        Ok(retry_on_intr(|| rustix::fs::linkat(CWD, &descriptor, CWD, &self.path, AtFlags::SYMLINK_FOLLOW))?)
    }
}

impl Disk for UnnamedFile {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn File>> {
        if path != self.path {
            return RealDisk.open(path, mode);
        }
        let mut file = self.file.lock();
        if [OpenMode::CreateNew, OpenMode::CreateOrTruncate].contains(&mode) {
            *file = Some(tempfile::tempfile_in(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?);
        }
        Ok(Box::new(RealFile(file.as_ref().ok_or(io::ErrorKind::NotFound)?.try_clone()?)))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        RealDisk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        if path == self.path { Ok(self.file.lock().is_some()) } else { RealDisk.exists(path) }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.file.lock().take_if(|_| self.path.starts_with(from)).map_or(Ok(()), |file| self.give_name(file))?;
        RealDisk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.file.lock().take_if(|_| path == self.path).map_or_else(|| RealDisk.remove(path), |_| Ok(()))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_file_gets_its_name_with_the_rename_and_only_its_owner_can_read_it() {
        let root = tempfile::tempdir().unwrap();
        let (before, after) = (root.path().join("before"), root.path().join("after"));
        fs::create_dir(&before).unwrap();
        let disk = UnnamedFile::new(before.join("db"));
        disk.open(&before.join("db"), OpenMode::CreateNew).unwrap().write_all_at(b"data", 0).unwrap();
        assert_eq!(fs::read_dir(&before).unwrap().count(), 0);

        disk.rename(&before, &after).unwrap();
        assert_eq!(fs::read(after.join("db")).unwrap(), b"data");
        assert_eq!(fs::metadata(after.join("db")).unwrap().permissions().mode() & 0o777, 0o600);
    }
}
