//! Parameters of a watch, and the reasons why a watch is not created.

use thiserror::Error;

use crate::{
    base::memory::{ALL_WATCHES_BYTES_MAX, STREAM_WATCHES_BYTES_MAX, costs::WATCH_BYTES},
    store::mvcc::{KeyRange, Selection},
};

/// Parameters of a watch.
#[derive(Clone, Debug)]
pub(crate) struct WatchSpec {
    /// Keys to watch.
    pub(crate) range: KeyRange,
    /// First revision to deliver; 0 to start with the next one.
    pub(crate) start_revision: i64,
    /// True if the client wants progress notifications while there are no events.
    pub(crate) progress_notify: bool,
    /// True if the watch omits puts.
    pub(crate) no_put: bool,
    /// True if the watch omits deletes.
    pub(crate) no_delete: bool,
    /// True if events include the previous key-value pair.
    pub(crate) prev_kv: bool,
    /// True if the transport may split large deliveries.
    pub(crate) fragment: bool,
    /// Id chosen by the client; 0 to let the hub choose the next free one, starting with 0.
    pub(crate) watch_id: i64,
}

impl WatchSpec {
    /// Returns the approximate memory of the watch, in bytes.
    pub(crate) fn memory_bytes(&self, selection: Option<&Selection>) -> usize {
        let keys_bytes = match &self.range {
            KeyRange::Single(key) | KeyRange::From(key) => key.len(),
            KeyRange::Bounded { start, end } => start.len() + end.len(),
        };
        keys_bytes
            + selection
                .map_or(WATCH_BYTES, |selection| selection.watch_count() * WATCH_BYTES + selection.memory_bytes())
    }
}

/// The reason why a watch was not created. Clients receive the text as cancel reason. Where etcd has the same error,
/// the text is etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum CreateError {
    /// The range contains no keys.
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    /// The stream already has a watch with this id.
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// The start revision is negative.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    NegativeRevision,
    /// The watches of the stream would use more than `STREAM_WATCHES_BYTES_MAX`.
    #[error(
        "etcdserver: too many watches on this stream: together they may take {} MiB, 1 KiB and the key for each; \
         cancel watches, or open another stream",
        STREAM_WATCHES_BYTES_MAX >> 20
    )]
    StreamFull,
    /// The watches of all streams would use more than `ALL_WATCHES_BYTES_MAX`, or than the memory allows.
    #[error(
        "etcdserver: too many watches on this member: together they may take {} MiB, or less with little memory (the \
         limit watch_bytes), 1 KiB and the key for each; cancel watches",
        ALL_WATCHES_BYTES_MAX >> 20
    )]
    MemberFull,
}

/// Unique identifier of a watch. The id alone is not enough: a client may reuse it as soon as the watch has ended, even
/// before it has read the cancellation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchKey {
    /// Id chosen by the client or the hub. Unique among the current watches of the stream.
    pub(crate) id: i64,
    /// Serial number. Never reused.
    pub(crate) serial: u64,
}
