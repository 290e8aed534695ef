//! Watches. After a lost connection, a watch continues where it stopped.

use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use serde::Deserialize;
use serde_json::{Value, json};
use thiserror::Error;
use tokio::time;

use super::{
    connection::{Client, next_data},
    error::{ClientError, StatusBody},
    messages::{Change, WatchResponse, base64},
};
use crate::{cli::terminal, error::Code};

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
    body: Incoming,
    /// Received data that has not been decoded yet.
    buffer: Vec<u8>,
}

/// A line of the stream.
#[derive(Deserialize)]
struct Line {
    result: Option<WatchResponse>,
    error: Option<StatusBody>,
}

impl WatchStream {
    /// Opens a stream with several requests.
    pub(in crate::cli) async fn open(client: &Client, requests: &[Value]) -> Result<WatchStream, ClientError> {
        let requests: Vec<String> = requests.iter().map(Value::to_string).collect();
        let response = client.open("/v3/watch", requests.join("\n")).await?;
        Ok(WatchStream { body: response.into_body(), buffer: Vec::new() })
    }

    /// Waits for the next message. Returns `None` at the end of the stream. Can be canceled without losing data.
    ///
    /// # Errors
    /// The connection was lost, or the member canceled the watch.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<WatchResponse>, WatchError> {
        let line = loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                if !line.trim_ascii().is_empty() {
                    break line;
                }
            } else {
                let data: Option<Bytes> = next_data(&mut self.body).await?;
                let Some(data) = data else { return Ok(None) };
                self.buffer.extend_from_slice(&data);
            }
        };
        let line: Line =
            serde_json::from_slice(&line).map_err(|error| ClientError::InvalidResponse(error.to_string()))?;
        let response = match (line.result, line.error) {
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
pub(in crate::cli) fn watch_request(key: &[u8], range_end: &[u8], start_revision: i64) -> Value {
    json!({ "create_request": {
        "key": base64(key),
        "range_end": base64(range_end),
        "start_revision": start_revision.to_string(),
        "progress_notify": true,
    }})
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
    key: Vec<u8>,
    range_end: Vec<u8>,
    /// Revision at which the watch continues after a reconnect; 0 means the current revision.
    next_revision: i64,
    stream: Option<WatchStream>,
}

impl<'a> Changes<'a> {
    /// Watches a range from a revision on. Revision 0 means now. Waits while the members are overloaded.
    pub(in crate::cli) async fn open(
        client: &'a Client,
        (key, range_end): (&[u8], &[u8]),
        start_revision: i64,
    ) -> Result<Changes<'a>, WatchError> {
        let requests = [watch_request(key, range_end, start_revision)];
        let stream = despite_overload(client, async || WatchStream::open(client, &requests).await).await?;
        let (key, range_end) = (key.to_owned(), range_end.to_owned());
        Ok(Changes { client, key, range_end, next_revision: start_revision, stream: Some(stream) })
    }

    /// Waits for the next changes.
    ///
    /// # Errors
    /// The watch cannot continue. A lost connection is not an error.
    pub(in crate::cli) async fn next(&mut self) -> Result<Vec<Change>, WatchError> {
        loop {
            let stream = match &mut self.stream {
                Some(stream) => stream,
                None => self.reconnect().await?,
            };
            match stream.next().await {
                Ok(Some(response)) => {
                    // If the watch started without a revision, its first message contains the current revision. After a
                    // reconnect, the watch continues from there.
                    let revision =
                        response.events.last().map_or(response.header.revision, |last| last.entry.mod_revision);
                    let is_behind = response.created && self.next_revision > 0;
                    if !is_behind {
                        self.next_revision = self.next_revision.max(revision.saturating_add(1));
                    }
                    if !response.events.is_empty() {
                        return Ok(response.events);
                    }
                }
                Ok(None) => self.stream = None,
                Err(WatchError::Client(error)) if error.is_transient() => {
                    tracing::warn!(%error, "watch interrupted, connecting again");
                    self.stream = None;
                }
                Err(error) => return Err(error),
            }
        }
    }

    async fn reconnect(&mut self) -> Result<&mut WatchStream, WatchError> {
        loop {
            time::sleep(RECONNECT_INTERVAL).await;
            let request = watch_request(&self.key, &self.range_end, self.next_revision);
            match WatchStream::open(self.client, &[request]).await {
                Ok(stream) => return Ok(self.stream.insert(stream)),
                Err(error) if error.is_transient() => self.client.leave_member(self.client.member()),
                Err(error) => return Err(error.into()),
            }
        }
    }
}
