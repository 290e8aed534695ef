//! The time of a log entry with its source. It extends `BatchTime`, which is released and can get no further fields.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EntryTime {
    /// Milliseconds since the Unix epoch.
    #[prost(fixed64, tag = "3")]
    pub(crate) millis: u64,
    /// Bytes and not a message, so that the leader's source replaces that of a follower instead of merging with it.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) source: Vec<u8>,
}
