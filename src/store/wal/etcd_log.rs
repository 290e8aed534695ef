//! Reads a log that etcd 3.4 to 3.7 wrote, to recognize it and to compare it with etcd's data file. Changes no file.
//!
//! Segment names and frames are the same as in our log. etcd's records lack the field that ends each of ours.

use std::path::Path;

use crc32c::crc32c_append;
use prost::Message;

use super::{
    codec::{FRAME_HEADER_BYTES, frame_length},
    error::{WalError, io_error},
    segment,
};
use crate::store::disk::{Disk, File, OpenMode};

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;
/// Type of an entry that contains a request. The other types change the members.
const NORMAL_ENTRY: i32 = 0;
/// Action of a request that lists the alarms.
const LIST_ALARMS: i32 = 0;

/// Maximum size of each of the first two records of a segment, in bytes.
const START_RECORD_BYTES_MAX: usize = 64;
/// Maximum size of a record, in bytes. Far larger than etcd's default limit for requests.
const ETCD_RECORD_BYTES_MAX: usize = 256 << 20;

/// etcd's `walpb.Record`, with the last field of our records.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = 1)]
    kind: i64,
    #[prost(uint32, tag = 2)]
    crc: u32,
    #[prost(bytes = "vec", tag = 3)]
    data: Vec<u8>,
    #[prost(uint64, optional, tag = 4)]
    end: Option<u64>,
}

/// etcd's `raftpb.Entry`.
#[derive(Message)]
struct RaftEntry {
    #[prost(int32, tag = 1)]
    kind: i32,
    #[prost(uint64, tag = 3)]
    index: u64,
    #[prost(bytes = "vec", tag = 4)]
    data: Vec<u8>,
}

/// etcd's `walpb.Snapshot`.
#[derive(Message)]
struct SnapshotMark {
    #[prost(uint64, tag = 1)]
    index: u64,
}

/// The requests of etcd's `InternalRaftRequest` that change nothing that a restore keeps. etcd does not always store
/// their index in the data file, even at a clean stop.
#[derive(Message, PartialEq)]
struct RequestWithoutData {
    #[prost(message, optional, tag = 10)]
    alarm: Option<AlarmRequest>,
    #[prost(message, optional, tag = 1012)]
    authenticate: Option<()>,
    #[prost(message, optional, tag = 1013)]
    auth_status: Option<()>,
    #[prost(message, optional, tag = 1102)]
    user_get: Option<()>,
    #[prost(message, optional, tag = 1106)]
    user_list: Option<()>,
    #[prost(message, optional, tag = 1107)]
    role_list: Option<()>,
    #[prost(message, optional, tag = 1202)]
    role_get: Option<()>,
    #[prost(message, optional, tag = 1300)]
    cluster_version: Option<()>,
    #[prost(message, optional, tag = 1301)]
    member_attributes: Option<()>,
}

/// A request of the API v2, with which etcd 3.4 and 3.5 also publish the names of members. A restore keeps none of its data.
#[derive(Message)]
struct V2Request {
    /// The method, or the whole request if an `InternalRaftRequest` contains it.
    #[prost(bytes = "vec", optional, tag = 2)]
    method: Option<Vec<u8>>,
}

#[derive(Message, PartialEq)]
struct AlarmRequest {
    #[prost(int32, tag = 1)]
    action: i32,
}

impl RaftEntry {
    /// Returns true unless the entry is known to leave keys, leases, users and alarms unchanged.
    fn may_write(&self) -> bool {
        let is_v2 = || V2Request::decode(&self.data[..]).is_ok_and(|request| request.method.is_some());
        if self.kind != NORMAL_ENTRY || self.data.is_empty() || is_v2() {
            return false;
        }
        RequestWithoutData::decode(&self.data[..]).map_or(true, |request| {
            request == RequestWithoutData::default() || request.alarm.is_some_and(|alarm| alarm.action != LIST_ALARMS)
        })
    }
}

/// Result of comparing a log with a data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// The data file contains all writes of the log.
    Complete,
    /// The data file lacks this many entries that may contain writes.
    Lacks { entries: u64 },
    /// The log ends before the last entry of the data file, so it is an old copy or belongs to another member.
    LogEndsEarly { last_index: u64 },
}

/// Returns true if etcd wrote any segment in the directory.
pub(crate) fn exists(disk: &dyn Disk, dir: &Path) -> Result<bool, WalError> {
    if !disk.exists(dir).map_err(io_error(dir, "looking for the directory"))? {
        return Ok(false);
    }
    for name in segment::list(disk, dir)? {
        let path = name.path(dir);
        let mut records = match Records::open(disk, &path, START_RECORD_BYTES_MAX) {
            // A running member has purged the segment.
            Err(WalError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut is_next = |kind| match records.next() {
            Err(WalError::Damaged { .. }) => Ok(false),
            record => record.map(|record| record.is_some_and(|record| record.kind == kind)),
        };
        if is_next(CHECKSUM)? && is_next(METADATA)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Compares a log with a data file that contains the entries up to the index `applied`.
///
/// All later entries count, not only those up to the stored commit index: etcd responds to a client before that index
/// is on the disk.
pub(crate) fn compare(disk: &dyn Disk, dir: &Path, applied: u64) -> Result<Comparison, WalError> {
    let segments = segment::list(disk, dir)?;
    let first = segments.iter().rposition(|name| name.last_before() <= applied).unwrap_or(0);
    // Purged entries and those in a snapshot cannot be read, so all of them count as writes.
    let mut unreadable_index = segments.get(first).map_or(0, segment::SegmentName::last_before);
    let (mut last_index, mut writes, mut crc) = (unreadable_index, Vec::new(), None);
    for name in &segments[first..] {
        let path = name.path(dir);
        let mut records = Records { crc, ..Records::open(disk, &path, ETCD_RECORD_BYTES_MAX)? };
        while let Some(record) = records.next()? {
            match record.kind {
                ENTRY => {
                    let entry = RaftEntry::decode(&record.data[..]).map_err(|_| records.damaged("invalid entry"))?;
                    // An entry replaces all earlier entries from its index on.
                    writes.truncate(writes.partition_point(|index| *index < entry.index));
                    writes.extend((entry.index > applied && entry.may_write()).then_some(entry.index));
                    if entry.index > last_index.saturating_add(1) {
                        unreadable_index = unreadable_index.max(entry.index - 1);
                    }
                    last_index = entry.index;
                }
                SNAPSHOT => {
                    let mark =
                        SnapshotMark::decode(&record.data[..]).map_err(|_| records.damaged("invalid snapshot"))?;
                    if mark.index > last_index {
                        (last_index, unreadable_index) = (mark.index, mark.index);
                    }
                }
                _ => {}
            }
        }
        crc = records.crc;
    }
    let later = writes.iter().filter(|index| **index > unreadable_index).count() as u64;
    Ok(match later.saturating_add(unreadable_index.saturating_sub(applied)) {
        0 if last_index < applied => Comparison::LogEndsEarly { last_index },
        0 => Comparison::Complete,
        entries => Comparison::Lacks { entries },
    })
}

/// A reader of the records in one segment.
struct Records<'a> {
    path: &'a Path,
    file: Box<dyn File>,
    file_bytes: u64,
    record_bytes_max: usize,
    offset: u64,
    /// Rolling checksum of the records so far; `None` before the first one.
    crc: Option<u32>,
}

impl<'a> Records<'a> {
    fn open(disk: &dyn Disk, path: &'a Path, record_bytes_max: usize) -> Result<Records<'a>, WalError> {
        let file = disk.open(path, OpenMode::Read).map_err(io_error(path, "opening a segment"))?;
        let file_bytes = file.len().map_err(io_error(path, "asking for the length of a segment"))?;
        Ok(Records { path, file, file_bytes, record_bytes_max, offset: 0, crc: None })
    }

    /// Returns the next record, whose checksum is correct, or `None` at the end of the written part.
    fn next(&mut self) -> Result<Option<Record>, WalError> {
        if self.offset >= self.file_bytes {
            return Ok(None);
        }
        let mut header = [0; FRAME_HEADER_BYTES];
        self.read(&mut header, self.offset)?;
        if header == [0; FRAME_HEADER_BYTES] {
            return Ok(None);
        }
        let (length, padding) = frame_length(header).map_err(|fault| self.damaged(fault.0))?;
        if length > self.record_bytes_max {
            return Err(self.damaged("the record is too long"));
        }
        let mut bytes = vec![0; length];
        self.read(&mut bytes, self.offset + FRAME_HEADER_BYTES as u64)?;
        let record = Record::decode(&bytes[..]).ok().filter(|record| record.end.is_none());
        let record = record.ok_or_else(|| self.damaged("not a record of etcd"))?;
        let expected = match record.kind {
            CHECKSUM => self.crc.unwrap_or(record.crc),
            _ => crc32c_append(self.crc.unwrap_or(0), &record.data),
        };
        if record.crc != expected {
            return Err(self.damaged("the checksum does not match"));
        }
        self.crc = Some(record.crc);
        self.offset += (FRAME_HEADER_BYTES + length + padding) as u64;
        Ok(Some(record))
    }

    fn read(&self, bytes: &mut [u8], offset: u64) -> Result<(), WalError> {
        if offset + bytes.len() as u64 > self.file_bytes {
            return Err(self.damaged("the file ends within a record"));
        }
        self.file.read_exact_at(bytes, offset).map_err(io_error(self.path, "reading a segment"))
    }

    fn damaged(&self, what: &str) -> WalError {
        WalError::Damaged { path: self.path.to_owned(), offset: self.offset, what: what.into() }
    }
}
