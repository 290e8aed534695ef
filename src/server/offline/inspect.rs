//! Space usage of a file by page type, bucket, key and prefix.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{error::OfflineError, input_file::InputFile};
use crate::{
    server::{
        layout::{MEMBER_DIR, WAL_DIR},
        wal_link::Link,
    },
    store::{
        bolt::PageUse,
        disk::Disk,
        mvcc::{KeyUsage, SpaceUsage, buckets, stored_position},
        wal::{Wal, etcd_log},
    },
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
    let applied = stored_position(&input.tx)?;
    let last_entry = find_log(&**disk, path).map(|wal_dir| {
        let wal_dir = wal_dir?;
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

/// Returns the directory of the log of a data dir, or the reason why the log cannot be used. Returns `None` if `path`
/// is not a data dir.
fn find_log(disk: &dyn Disk, path: &Path) -> Option<Result<PathBuf, String>> {
    let member_dir = path.join(MEMBER_DIR);
    let inside = member_dir.join(WAL_DIR);
    if matches!(etcd_log::exists(disk, &inside), Ok(true)) {
        return Some(Err(format!("the log in {} belongs to etcd", inside.display())));
    }
    let link =
        Link::to_log(disk, &member_dir).ok().flatten().filter(|_| matches!(Wal::exists(disk, &inside), Ok(false)));
    let Some(Link { id, path: dir }) = link else {
        return matches!(disk.exists(&inside), Ok(true)).then_some(Ok(inside));
    };
    let is_linked = matches!(Link::to_data(disk, &dir), Ok(Some(owner)) if owner.id == id);
    Some(if is_linked { Ok(dir) } else { Err(format!("the log is no longer in {}", dir.display())) })
}
