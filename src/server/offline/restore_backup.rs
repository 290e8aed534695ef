//! Creates the data dir of a new member from a continuous backup, or reads keys from it.

use std::sync::Arc;

use super::{
    error::OfflineError,
    restore::{RestoreOptions, RestoreReport, build, check_start, check_targets},
};
use crate::{
    base::proto::mvccpb::KeyValue,
    features::backup::{BackupError, Progress, Reader, Rebuilt, Selection},
    server::{
        engine::MAP_BYTES_MIN,
        identity::new_cluster,
        layout::{DB_FILE, SNAP_DIR, UNFINISHED_MEMBER_DIR},
    },
    store::{
        bolt::{self, Db},
        disk::{Disk, RealDisk, UnnamedFile, UnsyncedDisk, create_store_dir},
        mvcc::{self, JumpPlan, KeyRange},
    },
};

/// Maximum size of the keys that [`read_backup`] returns, in bytes.
const READ_KEYS_BYTES_MAX: usize = 1 << 30;

/// The revision of a restored store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Jump {
    /// The restored one, with its history.
    None,
    /// The first leader chooses one above this revision, or above the highest one in the backup.
    AtStart(Option<i64>),
    /// This number of revisions above the highest one in the backup.
    By(i64),
    /// The revision that an earlier restore has chosen.
    To(i64),
}

/// Checks the directories of a restore, and marks the data dir, so that no member starts in it if the restore fails.
pub(crate) fn begin_restore(options: &RestoreOptions) -> Result<(), OfflineError> {
    check_targets(&RealDisk, options)?;
    let path = options.data_dir.join(UNFINISHED_MEMBER_DIR).join(SNAP_DIR);
    create_store_dir(&RealDisk, &options.data_dir, &path).map_err(|source| OfflineError::Io {
        path,
        action: "create",
        source,
    })
}

/// Completes a data dir after [`begin_restore`]. `options.jump` is replaced. A failure or a kill leaves no files.
pub(crate) fn restore_backup(
    (reader, selection): (&Reader, &Selection),
    (options, jump): (&RestoreOptions, Jump),
    progress: Progress<'_>,
) -> Result<(Rebuilt, RestoreReport), OfflineError> {
    selection.check_cluster(new_cluster(&options.name, &options.members, &options.cluster_token).cluster_id())?;
    let disk: Arc<dyn Disk> = Arc::new(UnnamedFile::new(options.data_dir.join(UNFINISHED_MEMBER_DIR).join(DB_FILE)));
    build(&disk, options, |path| {
        let rebuilt = reader.rebuild(selection, (&disk, path), progress)?;
        let highest = selection.highest_revision.max(rebuilt.revision);
        let plan = match jump {
            Jump::None => JumpPlan::Keep,
            Jump::AtStart(above) => JumpPlan::AtStart { above: above.unwrap_or(highest) },
            Jump::By(revisions) => JumpPlan::Bump(highest.saturating_add(revisions) - rebuilt.revision),
            Jump::To(revision) if revision == rebuilt.revision => JumpPlan::Keep,
            Jump::To(revision) => JumpPlan::Bump(revision - rebuilt.revision),
        };
        let origin = rebuilt.origin();
        Ok((rebuilt, plan, Some(origin)))
    })
}

/// Returns the keys of some ranges in the selected state. Needs space for the whole store in the temporary directory.
pub(crate) fn read_backup(
    (reader, selection): (&Reader, &Selection),
    ranges: &[KeyRange],
    progress: Progress<'_>,
) -> Result<(Rebuilt, Vec<KeyValue>), BackupError> {
    let (file, path) = UnnamedFile::temporary();
    let disk: Arc<dyn Disk> = Arc::new(file);
    let rebuilt = reader.rebuild(selection, (&disk, &path), progress)?;
    let pairs = mvcc::stored_range(&Db::open_read_only(&disk, &path)?, ranges, READ_KEYS_BYTES_MAX)?;
    let too_large = || BackupError::Refused("the keys have more than 1 GiB: select subfolders one by one".into());
    Ok((rebuilt, pairs.ok_or_else(too_large)?))
}

/// Rebuilds the selected state in the temporary directory, and loads it as a member would.
pub(crate) fn try_restore(
    (reader, selection): (&Reader, &Selection),
    progress: Progress<'_>,
) -> Result<Rebuilt, BackupError> {
    let (file, path) = UnnamedFile::temporary();
    let disk: Arc<dyn Disk> = Arc::new(UnsyncedDisk(Arc::new(file)));
    let rebuilt = reader.rebuild(selection, (&disk, &path), progress)?;
    let db = Db::open(disk, &path, &bolt::Options { map_bytes_max: MAP_BYTES_MIN })?;
    check_start(&db).map_err(|error| BackupError::Refused(format!("a member cannot start with the state: {error}")))?;
    Ok(rebuilt)
}
