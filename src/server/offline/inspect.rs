//! Space usage of a file by page type, bucket, key and prefix.

use std::{path::Path, sync::Arc};

use super::{error::OfflineError, input_file::InputFile};
use crate::{
    bolt::PageUse,
    disk::Disk,
    mvcc::{KeyUsage, SpaceUsage, buckets, stored_position},
    wal::Wal,
};

/// Space usage of a file.
#[derive(Clone, Debug)]
pub(crate) struct Inspected {
    /// Pages and buckets of the file.
    pub(crate) pages: PageUse,
    /// The largest keys, counting all their revisions.
    pub(crate) keys: Vec<KeyUsage>,
    /// The keys with the largest current values.
    pub(crate) newest: Vec<KeyUsage>,
    /// The largest prefixes.
    pub(crate) prefixes: Vec<KeyUsage>,
    /// Size of the largest key or prefix that was dropped to limit memory, in bytes; 0 if the lists are exact.
    pub(crate) dropped_bytes: u64,
    /// Term and index of the last log entry, or the reason why the log is unreadable. `None` unless a data dir is
    /// inspected.
    pub(crate) last_entry: Option<Result<(u64, u64), String>>,
}

/// Reads a whole file and returns its `count_max` largest keys and prefixes. A prefix ends at the `prefix_depth`th `/`
/// of a key, not counting a leading one.
///
/// # Errors
/// The file cannot be read, or it is damaged.
pub(crate) fn inspect_file(
    disk: &Arc<dyn Disk>,
    path: &Path,
    count_max: usize,
    prefix_depth: usize,
) -> Result<Inspected, OfflineError> {
    let input = InputFile::open(disk, path)?;
    let pages = input.tx.page_use()?;
    let mut usage = SpaceUsage::new(count_max, prefix_depth);
    if let Some(bucket) = input.tx.bucket(buckets::KEY)? {
        let mut cursor = bucket.cursor();
        while let Some((name, value)) = cursor.next()? {
            usage.add(name, value)?;
        }
    }
    let (applied, wal_dir) = (stored_position(&input.tx)?, path.join("member/wal"));
    let last_entry = matches!(disk.exists(&wal_dir), Ok(true)).then(|| {
        let in_log = Wal::last_position(&**disk, &wal_dir, applied.index + 1).map_err(|error| error.to_string())?;
        Ok(in_log.unwrap_or_default().max((applied.term, applied.index)))
    });
    Ok(Inspected {
        last_entry,
        pages,
        keys: usage.keys(),
        newest: usage.newest_values(),
        prefixes: usage.prefixes(),
        dropped_bytes: usage.dropped_bytes(),
    })
}
