//! Summary of a file, to tell snapshots apart. Hash, revision and number of keys match `etcdutl snapshot status`.

use std::collections::HashSet;

use super::super::{KeyValueRef, MvccError, Revision, buckets, restore};
use crate::store::bolt;

/// Summary of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileStatus {
    /// CRC-32C of all buckets in order: the name of each bucket, followed by its keys and values.
    pub(crate) hash: u32,
    /// Newest revision in bucket `key`; 0 if the bucket is empty.
    pub(crate) revision: i64,
    /// Number of keys that exist at this revision.
    pub(crate) total_keys: u64,
    /// Size of all pages that were ever used, in bytes.
    pub(crate) total_bytes: u64,
    /// Storage version in bucket `meta`; empty if there is none, as before etcd 3.6.
    pub(crate) version: String,
}

/// Reads the whole file and returns its summary. Needs memory for every existing key.
pub(crate) fn file_status(tx: &bolt::ReadTx) -> Result<FileStatus, MvccError> {
    let (mut hash, mut revision) = (0, 0);
    let mut live: HashSet<Box<[u8]>> = HashSet::new();
    let mut names = tx.root().cursor();
    while let Some((bucket_name, _)) = names.next()? {
        hash = crc32c::crc32c_append(hash, bucket_name);
        let mut cursor = match tx.bucket(bucket_name)? {
            Some(bucket) => bucket.cursor(),
            None => return Err(MvccError::damaged(Revision::default(), "a key is in the list of buckets")),
        };
        while let Some((key, value)) = cursor.next()? {
            hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
            if bucket_name == buckets::KEY {
                let (at, tombstone) = Revision::decode(key).ok_or_else(|| MvccError::misnamed(key))?;
                let kv = KeyValueRef::decode_at(at, value).map_err(|error| error.in_page(cursor.page()))?;
                revision = at.main;
                if tombstone {
                    live.remove(kv.key);
                } else if !live.contains(kv.key) {
                    live.insert(kv.key.into());
                }
            }
        }
    }
    let version = restore::meta(tx, buckets::STORAGE_VERSION_KEY)?.unwrap_or_default();
    Ok(FileStatus {
        hash,
        revision,
        total_keys: live.len() as u64,
        total_bytes: tx.snapshot_bytes(),
        version: String::from_utf8_lossy(version).into_owned(),
    })
}
