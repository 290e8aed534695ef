//! Messages from the hub to the client of a stream.

use std::{net::SocketAddr, sync::Arc, time::Instant};

use super::event::EventBatch;

/// The client of a stream, as shown in reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamClient {
    /// Remote address; `None` if the member itself opened the stream.
    pub(crate) peer: Option<SocketAddr>,
    /// User name; empty if the client is not authenticated.
    pub(crate) user: Box<str>,
}

/// A message from the hub to the client of a stream.
#[derive(Clone, Debug)]
pub(crate) enum Delivery {
    /// The watch was created.
    Created {
        /// Id of the watch.
        watch_id: i64,
        /// Revision for the response header: the store's current revision.
        revision: i64,
    },
    /// A watch was not created.
    Refused {
        /// Revision for the response header.
        revision: i64,
        /// Reason for the client.
        reason: String,
    },
    /// All events of one or more complete revisions.
    Events {
        /// Id of the watch.
        watch_id: i64,
        /// Serial number of the watch.
        serial: u64,
        /// Revision for the response header: at least that of the newest event.
        revision: i64,
        /// The events.
        events: Arc<EventBatch>,
        /// Time at which the oldest change was applied; `None` if the events were read from history.
        applied_at: Option<Instant>,
        /// True if the transport may split the delivery.
        fragment: bool,
    },
    /// Everything up to `revision` has been delivered.
    Progress {
        /// Id of the watch. -1 in the response to a progress request, which applies to all watches of the stream.
        watch_id: i64,
        /// Revision for the response header. Later events have higher revisions.
        revision: i64,
    },
    /// The watch has ended. If the client canceled it, `compact_revision` is 0 and `reason` is empty.
    Canceled {
        /// Id of the watch.
        watch_id: i64,
        /// Serial number of the watch.
        serial: u64,
        /// Revision for the response header.
        revision: i64,
        /// Revision of the compaction if the watch needed compacted history, else 0.
        compact_revision: i64,
        /// Reason for the cancellation. Empty if the client canceled the watch or `compact_revision` is set.
        reason: String,
    },
}
