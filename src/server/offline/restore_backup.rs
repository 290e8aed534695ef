//! Creates the data dir of a new member from a continuous backup, or reads keys from it.

use std::{
    fs::{self, DirBuilder},
    os::unix::fs::DirBuilderExt as _,
    path::PathBuf,
    sync::Arc,
};

use super::{
    error::OfflineError,
    restore::{RestoreOptions, RestoreReport, build, check_targets},
};
use crate::{
    bolt::Db,
    disk::{Disk, RealDisk},
    features::backup::{BackupError, Progress, Reader, Rebuilt, Selection},
    mvcc,
    mvcc::KeyRange,
    proto::mvccpb::KeyValue,
    server::layout::UNFINISHED_MEMBER_DIR,
};

/// The default jump ends at a multiple of this, and passes the backup by at least as much. Members that are restored one
/// after the other thus get the same revision, even if the backup still grows.
const JUMP_REVISIONS: i64 = 1_000_000_000;
/// Maximum size of the keys that [`read_backup`] returns, in bytes.
const READ_KEYS_BYTES_MAX: usize = 1 << 30;

/// The revision of a restored store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Jump {
    /// The restored one, with its history.
    None,
    Default,
    /// This number of revisions above the highest one in the backup.
    By(i64),
}

/// Creates a data dir with the selected state. `options.bump` is replaced. A failure leaves no files.
pub(crate) fn restore_backup(
    disk: &Arc<dyn Disk>,
    (reader, selection): (&Reader, &Selection),
    (options, jump): (&RestoreOptions, Jump),
    progress: Progress<'_>,
) -> Result<(Rebuilt, RestoreReport), OfflineError> {
    check_targets(&**disk, options)?;
    let highest = selection.highest_revision;
    let revision = match jump {
        Jump::None => None,
        Jump::Default => Some((highest / JUMP_REVISIONS + 2).saturating_mul(JUMP_REVISIONS)),
        Jump::By(revisions) => Some(highest.saturating_add(revisions)),
    };
    let built = build(disk, options, |path| {
        let rebuilt = reader.rebuild(selection, (disk, path), progress)?;
        // The backup may have grown since it was listed.
        let bump = revision.map(|revision| (revision - rebuilt.revision).max(1));
        Ok((rebuilt, bump))
    });
    if built.is_err() {
        // If this fails, the next attempt names the directory.
        drop(fs::remove_dir_all(options.data_dir.join(UNFINISHED_MEMBER_DIR)));
    }
    built
}

/// Returns the keys of a range in the selected state. Needs space for the whole store in the temporary directory.
pub(crate) fn read_backup(
    (reader, selection): (&Reader, &Selection),
    range: &KeyRange,
    progress: Progress<'_>,
) -> Result<(Rebuilt, Vec<KeyValue>), BackupError> {
    let (dir, disk): (_, Arc<dyn Disk>) = (ScratchDir::create()?, Arc::new(RealDisk));
    let path = dir.0.join("db");
    let rebuilt = reader.rebuild(selection, (&disk, &path), progress)?;
    let pairs = mvcc::stored_range(&Db::open_read_only(&disk, &path)?, range, READ_KEYS_BYTES_MAX)?;
    let too_large = || BackupError::Refused("the folder has more than 1 GiB: select its subfolders one by one".into());
    Ok((rebuilt, pairs.ok_or_else(too_large)?))
}

/// A private directory that is removed with this value.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn create() -> Result<ScratchDir, BackupError> {
        let path = std::env::temp_dir().join(format!("revgate-backup-{:016x}", fastrand::u64(..)));
        match DirBuilder::new().mode(0o700).create(&path) {
            Ok(()) => Ok(ScratchDir(path)),
            Err(source) => Err(BackupError::Io { action: "create the temporary directory", path, source }),
        }
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, path = %self.0.display(), "failed to remove a copy of the backup");
        }
    }
}
