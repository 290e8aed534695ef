//! Segment files: their names, creation and initial records.
//!
//! Every segment starts with the log's metadata, hard state and purged index, so reading can start at any segment. A
//! file gets its name only after these initial records are durable.
//!
//! The space of a segment is reserved first, which detects a full disk early. Then it is filled with zeros: the first
//! write to a block that is only reserved changes file system metadata, which makes the next sync slower. The file
//! of a purged, stamped segment needs neither step.

use std::{
    fmt, io,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use super::{
    bounds::LogBounds,
    codec::{Encoder, Stamp, find_stamps},
    error::{WalError, io_error},
    layout::{Layout, SECTOR_BYTES},
    record::LogRecord,
};
use crate::{
    base::sort,
    store::disk::{Disk, File, OpenMode, durable_rename, with_needed_bytes, write_in_place, write_zeros},
};

/// Size of the first segment of a new log, in bytes. It is small because the first start of a member waits until the
/// segment is filled with zeros.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 8 << 20;
/// Each segment is this many times as large as the previous one, until segments reach their full size.
const SEGMENT_GROWTH: u64 = 2;
/// Number in the temporary name of a stamped segment that is being reused. The allocator uses 0 and 1.
const REUSED_NUMBER: u64 = 2;

/// The name of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentName {
    /// Number of the segment in the log, counted from 0.
    pub(super) sequence: u64,
    /// Index of the next entry when the segment was created.
    pub(super) first_index: u64,
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}.wal", self.sequence, self.first_index)
    }
}

impl SegmentName {
    fn parse(name: &str) -> Option<Self> {
        let (sequence, first_index) = name.strip_suffix(".wal")?.split_once('-')?;
        let name = SegmentName { sequence: hex16(sequence)?, first_index: hex16(first_index)? };
        Some(name)
    }

    pub(super) fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }

    /// Returns the path for the copy of a torn segment.
    pub(super) fn backup_path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{self}.broken"))
    }

    /// Returns the index of the last live entry when the segment was created.
    pub(super) fn last_before(&self) -> u64 {
        self.first_index.saturating_sub(1)
    }
}

fn hex16(text: &str) -> Option<u64> {
    let plain = text.len() == 16 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if plain { u64::from_str_radix(text, 16).ok() } else { None }
}

/// Returns the segments in a directory, sorted by sequence number. Ignores other files.
pub(super) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<SegmentName>, WalError> {
    let paths = disk.list(dir).map_err(io_error(dir, "listing the directory"))?;
    let mut names: Vec<SegmentName> =
        paths.iter().filter_map(|path| SegmentName::parse(path.file_name()?.to_str()?)).collect();
    sort::by_key(&mut names, |name| (name.sequence, name.first_index));
    Ok(names)
}

/// Returns the size of a log's first and smallest segment, if later segments have `full_bytes`.
pub(crate) fn first_bytes(full_bytes: u64) -> u64 {
    FIRST_SEGMENT_BYTES.min(full_bytes)
}

/// Returns the size of the next segment, if the current one has the size `bytes`.
pub(super) fn next_bytes(bytes: u64, full_bytes: u64) -> u64 {
    bytes.saturating_mul(SEGMENT_GROWTH).clamp(first_bytes(full_bytes), full_bytes)
}

/// Returns the temporary path of a segment, which is valid until the segment is activated.
pub(super) fn temporary_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number}.tmp"))
}

/// Removes unfinished segments that an earlier process left.
pub(super) fn remove_temporary(disk: &dyn Disk, dir: &Path) -> Result<(), WalError> {
    for path in disk.list(dir).map_err(io_error(dir, "listing the directory"))? {
        // The directory may contain files of other programs.
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".tmp"));
        if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
            disk.remove(&path).map_err(io_error(&path, "removing an unfinished segment"))?;
        }
    }
    Ok(())
}

/// Creates a file for a later segment. The file reads as zeros. Its size and its reserved blocks are durable on return.
pub(super) fn create_temporary(disk: &dyn Disk, path: &Path, segment_bytes: u64) -> Result<Box<dyn File>, WalError> {
    let file = disk.open(path, OpenMode::CreateOrTruncate).map_err(io_error(path, "creating a segment"))?;
    // The directory of `--wal-dir` lacks the attribute if it has other files, or belongs to another user.
    if let Err(error) = write_in_place(file.descriptor()) {
        tracing::warn!(path = %path.display(), %error, "failed to turn off copy-on-write for a segment");
    }
    reserve(file.as_ref(), path, 0, segment_bytes)?;
    file.sync_all().map_err(io_error(path, "syncing a new segment"))?;
    Ok(file)
}

/// Removes the copy of a torn segment, if there is one.
pub(super) fn remove_backup(disk: &dyn Disk, dir: &Path, name: SegmentName) -> Result<(), WalError> {
    let backup = name.backup_path(dir);
    if disk.exists(&backup).map_err(io_error(&backup, "looking for the copy of a torn segment"))? {
        disk.remove(&backup).map_err(io_error(&backup, "removing the copy of a torn segment"))?;
    }
    Ok(())
}

/// A preallocated file for the next segment. It reads as zeros.
#[derive(Debug)]
pub(super) struct PreparedSegment {
    pub(super) path: PathBuf,
    pub(super) file: Box<dyn File>,
    pub(super) bytes: u64,
    /// End of the durably written zeros. The space after it is only reserved.
    pub(super) zeros_end: u64,
}

impl PreparedSegment {
    /// Reserves space up to a size of `bytes`. The activation of the segment makes that size durable.
    pub(super) fn enlarge(&mut self, bytes: u64) -> Result<(), WalError> {
        if let Err(error) = reserve(self.file.as_ref(), &self.path, self.bytes, bytes) {
            // A failed reservation may keep a part of the space.
            self.file.set_len(self.bytes).map_err(io_error(&self.path, "cutting a prepared segment"))?;
            return Err(error);
        }
        self.bytes = self.bytes.max(bytes);
        Ok(())
    }
}

/// Returns the stamp of a purged segment if its file can hold a segment of `bytes` as it is.
pub(super) fn reusable_stamp(disk: &dyn Disk, dir: &Path, name: SegmentName, bytes: u64) -> Option<Stamp> {
    // The log does not need a purged segment, so an unreadable one is no error.
    let file = disk.open(&name.path(dir), OpenMode::Read).ok()?;
    file.len().ok().filter(|length| *length >= bytes.next_multiple_of(SECTOR_BYTES as u64))?;
    Layout::stamp_of_file(&*file, name.sequence).ok()?
}

/// Turns a purged segment that has a [`reusable_stamp`] into a prepared one, without writing to it.
pub(super) fn reuse_stamped(
    disk: &dyn Disk,
    dir: &Path,
    name: SegmentName,
    bytes: u64,
) -> Result<PreparedSegment, WalError> {
    let path = temporary_path(dir, REUSED_NUMBER);
    let failed = || io_error(&path, "reusing a purged segment");
    disk.rename(&name.path(dir), &path).map_err(failed())?;
    remove_backup(disk, dir, name)?;
    // The old name must be durably gone before the content changes.
    disk.sync_dir(dir).map_err(io_error(dir, "syncing the directory"))?;
    let file = disk.open(&path, OpenMode::ReadWrite).map_err(failed())?;
    // A sector without its stamp would show its old bytes.
    let bytes = bytes.next_multiple_of(SECTOR_BYTES as u64);
    file.set_len(bytes).map_err(failed())?;
    Ok(PreparedSegment { path, file, bytes, zeros_end: bytes })
}

/// Durably replaces the content of a purged segment by zeros. Returns the file and its size, which is `bytes` unless the
/// disk has no space to extend the file.
pub(super) fn reuse_with_zeros(disk: &dyn Disk, path: &Path, bytes: u64) -> Result<(Box<dyn File>, u64), WalError> {
    let failed = || io_error(path, "reusing a purged segment");
    let file = disk.open(path, OpenMode::ReadWrite).map_err(failed())?;
    let length = file.len().map_err(failed())?;
    let bytes = match reserve(file.as_ref(), path, length, bytes) {
        Err(error) if error.is_disk_full() => length,
        reserved => reserved.map(|()| bytes)?,
    };
    file.set_len(bytes).map_err(failed())?;
    write_zeros(file.as_ref(), 0, bytes).and_then(|()| file.sync_all()).map_err(failed())?;
    Ok((file, bytes))
}

/// Extends a file from its end `from` to `to`, with reserved space that reads as zeros. Not durable until synced.
pub(super) fn reserve(file: &dyn File, path: &Path, from: u64, to: u64) -> Result<(), WalError> {
    if to <= from {
        return Ok(());
    }
    match file.allocate(from, to - from) {
        // Some file systems cannot reserve space. A sparse file is also correct, but slower.
        Err(error) if error.kind() == io::ErrorKind::Unsupported => file.set_len(to),
        outcome => outcome.map_err(|error| with_needed_bytes(error, to - from)),
    }
    .map_err(io_error(path, "reserving space for a segment"))
}

/// Removes an unfinished segment that does not fit on the disk, to free the part that was reserved. If this fails, the
/// next attempt to create the file truncates it.
pub(super) fn discard_temporary(disk: &dyn Disk, path: &Path) {
    if let Err(error) = disk.remove(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(path = %path.display(), %error, "failed to remove an unfinished WAL segment");
    }
}

/// Writes the initial records to a prepared file and gives the file its final name. Both are durable on return. Returns
/// the length of the initial records, in bytes.
pub(super) fn activate(
    disk: &dyn Disk,
    dir: &Path,
    temporary: (&Path, &dyn File),
    (name, layout): (SegmentName, Layout),
    encoder: &mut Encoder,
    header: &SegmentHeader,
) -> Result<u64, WalError> {
    let mut bytes = Vec::new();
    encoder.checksum(&mut bytes);
    encoder.metadata(&mut bytes, &header.metadata);
    if let Layout::Stamped(stamps) = layout {
        encoder.stamps(&mut bytes, stamps);
        debug_assert!(bytes.len() <= layout.sector_bytes() && find_stamps(&bytes) == Some(stamps));
    }
    if let Some(state) = &header.hard_state {
        encoder.record(&mut bytes, &LogRecord::HardState(state.clone()));
    }
    if let Some((index, term)) = header.bounds.purged {
        encoder.record(&mut bytes, &LogRecord::Purge { index, term });
    }
    let (path, file) = temporary;
    layout
        .write(file, (&bytes, 0), 0, &mut Vec::new())
        .map_err(io_error(path, "writing the beginning of a segment"))?;
    durable_rename(disk, path, &name.path(dir)).map_err(io_error(path, "activating a segment"))?;
    Ok(bytes.len() as u64)
}

/// The data that every new segment starts with.
#[derive(Clone, Debug, Default)]
pub(super) struct SegmentHeader {
    pub(super) metadata: Bytes,
    pub(super) hard_state: Option<Bytes>,
    pub(super) bounds: LogBounds,
}

impl SegmentHeader {
    /// Applies a record of the log. Fails for an entry that would leave a gap, because such a log cannot be read again.
    pub(super) fn update(&mut self, record: &LogRecord) -> Result<(), String> {
        match record {
            LogRecord::Entry(entry) => self.bounds.append(entry.index)?,
            LogRecord::HardState(state) => self.hard_state = Some(state.clone()),
            LogRecord::Truncate { last_index } => self.bounds.truncate(*last_index),
            LogRecord::Purge { index, term } => self.bounds.purge(*index, *term),
        }
        Ok(())
    }
}

/// Creates the first segment of a log, with a size of `bytes`. After a crash during creation, there is no segment.
pub(super) fn create_log(disk: &dyn Disk, dir: &Path, header: &SegmentHeader, bytes: u64) -> Result<(), WalError> {
    remove_temporary(disk, dir)?;
    let path = temporary_path(dir, 0);
    let file = create_temporary(disk, &path, bytes).and_then(|file| {
        // The zeros become durable with the initial records.
        write_zeros(file.as_ref(), 0, bytes).map_err(io_error(&path, "writing zeros to a segment"))?;
        Ok(file)
    });
    if file.as_ref().is_err_and(WalError::is_disk_full) {
        discard_temporary(disk, &path);
    }
    let first = SegmentName { sequence: 0, first_index: 0 };
    activate(disk, dir, (&path, file?.as_ref()), (first, Layout::Plain), &mut Encoder::new(0), header)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn segments_double_until_they_have_their_full_size() {
        let sizes = |full| {
            let next = move |bytes: &u64| Some(next_bytes(*bytes, full));
            std::iter::successors(Some(first_bytes(full)), next).take(5).collect::<Vec<_>>()
        };
        assert_eq!(sizes(64_000_000), [8 << 20, 16 << 20, 32 << 20, 64_000_000, 64_000_000]);
        assert_eq!(sizes(4096), [4096; 5]);
        assert_eq!(next_bytes(100_000_000, 64_000_000), 64_000_000, "a segment larger than the full size");
        assert_eq!(next_bytes(0, 64_000_000), 8 << 20);
    }

    #[test]
    fn names_have_the_format_of_etcd() {
        let name = SegmentName { sequence: 0x1f, first_index: 0xabc };
        assert_eq!(name.to_string(), "000000000000001f-0000000000000abc.wal");
        assert_eq!(SegmentName::parse(&name.to_string()), Some(name));
        for other in [
            "1f-abc.wal",
            "000000000000001f-0000000000000abc.wal.broken",
            "0.tmp",
            "lock",
            "a-b",
            "+00000000000001f-0000000000000abc.wal",
            "000000000000001F-0000000000000abc.wal",
        ] {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}
