//! The interface between the watch driver and the formats of watches.

use super::shared_text::SharedText;
use crate::{base::error::ApiError, service::WatchSession, store::watch::Delivery};

/// A format of watches.
pub(crate) trait WatchEncoder: Send + 'static {
    /// True if several messages may share a frame. Some clients of JSON expect one in each chunk.
    const SHARES_FRAMES: bool = false;

    fn encode(&self, session: &WatchSession, delivery: Delivery) -> Result<SharedText, ApiError>;
}

/// Formats under which a batch of events caches its text.
#[derive(Clone, Copy)]
pub(crate) enum Format {
    Protobuf,
    /// Only the field `events` of a response.
    ProtobufEvents,
    Json,
    Lines,
    LinesWithValues,
    ServerSent,
    ServerSentWithValues,
    Frames,
    FramesWithValues,
}
