//! The records in which a backup stores changes. `docs/internals/backup.md` describes the format.

use bytes::Bytes;
use prost::{Message, Oneof};

use super::mvccpb::KeyValue;

/// One record. An object of changes is a sequence of them, each with its length in front.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct BackupRecord {
    /// `None` for a record of a later version.
    #[prost(oneof = "Content", tags = "1, 2, 3")]
    pub(crate) content: Option<Content>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Content {
    /// The name of the object, as its first record.
    #[prost(string, tag = "1")]
    Name(String),
    #[prost(message, tag = "2")]
    Revision(RevisionRecord),
    #[prost(message, tag = "3")]
    Tables(TablesRecord),
}

/// All changes of one revision.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RevisionRecord {
    #[prost(int64, tag = "1")]
    pub(crate) revision: i64,
    /// Milliseconds since the Unix epoch; 0 if the revision has no time.
    #[prost(uint64, tag = "2")]
    pub(crate) millis: u64,
    #[prost(string, tag = "3")]
    pub(crate) user: String,
    /// The pairs as in bucket `key`. That of a deletion has only a key.
    #[prost(message, repeated, tag = "4")]
    pub(crate) pairs: Vec<KeyValue>,
}

/// Changes that have no revision: of leases, users, roles, and the compact revision.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct TablesRecord {
    /// Index of the log entry.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) millis: u64,
    /// If set, the rows replace all earlier ones, and are those of this revision. It may lie ahead.
    #[prost(int64, optional, tag = "3")]
    pub(crate) complete_at: Option<i64>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) rows: Vec<Row>,
    /// The state after the object. Its record has the index 0, so earlier releases skip it.
    #[prost(message, optional, tag = "5")]
    pub(crate) digest: Option<StateDigest>,
}

/// Sums over the part of a state that a backup restores.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct StateDigest {
    /// Sum over the current record of each key.
    #[prost(fixed64, tag = "1")]
    pub(crate) keys: u64,
    /// Sum over the leases, users, roles and quotas.
    #[prost(fixed64, tag = "2")]
    pub(crate) tables: u64,
}

/// A pair of a bucket of the data file.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) bucket: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    /// `None` deletes the pair.
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub(crate) value: Option<Bytes>,
}

impl Content {
    /// Appends the record and its length.
    pub(crate) fn append_to(self, out: &mut Vec<u8>) {
        BackupRecord { content: Some(self) }.encode_length_delimited(out).expect("a vector grows as needed");
    }
}
