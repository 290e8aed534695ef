//! The SHA-256 at the end of a snapshot.

use std::io;

use crate::{base::sha256::Sha256, store::disk::File};

/// Length of the hash, in bytes.
pub(crate) const HASH_BYTES: u64 = 32;
/// Every page size is a multiple of this number of bytes. As in etcd, a file ends with a hash if its length exceeds
/// such a multiple by [`HASH_BYTES`].
pub(crate) const PAGE_MULTIPLE_BYTES: u64 = 512;
/// Size of a read, in bytes.
const HASHED_CHUNK_BYTES: usize = 1 << 20;

/// The hash at the end of a file, and the hash of the bytes before it.
pub(super) struct Hashes {
    pub(super) expected: [u8; HASH_BYTES as usize],
    pub(super) found: [u8; HASH_BYTES as usize],
}

/// Returns true if a file of this length ends with a hash.
pub(super) fn is_present(file_bytes: u64) -> bool {
    file_bytes % PAGE_MULTIPLE_BYTES == HASH_BYTES
}

/// Reads a whole file and returns its hashes. Returns `None` if the file ends without a hash.
pub(super) fn read(file: &dyn File) -> io::Result<Option<Hashes>> {
    let file_bytes = file.len()?;
    if !is_present(file_bytes) {
        return Ok(None);
    }
    let content_bytes = file_bytes - HASH_BYTES;
    let mut hash = Sha256::new();
    let mut chunk = vec![0; HASHED_CHUNK_BYTES];
    let mut at = 0;
    while at < content_bytes {
        let length =
            usize::try_from(content_bytes - at).map_or(HASHED_CHUNK_BYTES, |left| left.min(HASHED_CHUNK_BYTES));
        file.read_exact_at(&mut chunk[..length], at)?;
        hash.update(&chunk[..length]);
        at += length as u64;
    }
    let mut expected = [0; HASH_BYTES as usize];
    file.read_exact_at(&mut expected, content_bytes)?;
    Ok(Some(Hashes { expected, found: hash.finish() }))
}
