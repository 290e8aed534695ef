//! The read-only memory map of the file.
//!
//! This is the only module with `unsafe` code. It reserves address space once, larger than the file, and never moves
//! it; the file grows and shrinks within that range. Callers only get bytes within the known length of the file,
//! because reading beyond the end of the file would kill the process.
//!
//! The surrounding modules guarantee that the bytes of a slice do not change while it exists; see [`Map::bytes`].
#![allow(unsafe_code)]

use std::{
    io,
    os::fd::BorrowedFd,
    sync::atomic::{AtomicU64, Ordering},
};

use memmap2::{Advice, MmapOptions, MmapRaw};

use super::{cache_misses::CacheMisses, leaf_length::LeafLength};

/// Maximum number of the system's pages that [`Map::is_resident`] checks.
const CHECKED_PAGES_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Map {
    raw: MmapRaw,
    /// Length of the readable part, from the start of the file. Never exceeds the length of `raw`.
    readable_bytes: AtomicU64,
    pub(super) cache_misses: CacheMisses,
    pub(super) leaf_length: LeafLength,
}

impl Map {
    /// Maps the file with `reserve_bytes` of address space, of which the first `readable_bytes` can be read.
    pub(super) fn new(file: BorrowedFd<'_>, reserve_bytes: u64, readable_bytes: u64) -> io::Result<Map> {
        let too_large = || io::Error::new(io::ErrorKind::InvalidInput, "larger than the address space");
        let len = usize::try_from(reserve_bytes.max(readable_bytes)).map_err(|_| too_large())?;
        let raw = MmapOptions::new().len(len).no_reserve_swap().map_raw_read_only(&file)?;
        let readable_bytes = AtomicU64::new(readable_bytes);
        Ok(Map { raw, readable_bytes, cache_misses: CacheMisses::new(), leaf_length: LeafLength::new() })
    }

    /// Extends the readable part after the file has grown. The first `bytes` bytes must be allocated and durable.
    pub(super) fn set_readable(&self, bytes: u64) {
        let bytes = bytes.min(self.raw.len() as u64);
        self.readable_bytes.store(bytes, Ordering::Release);
    }

    /// Shrinks the readable part to `bytes` bytes. Must be called before the file is truncated to that length. No open
    /// transaction may need the removed bytes, and no new transaction may need them until the file has grown again.
    pub(super) fn truncate(&self, bytes: u64) {
        self.readable_bytes.fetch_min(bytes, Ordering::Release);
    }

    /// Returns false if reading a range would wait for the disk. Checks only the start of a long range.
    pub(super) fn is_resident(&self, offset: u64, len: u64) -> bool {
        let Some((offset, len)) = self.readable_part(offset, len) else { return true };
        // SAFETY: `sysconf` has no preconditions.
        let Ok(page_bytes @ 1..) = usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }) else { return true };
        let start = offset - offset % page_bytes;
        let len = (offset + len - start).min(CHECKED_PAGES_MAX * page_bytes);
        let mut flags = [1_u8; CHECKED_PAGES_MAX];
        // SAFETY: the range lies inside the mapping, and `mincore` does not access it. The call writes one byte for each
        // page of the range, and `flags` has at least as many.
        let result = unsafe { libc::mincore(self.raw.as_mut_ptr().add(start).cast(), len, flags.as_mut_ptr().cast()) };
        result != 0 || flags.iter().all(|flags| flags & 1 == 1)
    }

    /// Starts to read a range into the page cache.
    pub(super) fn will_need(&self, offset: u64, len: u64) {
        if let Some((offset, len)) = self.readable_part(offset, len) {
            // After a failure, a page fault reads the range.
            let _ = self.raw.advise_range(Advice::WillNeed, offset, len);
        }
    }

    /// Returns the offset and the length of the part of a range that the file holds, if there is one.
    fn readable_part(&self, offset: u64, len: u64) -> Option<(usize, usize)> {
        let len = len.min(self.readable_bytes.load(Ordering::Acquire).checked_sub(offset)?);
        usize::try_from(offset).ok().zip(usize::try_from(len).ok().filter(|len| *len > 0))
    }

    /// Returns `len` bytes at `offset`, or `None` if the file does not hold all of them.
    ///
    /// Callers must only request pages below the high-water mark of their transaction. The pages that a transaction can
    /// reach do not change while it is open, because writes go only to pages that no open transaction can reach. The
    /// file is never truncated below the high-water mark of an open transaction.
    pub(super) fn bytes(&self, offset: u64, len: u64) -> Option<&[u8]> {
        let end = offset.checked_add(len)?;
        if end > self.readable_bytes.load(Ordering::Acquire) {
            return None;
        }
        let offset = usize::try_from(offset).ok()?;
        let len = usize::try_from(len).ok()?;
        // SAFETY: `offset + len <= readable_bytes <= raw.len()`, so the range lies inside the mapping, which lives as
        // long as `self` and is never moved.
        //
        // The file holds these bytes: its length was read or allocated before `readable_bytes` was set, and the file is
        // locked against other processes that respect locks. The file is not truncated below the end of the slice while
        // the slice lives. `Pages`, the only caller, never requests a page at or above the high-water mark of its
        // transaction, even if a damaged page refers to it. `Reclaim` truncates the file only above the high-water
        // marks of the last commit and of all open read transactions. It reads these marks while it holds the writer
        // lock and the lock that every new read transaction takes. So a lookup cannot race with a truncation of the
        // pages it reads.
        //
        // The bytes are initialised, as file content always is, and `u8` has no alignment requirement and no invalid
        // values.
        //
        // The bytes do not change while the slice lives: the mapping is read-only, and `pwrite` goes only to pages that
        // were free for every open transaction. `Freelist` releases a page only when no older reader is open. The two
        // meta pages are overwritten in place, so `Pages::raw` refuses them, and they are read with `pread` instead.
        // All this requires that no page is both in the tree and in the freelist. Opening the file ensures that by
        // walking the tree. Only a freelist stored by a clean close is trusted without a walk, apart from the checks
        // that commits make.
        Some(unsafe { std::slice::from_raw_parts(self.raw.as_ptr().add(offset), len) })
    }
}
