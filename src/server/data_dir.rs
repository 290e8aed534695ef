//! Directories of a member, and the locks that keep other processes out.
//!
//! Nothing is created or changed before the module `start_check` has accepted the existing files.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    error::{MemberError, WalDirProblem},
    layout::{DB_FILE, LOCK_FILE, MEMBER_DIR, SNAP_DIR, UNFINISHED_MEMBER_DIR, WAL_DIR},
    start_check::{self, LinkState, LogPlace},
    wal_link,
};
use crate::{
    base::config::Settings,
    store::disk::{Disk, File, OpenMode, RealDisk, create_store_dir, is_copied_on_btrfs, reservation_limit},
};

/// Maximum number of bytes read from the lock file to find the process that holds it.
const PROCESS_ID_BYTES_MAX: u64 = 16;
/// Content of the lock file of a store that a volume has covered before it held any data.
const ABANDONED: &[u8] = b"abandoned";

/// A locked data dir, with the directory of its log. The locks are released on drop.
#[derive(Debug)]
pub(super) struct DataDir {
    path: PathBuf,
    lock: Box<dyn File>,
    place: LogPlace,
    /// Lock of the directory of the log, if that is not `member/wal`.
    wal_lock: Option<Box<dyn File>>,
}

impl DataDir {
    /// Checks the existing files, creates missing directories, and locks them.
    pub(super) fn open(disk: &Arc<dyn Disk>, config: &Settings) -> Result<DataDir, MemberError> {
        let (path, member_dir) = (&*config.data_dir, config.data_dir.join(MEMBER_DIR));
        let failed = |action| move |source| MemberError::DataDir { path: path.to_owned(), action, source };
        check_restore_finished(&**disk, path).map_err(failed("use"))?;
        let has_lock = disk.exists(&member_dir.join(LOCK_FILE)).map_err(failed("create"))?;
        let existing_lock = has_lock.then(|| lock_data_dir(&**disk, path)).transpose()?;
        let mut place = start_check::check(disk, config)?;

        let mut wal_lock = None;
        if let LogPlace::Outside { dir, .. } = &place {
            wal_lock = Some(lock_wal_dir(&**disk, dir)?);
            // Another member may have used the directory before the lock was taken.
            place = start_check::check(disk, config)?;
        }
        for dir in [SNAP_DIR].into_iter().chain(wal_lock.is_none().then_some(WAL_DIR)) {
            create_store_dir(&**disk, path, &member_dir.join(dir)).map_err(failed("create"))?;
        }
        let lock = existing_lock.map_or_else(|| lock_data_dir(&**disk, path), Ok)?;
        // The lock file tells a new data file from one of etcd, so it must be durable first.
        write_holder(&*lock).and_then(|()| disk.sync_dir(&member_dir)).map_err(failed("lock"))?;
        let data_dir = DataDir { path: path.to_owned(), lock, place, wal_lock };
        data_dir.link_log(&**disk)?;
        Ok(data_dir)
    }

    fn link_log(&self, disk: &dyn Disk) -> Result<(), MemberError> {
        let (LogPlace::Outside { dir, link }, Some(lock)) = (&self.place, &self.wal_lock) else { return Ok(()) };
        let id = match link {
            LinkState::Linked(id) => Some(*id),
            LinkState::Unlinked => None,
            LinkState::OfRemoved(member_dir) => {
                wal_link::set_log_aside(disk, dir, member_dir)
                    .map_err(|source| WalDirProblem::io(dir, "move the old log in", source))?;
                None
            }
        };
        wal_link::write(disk, &self.path, dir, &**lock, id)
            .map_err(|source| WalDirProblem::io(dir, "link the data dir to", source))
    }

    /// Logs the settings that have no effect on these directories, and the guarantees that their disks lack.
    pub(super) fn log_warnings(&self, config: &Settings) {
        if let (LogPlace::StaysInside { has_log_of_etcd }, Some(unused)) = (&self.place, &config.wal_dir) {
            let (log, unused) = (self.wal_dir(), unused.display());
            let advice = if *has_log_of_etcd {
                "that directory contains a log of etcd, whose last writes this member may lack"
            } else {
                "to use that directory, stop the member and move the files of the log there"
            };
            tracing::warn!(log = %log.display(), %unused, "ignoring --wal-dir: the log in the data dir stays in use; {advice}");
        }
        for reason in &config.first_start_errors {
            tracing::warn!("ignoring a setting for the first start, because this member has data: {reason}");
        }
        if is_copied_on_btrfs(&self.db_path()) {
            tracing::warn!(
                file = %self.db_path().display(),
                "btrfs writes every change of the data file to new blocks: a full disk can stop the member; to end \
                 that, see docs/usage.md#btrfs"
            );
        }
        let wal_lock = self.wal_lock.as_ref().map(|lock| (self.wal_dir(), lock));
        for (dir, lock) in [(self.path.clone(), &self.lock)].into_iter().chain(wal_lock) {
            if let Some(reason) = reservation_limit(&**lock) {
                tracing::warn!(
                    dir = %dir.display(),
                    reason,
                    "file system cannot reserve space: a full disk can stop the member, so keep free space on it"
                );
            }
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn wal_dir(&self) -> PathBuf {
        match &self.place {
            LogPlace::Outside { dir, .. } => dir.clone(),
            LogPlace::Inside | LogPlace::StaysInside { .. } => self.path.join(MEMBER_DIR).join(WAL_DIR),
        }
    }

    /// Returns true if the log is in the directory of `--wal-dir`.
    pub(super) fn has_separate_log(&self) -> bool {
        matches!(self.place, LogPlace::Outside { .. })
    }

    pub(super) fn db_path(&self) -> PathBuf {
        self.path.join(MEMBER_DIR).join(DB_FILE)
    }

    /// Marks the store so that no later start uses it. Only the open lock file still leads to a covered directory.
    pub(super) fn mark_abandoned(&self, disk: &dyn Disk) -> io::Result<()> {
        self.lock.set_len(0)?;
        self.lock.write_all_at(ABANDONED, 0)?;
        // If only the files were exchanged, the lock file now belongs to the other store.
        if is_abandoned(disk, &self.path) {
            self.lock.set_len(0)?;
        }
        self.lock.sync_all()
    }

    /// Releases the data dir, and removes the process id from the lock file.
    pub(super) fn release(self) -> Result<(), MemberError> {
        let failed = |source| MemberError::DataDir { path: self.path.clone(), action: "release", source };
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
        "a restore into it was interrupted or has failed: empty the directory, and run revgate snapshot restore again, or \
         revgate backup restore",
    ))
}

/// Locks a data dir without looking at its files. Returns `None` if it has no directory `member`.
pub(super) fn lock_existing(disk: &dyn Disk, path: &Path) -> Result<Option<Box<dyn File>>, MemberError> {
    disk.exists(&path.join(MEMBER_DIR)).unwrap_or(false).then(|| lock_data_dir(disk, path)).transpose()
}

/// Returns true if the store in a data dir has the mark of [`DataDir::mark_abandoned`].
pub(super) fn is_abandoned(disk: &dyn Disk, path: &Path) -> bool {
    let mut text = [0; ABANDONED.len()];
    let lock = disk.open(&path.join(MEMBER_DIR).join(LOCK_FILE), OpenMode::Read);
    lock.and_then(|lock| lock.read_exact_at(&mut text, 0)).is_ok() && text == ABANDONED
}

fn lock_data_dir(disk: &dyn Disk, path: &Path) -> Result<Box<dyn File>, MemberError> {
    let failed = |source| MemberError::DataDir { path: path.to_owned(), action: "lock", source };
    let lock = open_lock(disk, &path.join(MEMBER_DIR).join(LOCK_FILE)).map_err(failed)?;
    if !lock.try_lock_exclusive().map_err(failed)? {
        let holder = read_holder(&*lock).map_err(failed)?;
        return Err(MemberError::DataDirInUse { path: path.to_owned(), holder });
    }
    Ok(lock)
}

fn lock_wal_dir(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn File>, MemberError> {
    let failed = |action| move |source| WalDirProblem::io(dir, action, source);
    create_store_dir(disk, dir, dir).map_err(failed("create"))?;
    let lock = open_lock(disk, &dir.join(wal_link::TO_DATA)).map_err(failed("lock"))?;
    if !lock.try_lock_exclusive().map_err(failed("lock"))? {
        return Err(WalDirProblem::InUse { wal_dir: dir.to_owned() }.into_error());
    }
    Ok(lock)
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
    match lock.write_all_at(std::process::id().to_string().as_bytes(), 0) {
        // A member must start on a full disk, so that clients can read and delete.
        Err(error) if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Ok(()),
        written => written,
    }
}

fn read_holder(lock: &dyn File) -> io::Result<Option<u32>> {
    let mut text = vec![0; usize::try_from(lock.len()?.min(PROCESS_ID_BYTES_MAX)).unwrap_or(0)];
    lock.read_exact_at(&mut text, 0)?;
    Ok(std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok()))
}
