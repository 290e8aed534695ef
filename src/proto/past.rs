//! The call with which a member compares its past with that of another one. Its receiver checks no ids.

use prost::Message;

use super::peerpb::Position;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PastRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) member_id: u64,
    /// Index of the last entry that the sender has applied.
    #[prost(uint64, tag = "2")]
    pub(crate) applied_index: u64,
    /// Index of the last entry in the sender's log.
    #[prost(uint64, tag = "3")]
    pub(crate) last_index: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PastResponse {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The number of keys, the revision and the time of the last change, for people.
    #[prost(string, tag = "2")]
    pub(crate) contents: String,
    #[prost(uint64, tag = "3")]
    pub(crate) lineage: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) lineage_index: u64,
    /// The committed entry that is nearest to `applied_index`.
    #[prost(message, optional, tag = "5")]
    pub(crate) near_applied: Option<Position>,
    /// The committed entry that is nearest to `last_index`.
    #[prost(message, optional, tag = "6")]
    pub(crate) near_last: Option<Position>,
    /// Peer URLs of all members.
    #[prost(string, repeated, tag = "7")]
    pub(crate) peer_urls: Vec<String>,
    /// True if the sender's id was removed.
    #[prost(bool, tag = "8")]
    pub(crate) is_removed: bool,
}
