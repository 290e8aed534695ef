//! Layout of a page and its elements in the file (bbolt's format, version 2, little-endian).
//!
//! A page consists of a 16-byte header {id u64, flags u16, count u16, overflow u32}, an array of 16-byte elements, and
//! the keys and values they point to. A page with `overflow` n spans n + 1 pages of the file. All offsets and lengths
//! are checked against the size of the page, so a damaged page causes an error, never a panic or an out-of-bounds read.

use std::{cmp::Ordering, hint::black_box, path::Path};

use super::{
    error::{BoltError, escaped},
    map::Map,
};

/// The first page that is not a meta page.
pub(super) const FIRST_DATA_PAGE: u64 = 2;

pub(super) const HEADER_BYTES: usize = 16;
/// Size of an element, in bytes. A branch element is {pos u32, ksize u32, child u64}, and a leaf element is
/// {flags u32, pos u32, ksize u32, vsize u32}.
pub(super) const ELEMENT_BYTES: usize = 16;
pub(super) const BRANCH: u16 = 0x01;
pub(super) const LEAF: u16 = 0x02;
pub(super) const META: u16 = 0x04;
pub(super) const FREELIST: u16 = 0x10;
/// Flag of a leaf element whose value is a bucket.
pub(super) const BUCKET_FLAG: u32 = 0x01;
/// Maximum number of elements in a page. The count in the header is a u16, and its highest value has a special meaning
/// in a freelist.
pub(super) const ELEMENTS_MAX: usize = 0xFFFE;
/// Maximum number of levels in a tree. With two children per branch, a tree of this depth has 2^64 leaves, so a deeper
/// tree must contain a cycle.
pub(super) const DEPTH_LEVELS_MAX: usize = 64;

/// A run of adjacent pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Run {
    pub(super) first: u64,
    pub(super) count: u64,
}

impl Run {
    pub(super) fn end(self) -> u64 {
        self.first + self.count
    }
}

/// The pages that a transaction can read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pages<'a> {
    pub(super) map: &'a Map,
    pub(super) path: &'a Path,
    pub(super) page_bytes: u32,
    /// High-water mark of the transaction. Pages from this number on must not be read from the map; see [`Map::bytes`].
    pub(super) high_water: u64,
}

impl<'a> Pages<'a> {
    /// Returns the bytes of a page, including its overflow pages. Checks the page number and the overflow count in the
    /// header.
    pub(super) fn raw(&self, id: u64) -> Result<&'a [u8], BoltError> {
        if id < FIRST_DATA_PAGE || id >= self.high_water {
            return Err(self.damaged(id, "is used by the tree, but is not a data page of this commit"));
        }
        let page_bytes = u64::from(self.page_bytes);
        let missing = || self.damaged(id, "is beyond the end of the file");
        let head = self.map.bytes(id * page_bytes, page_bytes).ok_or_else(missing)?;
        let found = u64_at(head, 0);
        if found != id {
            return Err(self.damaged(id, format!("contains page number {found}")));
        }
        match u64::from(overflow_of(head)) {
            0 => Ok(head),
            overflow if overflow >= self.high_water - id => {
                Err(self.damaged(id, format!("has {overflow} overflow pages, more than there are after it")))
            }
            overflow => self.map.bytes(id * page_bytes, (overflow + 1) * page_bytes).ok_or_else(missing),
        }
    }

    /// Starts to load the header and the first elements of a page into the processor's cache.
    pub(super) fn prefetch(&self, id: u64) {
        if (FIRST_DATA_PAGE..self.high_water).contains(&id)
            && let Some(start) = self.map.bytes(id * u64::from(self.page_bytes), 192)
        {
            black_box(start[0] ^ start[64] ^ start[128]);
        }
    }

    /// Returns a branch or leaf page.
    pub(super) fn page(&self, id: u64) -> Result<Page<'a>, BoltError> {
        Page::decode(self.path, id, self.raw(id)?)
    }

    /// Returns the child page of the branch element at `index`. Checks its first key.
    pub(super) fn child(&self, branch: &Page<'a>, index: usize) -> Result<Page<'a>, BoltError> {
        let page = self.page(branch.child_id(index))?;
        page.check_first_key(branch.branch_key(index)?)?;
        Ok(page)
    }

    #[cold]
    pub(super) fn too_deep(&self, page: u64) -> BoltError {
        self.damaged(page, format!("is more than {DEPTH_LEVELS_MAX} levels below the root: the tree has a cycle"))
    }

    pub(super) fn damaged(&self, page: u64, problem: impl Into<String>) -> BoltError {
        BoltError::damaged(self.path, page, problem)
    }
}

/// A branch page, a leaf page, or the page inside the value of an inline bucket.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page<'a> {
    path: &'a Path,
    /// Page number. For an inline bucket, the number of the page that contains it.
    pub(super) id: u64,
    bytes: &'a [u8],
    count: u16,
    pub(super) is_leaf: bool,
}

/// An element of a leaf page.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeafElement<'a> {
    pub(super) flags: u32,
    /// The key, directly followed by the value.
    pub(super) pair: &'a [u8],
    pub(super) key_bytes: usize,
}

impl<'a> LeafElement<'a> {
    pub(super) fn key(&self) -> &'a [u8] {
        &self.pair[..self.key_bytes]
    }

    pub(super) fn value(&self) -> &'a [u8] {
        &self.pair[self.key_bytes..]
    }

    pub(super) fn is_bucket(&self) -> bool {
        self.flags & BUCKET_FLAG != 0
    }
}

impl<'a> Page<'a> {
    /// Decodes `bytes` as the branch or leaf page with number `id`.
    pub(super) fn decode(path: &'a Path, id: u64, bytes: &'a [u8]) -> Result<Page<'a>, BoltError> {
        if bytes.len() < HEADER_BYTES {
            return Err(BoltError::damaged(path, id, "has an inline bucket that is shorter than a page header"));
        }
        let count = u16_at(bytes, 10);
        if HEADER_BYTES + usize::from(count) * ELEMENT_BYTES > bytes.len() {
            return Err(BoltError::damaged(path, id, format!("has a count of {count} elements, more than fit in it")));
        }
        let is_leaf = match u16_at(bytes, 8) {
            LEAF => true,
            BRANCH if count > 0 => false,
            BRANCH => return Err(BoltError::damaged(path, id, "is a branch without elements")),
            flags => return Err(BoltError::damaged(path, id, format!("has flags {flags:#x}, not a branch or leaf"))),
        };
        Ok(Page { path, id, bytes, count, is_leaf })
    }

    pub(super) fn count(&self) -> usize {
        usize::from(self.count)
    }

    /// Returns the number of bytes from the start of the page to the end of its last element.
    pub(super) fn used_bytes(&self) -> u64 {
        self.end_before(self.count())
    }

    /// Returns the pages of the file that this page occupies. Must not be called for an inline bucket.
    pub(super) fn run(&self) -> Run {
        Run { first: self.id, count: 1 + u64::from(overflow_of(self.bytes)) }
    }

    pub(super) fn leaf(&self, index: usize) -> Result<LeafElement<'a>, BoltError> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        let (flags, pos) = (u32_at(self.bytes, at), u32_at(self.bytes, at + 4));
        let key_bytes = u32_at(self.bytes, at + 8) as usize;
        let pair = self.slice(index, pos, key_bytes as u64 + u64::from(u32_at(self.bytes, at + 12)))?;
        Ok(LeafElement { flags, pair, key_bytes })
    }

    pub(super) fn branch_key(&self, index: usize) -> Result<&'a [u8], BoltError> {
        let at = HEADER_BYTES + index * ELEMENT_BYTES;
        self.slice(index, u32_at(self.bytes, at), u64::from(u32_at(self.bytes, at + 4)))
    }

    pub(super) fn child_id(&self, index: usize) -> u64 {
        u64_at(self.bytes, HEADER_BYTES + index * ELEMENT_BYTES + 8)
    }

    /// Returns an error if the first key of the page differs from `expected`, the key of the page in its parent branch.
    /// All writers of the format keep the two keys equal. If they differ, a search can miss keys of this page.
    pub(super) fn check_first_key(&self, expected: &[u8]) -> Result<(), BoltError> {
        // Writers never leave an empty leaf below a branch, but such a leaf is harmless.
        let first = if self.count == 0 { expected } else { self.key(0)? };
        if first == expected {
            return Ok(());
        }
        Err(self.damaged(format!("starts with key {}, its parent says {}", escaped(first), escaped(expected))))
    }

    /// Returns the index of the first element with a key at or after `key`, and true if the two keys are equal.
    pub(super) fn search(&self, key: &[u8]) -> Result<(usize, bool), BoltError> {
        let (mut low, mut high) = (0, self.count());
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle)?.cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok((middle, true)),
                Ordering::Greater => high = middle,
            }
        }
        Ok((low, false))
    }

    /// Returns the leaf element with this key, if it exists.
    pub(super) fn find(&self, key: &[u8]) -> Result<Option<LeafElement<'a>>, BoltError> {
        let (index, is_found) = self.search(key)?;
        if is_found { self.leaf(index).map(Some) } else { Ok(None) }
    }

    /// Returns the key of an element in a branch or leaf page.
    pub(super) fn key(&self, index: usize) -> Result<&'a [u8], BoltError> {
        if self.is_leaf { Ok(self.leaf(index)?.key()) } else { self.branch_key(index) }
    }

    /// Returns the `N` bytes at the start of an element's key. Checks only that they are inside the page.
    pub(super) fn key_prefix<const N: usize>(&self, index: usize) -> Option<&'a [u8; N]> {
        let element = self.bytes.get(HEADER_BYTES + index * ELEMENT_BYTES..)?;
        let pos = u32_at(element.first_chunk::<ELEMENT_BYTES>()?, if self.is_leaf { 4 } else { 0 });
        element.get(pos as usize..)?.first_chunk()
    }

    /// Returns the index of the branch's child whose range contains `key`.
    pub(super) fn child_for(&self, key: &[u8]) -> Result<usize, BoltError> {
        let (index, is_found) = self.search(key)?;
        Ok(if is_found { index } else { index.saturating_sub(1) })
    }

    fn slice(&self, index: usize, pos: u32, len: u64) -> Result<&'a [u8], BoltError> {
        // `pos` is relative to the element. Every writer of the format stores keys and values in order and without
        // gaps, so a damaged offset or length is detected by comparing it with the previous element.
        let start = (HEADER_BYTES + index * ELEMENT_BYTES) as u64 + u64::from(pos);
        let end = start + len;
        if end > self.bytes.len() as u64 {
            return Err(self.damaged(format!("element {index} points to bytes {start}..{end}, outside of the page")));
        }
        let expected = self.end_before(index);
        if start != expected {
            return Err(self.damaged(format!("element {index} starts at byte {start}, expected {expected}")));
        }
        Ok(&self.bytes[start as usize..end as usize])
    }

    /// Returns the offset at which the key of an element must begin: the end of the previous element's value, or the
    /// end of the element array for the first element.
    fn end_before(&self, index: usize) -> u64 {
        let Some(before) = index.checked_sub(1) else {
            return (HEADER_BYTES + self.count() * ELEMENT_BYTES) as u64;
        };
        let at = HEADER_BYTES + before * ELEMENT_BYTES;
        let number = |offset| u64::from(u32_at(self.bytes, at + offset));
        let (pos, len) = if self.is_leaf { (number(4), number(8) + number(12)) } else { (number(0), number(4)) };
        at as u64 + pos + len
    }

    pub(super) fn damaged(&self, problem: impl Into<String>) -> BoltError {
        BoltError::damaged(self.path, self.id, problem)
    }
}

pub(super) fn overflow_of(page: &[u8]) -> u32 {
    u32_at(page, 12)
}

pub(super) fn put_header(page: &mut [u8], id: u64, flags: u16, count: u16, overflow: u32) {
    put_u64(page, 0, id);
    page[8..10].copy_from_slice(&flags.to_le_bytes());
    page[10..12].copy_from_slice(&count.to_le_bytes());
    put_u32(page, 12, overflow);
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("two bytes"))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

pub(super) fn put_u32(bytes: &mut [u8], at: usize, value: u32) {
    bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

pub(super) fn put_u64(bytes: &mut [u8], at: usize, value: u64) {
    bytes[at..at + 8].copy_from_slice(&value.to_le_bytes());
}
