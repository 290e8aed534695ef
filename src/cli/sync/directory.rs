//! The directory of `revgate sync`, with the layout of Kubernetes' volumes.
//!
//! Each name at the top is a link to `..data/NAME`, and `..data` is a link to the current version. One rename of
//! `..data` replaces all files at once.

use std::{
    collections::VecDeque,
    ffi::OsStr,
    fs::{self, File, TryLockError},
    io,
    os::unix::{ffi::OsStrExt as _, fs::symlink},
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::time::Instant;

use super::{
    files::Files,
    origin::Origin,
    version::{Version, create_directory},
};
use crate::{base::sort, cli::client::CommandError};

/// Link to the current version.
const DATA: &str = "..data";
/// Link to the next version, until it replaces [`DATA`].
const NEXT_DATA: &str = "..revgate_next";
/// File that exists from a change until its reload, so that a restart of the command loses no reload.
const RELOAD_MARK: &str = "..revgate_reload";
/// Beginning of the name of a version. Its revision and a random number follow.
const VERSION_PREFIX: &str = "..revgate-";
/// Time for which replaced files stay, for programs that are reading them.
const REPLACED_FILES_TIME: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The open directory, whose lock keeps a second process out.
    handle: File,
    mode: u32,
    has_reload: bool,
    /// Versions that are no longer current, each with the time of its replacement, oldest first.
    replaced: VecDeque<(Instant, Version)>,
}

impl Directory {
    /// Opens or creates the directory, for files with this mode.
    pub(super) fn open(path: &Path, mode: u32, has_reload: bool) -> Result<Directory, CommandError> {
        let failed = |problem: String| CommandError::Failed(format!("cannot use {}: {problem}", path.display()));
        let handle = lock(path, mode).map_err(|error| failed(error.to_string()))?;
        let mut directory = Directory { path: path.to_owned(), handle, mode, has_reload, replaced: VecDeque::new() };
        let current = directory.current().map(|version| version.path);
        if current.is_none() && fs::symlink_metadata(path.join(DATA)).is_ok() {
            return Err(failed(format!("its {DATA} belongs to another program: choose another directory")));
        }
        for entry in fs::read_dir(path).map_err(|error| failed(error.to_string()))?.flatten() {
            let is_version = is_version(&entry.file_name()) && entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_version && Some(entry.path()) != current {
                directory.replaced.push_back((Instant::now(), Version { path: entry.path() }));
            }
        }
        Ok(directory)
    }

    fn current(&self) -> Option<Version> {
        let name = fs::read_link(self.path.join(DATA)).ok().filter(|name| is_version(name.as_os_str()))?;
        Some(Version { path: self.path.join(name) })
    }

    /// Returns true if an entry with this name exists, and is no link of this command.
    pub(super) fn is_foreign(&self, name: &OsStr) -> bool {
        !self.is_linked(name) && fs::symlink_metadata(self.path.join(name)).is_ok()
    }

    fn is_linked(&self, name: &OsStr) -> bool {
        fs::read_link(self.path.join(name)).is_ok_and(|target| target == Path::new(DATA).join(name))
    }

    /// Makes these files the current ones. Returns false and writes nothing if they are already. After an error, readers
    /// still see one whole version.
    pub(super) fn write(&mut self, files: &Files<'_>, origin: Origin) -> Result<bool, CommandError> {
        self.replace(files, origin).map_err(|error| self.not_written(&error))
    }

    /// Returns `None` if there are no files.
    pub(super) fn origin(&self) -> Option<Origin> {
        self.current()?.origin()
    }

    /// Changes the origin of the current files.
    pub(super) fn set_origin(&self, origin: Origin) -> Result<(), CommandError> {
        let written = self.current().map_or(Ok(()), |current| current.set_origin(origin, self.mode));
        written.map_err(|error| self.not_written(&error))
    }

    fn not_written(&self, error: &io::Error) -> CommandError {
        CommandError::Failed(format!("failed to write to {}: {error}", self.path.display()))
    }

    fn replace(&mut self, files: &Files<'_>, origin: Origin) -> io::Result<bool> {
        if !self.path.exists() {
            self.handle = lock(&self.path, self.mode)?;
        }
        let names = sort::set(files.keys().filter_map(|path| path.iter().next()));
        let entries = fs::read_dir(&self.path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
        let links = sort::set(entries.iter().map(AsRef::as_ref).filter(|name| self.is_linked(name)));
        let current = self.current();
        let is_equal = current.as_ref().is_some_and(|current| current.equals(files, self.mode));
        if is_equal && names == links {
            return Ok(false);
        }
        if self.has_reload && !self.needs_reload() {
            File::create_new(self.path.join(RELOAD_MARK))?;
        }
        let name = format!("{VERSION_PREFIX}{}-{:08x}", origin.revision, fastrand::u32(..));
        let next = (!is_equal).then(|| Version { path: self.path.join(&name) });
        // The steps that need space come first. Until the swap, a new link looks like a missing file.
        let added = Vec::from_iter(names.difference(&links));
        let prepared = next.iter().try_for_each(|next| next.create(files, origin, self.mode, current.as_ref()));
        let swapped = prepared
            .and_then(|()| added.iter().try_for_each(|name| symlink(Path::new(DATA).join(name), self.path.join(name))))
            .and_then(|()| if is_equal { Ok(()) } else { self.swap(&name) });
        if let Err(error) = swapped {
            for name in added.into_iter().filter(|name| self.is_linked(name)) {
                drop(fs::remove_file(self.path.join(name)));
            }
            next.iter().for_each(|next| drop(next.remove()));
            return Err(error);
        }
        self.replaced.extend(current.filter(|_| !is_equal).map(|current| (Instant::now(), current)));
        links.difference(&names).try_for_each(|name| fs::remove_file(self.path.join(name)))?;
        self.handle.sync_all()?;
        Ok(true)
    }

    fn swap(&self, version: &str) -> io::Result<()> {
        let next = self.path.join(NEXT_DATA);
        // The link exists only if an earlier process was killed at this point.
        drop(fs::remove_file(&next));
        symlink(version, &next)?;
        fs::rename(next, self.path.join(DATA))
    }

    /// Returns the time at which the oldest replaced version must be removed.
    pub(super) fn removal_due(&self) -> Option<Instant> {
        self.replaced.front().map(|(time, _)| *time + REPLACED_FILES_TIME)
    }

    /// Removes the replaced versions that are due.
    pub(super) fn remove_replaced(&mut self) {
        while let Some((time, version)) = self.replaced.front()
            && time.elapsed() >= REPLACED_FILES_TIME
        {
            match version.remove() {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(%error, path = %version.path.display(), "failed to remove replaced files");
                }
                _ => {}
            }
            self.replaced.pop_front();
        }
    }

    /// Returns true if the files have changed since the last reload.
    pub(super) fn needs_reload(&self) -> bool {
        fs::symlink_metadata(self.path.join(RELOAD_MARK)).is_ok()
    }

    pub(super) fn note_reload(&self) {
        // If the mark stays, the next start reloads once more.
        drop(fs::remove_file(self.path.join(RELOAD_MARK)));
    }
}

/// Opens and locks a directory. Creates a missing one for files with this mode.
fn lock(path: &Path, mode: u32) -> io::Result<File> {
    if fs::symlink_metadata(path).is_err() {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        create_directory(path, mode)?;
    }
    if !path.is_dir() {
        return Err(io::Error::other("it is no directory"));
    }
    let handle = File::open(path)?;
    match handle.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another revgate sync writes to it: stop that one, or choose another directory"))
        }
        // Some network file systems cannot lock a directory.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(handle),
    }
}

fn is_version(name: &OsStr) -> bool {
    let numbers = name.as_bytes().strip_prefix(VERSION_PREFIX.as_bytes());
    numbers.is_some_and(|numbers| numbers.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-'))
}
