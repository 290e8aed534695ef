//! The responses of a watch on one connection.

use bytes::Bytes;

use super::{
    connection::Client,
    error::{ClientError, WatchError},
    failure,
    lines::Lines,
    messages::{decode_line, encode},
    plain_watch::PlainWatch,
    socket::Socket,
};
use crate::{
    base::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
    store::watch::SKIPPED_REASON,
};

/// A stream of messages from one connection.
#[derive(Debug)]
pub(in crate::cli) struct WatchConnection(Transport);

#[derive(Debug)]
enum Transport {
    Lines(Lines),
    Socket(Box<Socket>),
    Plain(PlainWatch),
}

impl WatchConnection {
    /// Opens a stream with several requests.
    pub(in crate::cli) async fn open(
        client: &Client,
        requests: &[RequestUnion],
    ) -> Result<WatchConnection, ClientError> {
        WatchConnection::open_at(client, "/v3/watch", requests).await
    }

    pub(super) async fn open_at(
        client: &Client,
        path: &str,
        requests: &[RequestUnion],
    ) -> Result<WatchConnection, ClientError> {
        let lines = requests.iter().map(|request| encode(&WatchRequest { request_union: Some(request.clone()) }));
        let response = client.open(path, Vec::from_iter(lines.map(Vec::from)).join(&b'\n').into()).await?;
        Ok(WatchConnection(Transport::Lines(Lines::of(response))))
    }

    pub(super) fn of_socket(socket: Socket) -> WatchConnection {
        WatchConnection(Transport::Socket(Box::new(socket)))
    }

    pub(super) fn of_plain(watch: PlainWatch) -> WatchConnection {
        WatchConnection(Transport::Plain(watch))
    }

    /// Waits for the next message. Returns `None` at the end of the stream. Can be canceled without losing data.
    ///
    /// # Errors
    /// The connection was lost, or the member canceled the watch.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<WatchResponse>, WatchError> {
        let line = match &mut self.0 {
            Transport::Lines(lines) => lines.next().await?.map(Bytes::from),
            Transport::Socket(socket) => socket.next().await?,
            Transport::Plain(watch) => return watch.next().await,
        };
        let Some(line) = line else { return Ok(None) };
        let response = match decode_line::<WatchResponse>(&line)? {
            (Some(response), _) => response,
            (None, Some(error)) => return Err(failure::of_stream(error.code, error.into_text()).into()),
            (None, None) => return Err(ClientError::InvalidResponse("a line has no result".into()).into()),
        };
        match (response.canceled, response.compact_revision) {
            (false, 0) => Ok(Some(response)),
            (_, 0) => Err(failure::of_cancellation(response.cancel_reason).into()),
            (_, to) => match response.cancel_reason.strip_prefix(SKIPPED_REASON).and_then(|from| from.parse().ok()) {
                Some(from) => Err(WatchError::Skipped { from, to }),
                None => Err(WatchError::Compacted(to)),
            },
        }
    }
}

/// Returns the request for a watch on a range. A start at revision 0 means now.
pub(in crate::cli) fn watch_request((key, range_end): (Bytes, Bytes), start_revision: i64) -> RequestUnion {
    let create = WatchCreateRequest { key, range_end, start_revision, progress_notify: true, ..Default::default() };
    RequestUnion::CreateRequest(create)
}
