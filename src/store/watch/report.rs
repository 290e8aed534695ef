//! Reports on the state of all streams, for operators.

use std::time::Duration;

use super::delivery::StreamClient;

/// The state of one stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamReport {
    /// Number of the stream, unique on this member.
    pub(crate) number: u64,
    /// Client of the stream.
    pub(crate) client: StreamClient,
    /// Time since the stream was opened.
    pub(crate) age: Duration,
    /// Number of watches.
    pub(crate) watches: usize,
    /// Number of watches that read history, or wait for the stream to drain.
    pub(crate) lagging: usize,
    /// Number of revisions between the last one sent to the client and the newest.
    pub(crate) lag_revisions: i64,
    /// Number of deliveries that are queued for the client.
    pub(crate) queued_deliveries: usize,
    /// Size of the queued deliveries, in bytes.
    pub(crate) queued_bytes: usize,
}

/// The state of all streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HubReport {
    /// The distributed revision: synced watchers have received everything up to it.
    pub(crate) revision: i64,
    /// Number of all streams.
    pub(crate) streams_total: usize,
    /// The streams that lag most, in descending order of lag.
    pub(crate) streams: Vec<StreamReport>,
}
