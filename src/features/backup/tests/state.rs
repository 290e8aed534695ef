//! Restores a state, and reads it back for comparisons.

use std::{path::Path, sync::Arc};

use crate::{
    base::proto::mvccpb::KeyValue,
    features::backup::{BackupError, Reader, Rebuilt, Target, Timeline},
    store::{
        bolt::Db,
        disk::{Disk, RealDisk},
        mvcc::{self, KeyRange, Tables},
    },
};

#[derive(Debug)]
pub(crate) struct RestoredState {
    pub(crate) rebuilt: Rebuilt,
    pub(crate) pairs: Vec<KeyValue>,
    pub(crate) tables: Tables,
}

pub(crate) fn restore(reader: &Reader, target: Target) -> Result<RestoredState, BackupError> {
    restore_into(tempfile::tempdir().unwrap().path(), reader, None, target)
}

/// Writes the file `db` in a directory.
pub(crate) fn restore_into(
    dir: &Path,
    reader: &Reader,
    timeline: Option<Timeline>,
    target: Target,
) -> Result<RestoredState, BackupError> {
    let (path, disk): (_, Arc<dyn Disk>) = (dir.join("db"), Arc::new(RealDisk));
    let rebuilt = reader.rebuild(&reader.select(timeline, target)?, (&disk, &path), &|_, _| {})?;
    let tx = Db::open_read_only(&disk, &path).unwrap();
    let pairs = mvcc::stored_range(&tx, &[KeyRange::new("\0".into(), "\0".into())], usize::MAX).unwrap().unwrap();
    Ok(RestoredState { rebuilt, pairs, tables: mvcc::read_tables(&tx).unwrap() })
}
