//! Sends heartbeats in quick succession through one streaming call.
//!
//! Each linearizable read needs a heartbeat, and a message costs much less than a call. A heartbeat is an append request
//! without entries, so every release accepts it in a stream of such requests.

use std::{fmt, time::Duration};

use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use tokio::{sync::mpsc, time::Instant};

use crate::{
    consensus::PeerError,
    proto::peerpb::{self as pb, append_response::Outcome, control_response::Response},
};

/// Time for which a stream follows a single call. Only such a call reports that its sender was removed.
const STREAM_TIME: Duration = Duration::from_millis(50);

pub(super) type AppendResponses = BoxStream<'static, Result<pb::AppendResponse, PeerError>>;

/// A call with no request in flight. Its next response therefore belongs to the next request.
pub(super) struct HeartbeatStream {
    requests: mpsc::UnboundedSender<pb::AppendRequest>,
    responses: AppendResponses,
    created_at: Instant,
}

impl fmt::Debug for HeartbeatStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeartbeatStream").finish_non_exhaustive()
    }
}

impl HeartbeatStream {
    /// Prepares a call, which starts with its first heartbeat.
    pub(super) fn new(call: impl FnOnce(BoxStream<'static, pb::AppendRequest>) -> AppendResponses) -> HeartbeatStream {
        let (requests, mut queued) = mpsc::unbounded_channel();
        let responses = call(stream::poll_fn(move |context| queued.poll_recv(context)).boxed());
        HeartbeatStream { requests, responses, created_at: Instant::now() }
    }

    pub(super) fn is_recent(&self) -> bool {
        self.created_at.elapsed() < STREAM_TIME
    }

    /// Sends a heartbeat. Takes the stream, so that a late response cannot count for a later heartbeat.
    pub(super) async fn send(
        mut self,
        request: pb::AppendRequest,
    ) -> Result<(pb::ControlResponse, HeartbeatStream), PeerError> {
        // If the call has ended, the stream of responses returns the reason.
        let _ = self.requests.send(request);
        let refused = || PeerError::Unknown("the member refused a heartbeat".into());
        let response = Some(Response::Append(self.responses.next().await.ok_or_else(refused)??));
        Ok((pb::ControlResponse { response }, self))
    }
}

/// Returns true if the member has accepted a heartbeat. After any other response, it ends the stream.
pub(super) fn is_accepted(response: &pb::ControlResponse) -> bool {
    matches!(response.response, Some(Response::Append(pb::AppendResponse { outcome: Some(Outcome::Matched(_)) })))
}
