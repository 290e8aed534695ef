//! A directory with the files of one revision. They never change once it is complete.
//!
//! Two further files have their paths and their origin.

use std::{
    collections::BTreeSet,
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Write as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    },
    path::{Path, PathBuf},
};

use super::{files::Files, origin::Origin};

/// Name of the file with the paths of the other files, each followed by a zero byte.
const LIST: &str = "..files";
/// Name of the file with the [`Origin`] as JSON.
const ORIGIN: &str = "..origin";
/// Name of the next origin, until it replaces [`ORIGIN`].
const NEXT_ORIGIN: &str = "..origin_next";
/// Number of files and directories up to which a sync of each is preferred to one of the whole file system.
#[cfg(target_os = "linux")]
const SINGLE_SYNCS_MAX: usize = 32;
/// Bit of a directory whose files get its group, as on a volume with Kubernetes' `fsGroup`.
const SET_GROUP: u32 = 0o2000;

#[derive(Debug)]
pub(super) struct Version {
    pub(super) path: PathBuf,
}

impl Version {
    /// Returns true if the version has exactly these files.
    pub(super) fn equals(&self, files: &Files<'_>, mode: u32) -> bool {
        self.has(LIST.as_ref(), &list(files), mode) && files.iter().all(|(path, content)| self.has(path, content, mode))
    }

    fn has(&self, path: &Path, content: &[u8], mode: u32) -> bool {
        let path = self.path.join(path);
        let fits =
            |file: fs::Metadata| file.is_file() && file.len() == content.len() as u64 && file.mode() & 0o7777 == mode;
        fs::symlink_metadata(&path).is_ok_and(fits) && fs::read(&path).is_ok_and(|stored| stored == content)
    }

    /// Writes the version, and syncs it to the disk. It shares the unchanged files with `previous`.
    pub(super) fn create(
        &self,
        files: &Files<'_>,
        origin: Origin,
        mode: u32,
        previous: Option<&Version>,
    ) -> io::Result<()> {
        create_directory(&self.path, mode)?;
        let mut written = Vec::new();
        let mut add = |path: &Path, content: &[u8]| {
            let (target, same) = (self.path.join(path), previous.filter(|previous| previous.has(path, content, mode)));
            // Not every file system has hard links.
            let is_shared = same.is_some_and(|same| fs::hard_link(same.path.join(path), &target).is_ok());
            if !is_shared {
                create_file(&target, content, mode)?;
                written.push(target);
            }
            io::Result::Ok(())
        };
        add(LIST.as_ref(), &list(files))?;
        add(ORIGIN.as_ref(), &serde_json::to_vec(&origin)?)?;
        let folders = folders(files.keys().copied());
        folders.iter().try_for_each(|folder| create_directory(&self.path.join(folder), mode))?;
        files.iter().try_for_each(|(path, content)| add(path, content))?;
        written.extend(folders.iter().map(|folder| self.path.join(folder)));
        written.push(self.path.clone());
        #[cfg(target_os = "linux")]
        if written.len() > SINGLE_SYNCS_MAX {
            let dir = File::open(&self.path)?;
            return Ok(rustix::io::retry_on_intr(|| rustix::fs::syncfs(&dir))?);
        }
        written.iter().try_for_each(|path| File::open(path)?.sync_all())
    }

    /// Returns `None` if the version has no files. A version of an earlier release has only the revision in its name.
    pub(super) fn origin(&self) -> Option<Origin> {
        fs::metadata(self.path.join(LIST)).ok().filter(|list| list.len() > 0)?;
        let stored = fs::read(self.path.join(ORIGIN)).ok().and_then(|json| serde_json::from_slice(&json).ok());
        stored.or_else(|| {
            let revision = self.path.file_name()?.to_str()?.split('-').nth(1)?.parse().ok()?;
            Some(Origin { revision, ..Origin::default() })
        })
    }

    pub(super) fn set_origin(&self, origin: Origin, mode: u32) -> io::Result<()> {
        let next = self.path.join(NEXT_ORIGIN);
        // The file exists only after a failure at this point.
        drop(fs::remove_file(&next));
        create_file(&next, &serde_json::to_vec(&origin)?, mode)?;
        File::open(&next)?.sync_all()?;
        fs::rename(next, self.path.join(ORIGIN))?;
        File::open(&self.path)?.sync_all()
    }

    /// Deletes the version with everything that its readers have added, such as caches. Follows no link.
    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.path)
    }
}

fn list(files: &Files<'_>) -> Vec<u8> {
    files.keys().flat_map(|path| path.as_os_str().as_bytes().iter().copied().chain([0])).collect()
}

/// Returns the folders of files, each after its parent.
fn folders<'a>(paths: impl Iterator<Item = &'a Path>) -> BTreeSet<&'a Path> {
    paths.flat_map(|path| path.ancestors().skip(1)).filter(|folder| !folder.as_os_str().is_empty()).collect()
}

/// Creates a directory for files with this mode. A user who may read the files may also search it.
pub(super) fn create_directory(path: &Path, file_mode: u32) -> io::Result<()> {
    let readers = file_mode & 0o444;
    let mode = 0o700 | readers | readers >> 2;
    DirBuilder::new().mode(mode).create(path)?;
    // Only a umask needs the second call, which can clear the inherited bit.
    let created = fs::metadata(path)?.mode();
    if created & 0o777 != mode {
        fs::set_permissions(path, Permissions::from_mode(mode | created & SET_GROUP))?;
    }
    Ok(())
}

fn create_file(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.write_all(content)
}
