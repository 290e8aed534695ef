//! The responses of a watch on one connection.

use bytes::Bytes;
use thiserror::Error;

use super::{
    connection::Client,
    error::ClientError,
    lines::Lines,
    messages::{decode_line, encode},
    socket::Socket,
};
use crate::{
    cli::output::terminal,
    error::{Code, Reason},
    proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
};

#[derive(Debug, Error)]
pub(in crate::cli) enum WatchError {
    #[error("changes are only available from revision {0} on, because the history was compacted")]
    Compacted(i64),
    #[error(
        "the store has another history up to revision {0}, because it was restored or replaced: read the keys again"
    )]
    OtherHistory(i64),
    #[error("the member canceled the watch: {}", terminal::line(.0))]
    Canceled(String),
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// A stream of messages from one connection.
#[derive(Debug)]
pub(in crate::cli) struct WatchStream(Transport);

#[derive(Debug)]
enum Transport {
    Lines(Lines),
    Socket(Box<Socket>),
}

impl WatchStream {
    /// Opens a stream with several requests.
    pub(in crate::cli) async fn open(client: &Client, requests: &[RequestUnion]) -> Result<WatchStream, ClientError> {
        WatchStream::open_at(client, "/v3/watch", requests).await
    }

    pub(super) async fn open_at(
        client: &Client,
        path: &str,
        requests: &[RequestUnion],
    ) -> Result<WatchStream, ClientError> {
        let lines = requests.iter().map(|request| encode(&WatchRequest { request_union: Some(request.clone()) }));
        let response = client.open(path, Vec::from_iter(lines.map(Vec::from)).join(&b'\n').into()).await?;
        Ok(WatchStream(Transport::Lines(Lines::of(response))))
    }

    pub(super) fn of_socket(socket: Socket) -> WatchStream {
        WatchStream(Transport::Socket(Box::new(socket)))
    }

    /// Waits for the next message. Returns `None` at the end of the stream. Can be canceled without losing data.
    ///
    /// # Errors
    /// The connection was lost, or the member canceled the watch.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<WatchResponse>, WatchError> {
        let line = match &mut self.0 {
            Transport::Lines(lines) => lines.next().await?.map(Bytes::from),
            Transport::Socket(socket) => socket.next().await?,
        };
        let Some(line) = line else { return Ok(None) };
        let response = match decode_line::<WatchResponse>(&line)? {
            (Some(response), _) => response,
            (None, Some(error)) if error.is_interruption() => {
                let status = Code::Unavailable.http_status();
                let message = error.advice.iter().fold(error.message, |text, advice| format!("{text}: {advice}"));
                return Err(ClientError::Refused { status, message }.into());
            }
            (None, Some(error)) => return Err(WatchError::Canceled(error.message)),
            (None, None) => return Err(ClientError::InvalidResponse("a line has no result".into()).into()),
        };
        match (response.canceled, response.compact_revision) {
            (false, 0) => Ok(Some(response)),
            (_, 0) if is_temporary(&response.cancel_reason) => {
                let status = Code::Unavailable.http_status();
                Err(ClientError::Refused { status, message: response.cancel_reason }.into())
            }
            (_, 0) => Err(WatchError::Canceled(response.cancel_reason)),
            (_, compact_revision) => Err(WatchError::Compacted(compact_revision)),
        }
    }
}

/// Returns true if a watch that was refused for this reason may succeed later, or at another member.
fn is_temporary(reason: &str) -> bool {
    reason.contains("too many requests") || reason.contains("code = Unavailable") || Reason::WatchesFull.is_in(reason)
}

/// Returns the request for a watch on a range. A start at revision 0 means now.
pub(in crate::cli) fn watch_request((key, range_end): (Bytes, Bytes), start_revision: i64) -> RequestUnion {
    let create = WatchCreateRequest { key, range_end, start_revision, progress_notify: true, ..Default::default() };
    RequestUnion::CreateRequest(create)
}
