//! Restores a state, and reads it back for comparisons.

use std::sync::Arc;

use crate::{
    bolt::Db,
    disk::{Disk, RealDisk},
    features::backup::{BackupError, Reader, Rebuilt, Target},
    mvcc,
    mvcc::{KeyRange, Tables},
    proto::mvccpb::KeyValue,
};

#[derive(Debug)]
pub(crate) struct RestoredState {
    pub(crate) rebuilt: Rebuilt,
    pub(crate) pairs: Vec<KeyValue>,
    pub(crate) tables: Tables,
}

pub(crate) fn restore(reader: &Reader, target: Target) -> Result<RestoredState, BackupError> {
    let (dir, disk): (_, Arc<dyn Disk>) = (tempfile::tempdir().unwrap(), Arc::new(RealDisk));
    let path = dir.path().join("db");
    let rebuilt = reader.rebuild(&reader.select(None, target)?, (&disk, &path), &|_, _| {})?;
    let tx = Db::open_read_only(&disk, &path).unwrap();
    let pairs = mvcc::stored_range(&tx, &KeyRange::new("\0".into(), "\0".into()), usize::MAX).unwrap().unwrap();
    Ok(RestoredState { rebuilt, pairs, tables: mvcc::read_tables(&tx).unwrap() })
}
