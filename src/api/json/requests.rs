//! Reads a stream of JSON values from a request body. A piece of the body can contain several values, and a value can
//! span several pieces.
//!
//! At most one value and one piece are in memory. The end of the body does not end the call: the server may still send
//! responses.

use axum::body::Body;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use prometheus::IntCounter;

use crate::{
    api::{
        codec::{mapping, split::Splitter},
        pipeline::{
            call::Call,
            stream::{Decoded, Requests},
            stream_reader::{StreamReader, StreamRequest},
        },
    },
    base::error::ApiError,
};

/// Maximum size of one request on a stream, in bytes. Such requests only name a range of keys or a lease.
const STREAM_VALUE_BYTES_MAX: usize = 128 * 1024;

/// The remaining requests in a body.
#[derive(Debug)]
pub(super) struct BodyRequests {
    /// `None` after the end of the body.
    body: Option<Body>,
    splitter: Splitter,
    /// Beginning of the body, until it is converted to UTF-8.
    beginning: Option<Vec<u8>>,
    received: IntCounter,
    reader: StreamReader,
}

impl BodyRequests {
    pub(super) fn of(call: &Call, reader: &StreamReader, body: Body) -> BodyRequests {
        let (splitter, received) =
            (Splitter::new(STREAM_VALUE_BYTES_MAX), call.api().metrics.client_received_bytes.clone());
        BodyRequests { body: Some(body), splitter, beginning: Some(Vec::new()), received, reader: reader.clone() }
    }

    /// Returns true if the client has announced the length of the body. Such a client sends the body without waiting
    /// for a response.
    pub(super) fn is_announced(&self) -> bool {
        self.body.as_ref().is_none_or(|body| body.size_hint().exact().is_some())
    }

    /// Passes a piece to the splitter. A file with a byte order mark is collected first, and converted as a whole.
    fn push(&mut self, piece: &[u8]) -> Result<(), ApiError> {
        let Some(mut text) = self.beginning.take() else {
            self.splitter.push(piece);
            return Ok(());
        };
        text.extend_from_slice(piece);
        let has_more = self.body.as_ref().and_then(|body| body.size_hint().exact()).is_some_and(|bytes| bytes > 0);
        if text.first().is_none_or(|first| !first.is_ascii() && has_more && text.len() <= STREAM_VALUE_BYTES_MAX) {
            self.beginning = Some(text);
        } else {
            self.splitter.push(&mapping::as_utf8(&text)?);
        }
        Ok(())
    }
}

impl<M: StreamRequest> Requests<M> for BodyRequests {
    async fn next(&mut self) -> Result<Option<Decoded<M>>, ApiError> {
        loop {
            if let Some(text) = self.splitter.next_value(self.body.is_none()).transpose() {
                return Ok(Some(text.and_then(|text| M::read(&mut self.reader, text))));
            }
            let Some(body) = self.body.as_mut() else { return Ok(None) };
            match body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.received.inc_by(data.len() as u64);
                        self.push(&data)?;
                    }
                }
                Some(Err(error)) => {
                    self.body = None;
                    return Err(ApiError::Malformed(format!("malformed request: {error}")));
                }
                None => self.body = None,
            }
        }
    }
}
