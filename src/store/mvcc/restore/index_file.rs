//! The file of a saved key index: a header, and then blocks with checksums.
//!
//! The header names the member and the commit of the data file. A block has its length, its checksum, and its content,
//! which may be compressed. The checksum also covers the header and the position of the block. All numbers have 8
//! bytes, in little-endian order.

use std::{io, path::Path};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    base::compression::{self, Compressor, Decompressor},
    store::{
        bolt,
        disk::{Disk, File, OpenMode},
        mvcc::restore,
    },
};

/// The last byte is the version. Any change of the format needs a new one.
const MAGIC: u64 = u64::from_le_bytes(*b"rvgtidx1");
const NUMBER_BYTES: usize = size_of::<u64>();
/// Maximum size of the content of a block, in bytes. It holds more than six million revisions of one key.
const BLOCK_BYTES_MAX: usize = 256 << 20;

/// The place of a saved index, and the member that it belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexFile<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) path: &'a Path,
    pub(crate) cluster_id: u64,
    pub(crate) member_id: u64,
}

impl IndexFile<'_> {
    fn header(&self, tx: &bolt::ReadTx) -> io::Result<Vec<u8>> {
        let position = restore::position(tx).map_err(io::Error::other)?;
        let mut header = Vec::new();
        put_numbers(&mut header, [MAGIC, self.cluster_id, self.member_id, position.term, position.index]);
        put_numbers(&mut header, tx.commit_id());
        Ok(header)
    }

    /// Creates the file for the commit that `tx` reads.
    pub(in crate::store::mvcc) fn create(&self, tx: &bolt::ReadTx) -> io::Result<BlockWriter> {
        let (header, file) = (self.header(tx)?, self.disk.open(self.path, OpenMode::CreateOrTruncate)?);
        file.write_all_at(&header, 0)?;
        Ok(BlockWriter { file, offset: header.len() as u64, seed: xxh3_64(&header), compressor: Compressor::default() })
    }

    /// Opens the file. Fails unless it belongs to this member, and to the commit that `tx` reads.
    pub(in crate::store::mvcc) fn open(&self, tx: &bolt::ReadTx) -> io::Result<BlockReader> {
        let (file, expected) = (self.disk.open(self.path, OpenMode::Read)?, self.header(tx)?);
        let mut header = vec![0; expected.len()];
        file.read_exact_at(&mut header, 0)?;
        if header != expected {
            return Err(invalid("it belongs to another commit, member or release"));
        }
        let (offset, seed) = (header.len() as u64, xxh3_64(&header));
        Ok(BlockReader { end: file.len()?, file, offset, seed, decompressor: Decompressor::default() })
    }

    /// Removes the file, if there is one. The removal need not be durable, because the file is bound to its commit.
    pub(in crate::store::mvcc) fn remove(&self) {
        if self.disk.exists(self.path).unwrap_or(true)
            && let Err(error) = self.disk.remove(self.path)
        {
            tracing::warn!(path = %self.path.display(), %error, "failed to remove the saved key index");
        }
    }
}

pub(in crate::store::mvcc) struct BlockWriter {
    file: Box<dyn File>,
    offset: u64,
    seed: u64,
    compressor: Compressor,
}

impl BlockWriter {
    /// Appends a block, whose content must not begin like a compressed one. Does not sync it.
    pub(in crate::store::mvcc) fn write(&mut self, content: &[u8]) -> io::Result<()> {
        if content.len() > BLOCK_BYTES_MAX {
            return Err(invalid("a key has too many revisions"));
        }
        let frame = self.compressor.compress(content);
        let (stored, mut block) = (frame.as_deref().unwrap_or(content), Vec::new());
        put_numbers(&mut block, [stored.len() as u64, xxh3_64_with_seed(stored, self.seed ^ self.offset)]);
        block.extend_from_slice(stored);
        self.file.write_all_at(&block, self.offset)?;
        self.offset += block.len() as u64;
        Ok(())
    }

    pub(in crate::store::mvcc) fn written_bytes(&self) -> u64 {
        self.offset
    }
}

pub(in crate::store::mvcc) struct BlockReader {
    file: Box<dyn File>,
    offset: u64,
    end: u64,
    seed: u64,
    decompressor: Decompressor,
}

impl BlockReader {
    /// Returns the verified content of the next block, or `None` at the end of the file. Fails if the content has more
    /// than `bytes_max` bytes.
    pub(in crate::store::mvcc) fn read(&mut self, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let bytes_max = bytes_max.min(BLOCK_BYTES_MAX as u64);
        if self.offset == self.end {
            return Ok(None);
        }
        let mut head = [0; 2 * NUMBER_BYTES];
        self.file.read_exact_at(&mut head, self.offset)?;
        let ([bytes, checksum], start) = (take_numbers(&mut &head[..])?, self.offset + head.len() as u64);
        if bytes > self.end.saturating_sub(start) {
            return Err(invalid("a block is incomplete"));
        }
        if bytes > bytes_max {
            return Err(invalid("a block is too large for the memory"));
        }
        let mut stored = vec![0; bytes as usize];
        self.file.read_exact_at(&mut stored, start)?;
        if xxh3_64_with_seed(&stored, self.seed ^ self.offset) != checksum {
            return Err(invalid("a block does not match its checksum"));
        }
        self.offset = start + bytes;
        if compression::is_frame(&stored) {
            stored = self.decompressor.decompress(&stored, bytes_max as usize)?;
        }
        Ok(Some(stored))
    }
}

pub(in crate::store::mvcc) fn put_numbers<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
}

pub(in crate::store::mvcc) fn take_numbers<const N: usize>(input: &mut &[u8]) -> io::Result<[u64; N]> {
    let (numbers, _) = take_bytes(input, (N * NUMBER_BYTES) as u64)?.as_chunks();
    Ok(std::array::from_fn(|at| u64::from_le_bytes(numbers[at])))
}

pub(in crate::store::mvcc) fn take_bytes<'i>(input: &mut &'i [u8], bytes: u64) -> io::Result<&'i [u8]> {
    let taken = usize::try_from(bytes).ok().and_then(|bytes| input.split_off(..bytes));
    taken.ok_or_else(|| invalid("a block ends within an item"))
}

pub(in crate::store::mvcc) fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
