//! Watches. After a lost connection, a watch continues where it stopped.

use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time;

use super::{
    connection::Client,
    error::ClientError,
    lines::Lines,
    messages::{Change, decode_line, encode},
};
use crate::{
    cli::output::terminal,
    error::{ApiError, Code},
    proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion},
};

/// Path of a watch that ends when its member is cut off.
const LIVE_PATH: &str = "/v3/watch?require_leader";
/// Time before each attempt to connect again.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Error)]
pub(in crate::cli) enum WatchError {
    #[error("changes are only available from revision {0} on, because the history was compacted")]
    Compacted(i64),
    #[error("the member canceled the watch: {}", terminal::line(.0))]
    Canceled(String),
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// A stream of messages from one connection.
#[derive(Debug)]
pub(in crate::cli) struct WatchStream {
    lines: Lines,
}

impl WatchStream {
    /// Opens a stream with several requests.
    pub(in crate::cli) async fn open(client: &Client, requests: &[RequestUnion]) -> Result<WatchStream, ClientError> {
        WatchStream::open_at(client, "/v3/watch", requests).await
    }

    async fn open_at(client: &Client, path: &str, requests: &[RequestUnion]) -> Result<WatchStream, ClientError> {
        let lines = requests.iter().map(|request| encode(&WatchRequest { request_union: Some(request.clone()) }));
        let response = client.open(path, Vec::from_iter(lines.map(Vec::from)).join(&b'\n').into()).await?;
        Ok(WatchStream { lines: Lines::of(response) })
    }

    /// Waits for the next message. Returns `None` at the end of the stream. Can be canceled without losing data.
    ///
    /// # Errors
    /// The connection was lost, or the member canceled the watch.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<WatchResponse>, WatchError> {
        let Some(line) = self.lines.next().await? else { return Ok(None) };
        let response = match decode_line::<WatchResponse>(&line)? {
            (Some(response), _) => response,
            (None, Some(error)) if error.is_interruption() => {
                let status = Code::Unavailable.http_status();
                return Err(ClientError::Refused { status, message: error.message }.into());
            }
            (None, Some(error)) => return Err(WatchError::Canceled(error.message)),
            (None, None) => return Err(ClientError::InvalidResponse("a line has no result".into()).into()),
        };
        match (response.canceled, response.compact_revision) {
            (false, 0) => Ok(Some(response)),
            (_, 0) if response.cancel_reason.contains("too many requests") => {
                let status = Code::ResourceExhausted.http_status();
                Err(ClientError::Refused { status, message: response.cancel_reason }.into())
            }
            (_, 0) => Err(WatchError::Canceled(response.cancel_reason)),
            (_, compact_revision) => Err(WatchError::Compacted(compact_revision)),
        }
    }
}

/// Returns the request for a watch on a range. A start at revision 0 means now.
pub(in crate::cli) fn watch_request((key, range_end): (Bytes, Bytes), start_revision: i64) -> RequestUnion {
    let create = WatchCreateRequest { key, range_end, start_revision, progress_notify: true, ..Default::default() };
    RequestUnion::CreateRequest(create)
}

/// Repeats a request for as long as the members are overloaded.
pub(in crate::cli) async fn despite_overload<T>(
    client: &Client,
    mut request: impl AsyncFnMut() -> Result<T, ClientError>,
) -> Result<T, ClientError> {
    let mut is_reported = false;
    loop {
        match request().await {
            Err(error) if error.is_overload() => {
                if !is_reported {
                    tracing::warn!(%error, "member is overloaded, trying again");
                }
                is_reported = true;
                client.leave_member(client.member());
                time::sleep(RECONNECT_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Changes of a range. Reconnects after a lost connection.
#[derive(Debug)]
pub(in crate::cli) struct Changes<'a> {
    client: &'a Client,
    range: (Bytes, Bytes),
    /// Revision at which the watch continues after a reconnect; 0 means the current revision.
    next_revision: i64,
    stream: Option<WatchStream>,
}

impl<'a> Changes<'a> {
    /// Watches a range from a revision on. Revision 0 means now. Waits while the members are overloaded.
    pub(in crate::cli) async fn open(
        client: &'a Client,
        range: (Bytes, Bytes),
        start_revision: i64,
    ) -> Result<Changes<'a>, WatchError> {
        let requests = [watch_request(range.clone(), start_revision)];
        let stream = despite_overload(client, async || WatchStream::open_at(client, LIVE_PATH, &requests).await).await;
        let stream = match stream {
            Err(error) if error.mentions("no leader") => {
                tracing::warn!(%error, "watch cannot begin, trying again");
                None
            }
            stream => Some(stream?),
        };
        Ok(Changes { client, range, next_revision: start_revision, stream })
    }

    /// Waits for the next changes.
    ///
    /// # Errors
    /// The watch cannot continue. A lost connection is not an error.
    pub(in crate::cli) async fn next(&mut self) -> Result<Vec<Change>, WatchError> {
        loop {
            let changes = self.next_message().await?;
            if !changes.is_empty() {
                return Ok(changes);
            }
        }
    }

    /// Like [`next`](Self::next), but also returns for a message without changes.
    pub(in crate::cli) async fn next_message(&mut self) -> Result<Vec<Change>, WatchError> {
        loop {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => self.reconnect().await?,
            };
            match stream.next().await {
                Ok(Some(response)) => {
                    let changes = Vec::from_iter(response.events.into_iter().map(Change::from));
                    // If the watch started without a revision, its first message contains the current revision. After a
                    // reconnect, the watch continues from there.
                    let revision = changes
                        .last()
                        .map_or(response.header.unwrap_or_default().revision, |last| last.entry.mod_revision);
                    let is_behind = response.created && self.next_revision > 0;
                    if is_behind && self.next_revision - 1 > revision {
                        tracing::warn!(
                            revision,
                            since = self.next_revision - 1,
                            "member lags or was restored, waiting for the revision"
                        );
                    }
                    if !is_behind {
                        self.next_revision = self.next_revision.max(revision.saturating_add(1));
                    }
                    return Ok(changes);
                }
                Ok(None) => self.stream = None,
                Err(WatchError::Client(error)) if error.is_transient() => {
                    tracing::warn!(%error, "watch interrupted, connecting again");
                    self.stream = None;
                    // The member is healthy, so a pause would only delay changes.
                    if error.mentions(&ApiError::token_ended().to_string()) {
                        let request = watch_request(self.range.clone(), self.next_revision);
                        self.stream = WatchStream::open_at(self.client, LIVE_PATH, &[request]).await.ok();
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn reconnect(&mut self) -> Result<&mut WatchStream, WatchError> {
        loop {
            time::sleep(RECONNECT_INTERVAL).await;
            let request = watch_request(self.range.clone(), self.next_revision);
            match WatchStream::open_at(self.client, LIVE_PATH, &[request]).await {
                Ok(stream) => return Ok(self.stream.insert(stream)),
                Err(error) if error.is_transient() => self.client.leave_member(self.client.member()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}
