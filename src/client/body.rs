//! A body that fails unless it arrives completely, for requests and for responses.
//!
//! hyper reports the reset of an HTTP/2 stream with the code `NO_ERROR` as the regular end of its body.

use std::{
    error::Error,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use hyper::{Request, Version, body::Incoming};

type BoxError = Box<dyn Error + Send + Sync>;

/// A body whose early end is an error.
#[derive(Debug)]
pub(crate) struct CompleteBody<B> {
    body: B,
    /// Announced bytes that have not arrived yet.
    missing_bytes: u64,
    /// True if the body must end with the flag `END_STREAM` of HTTP/2.
    needs_end_stream: bool,
}

impl CompleteBody<Incoming> {
    /// Requires the announced length of a request's body, and the regular end of its stream.
    pub(crate) fn of_request(request: Request<Incoming>) -> Request<Self> {
        let needs_end_stream = request.version() == Version::HTTP_2;
        request.map(|body| CompleteBody { missing_bytes: body.size_hint().lower(), needs_end_stream, body })
    }
}

impl<B> CompleteBody<B> {
    /// Requires a length, for a body whose stream another library hides.
    pub(crate) fn with_length(body: B, bytes: u64) -> Self {
        CompleteBody { body, missing_bytes: bytes, needs_end_stream: false }
    }
}

impl<B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin> Body for CompleteBody<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)).transpose().map_err(Into::into)?;
        let Some(frame) = frame else {
            let is_cut = self.missing_bytes > 0 || (self.needs_end_stream && !self.body.is_end_stream());
            let error = || io::Error::new(io::ErrorKind::UnexpectedEof, "the body is incomplete").into();
            return Poll::Ready(is_cut.then(|| Err(error())));
        };
        let bytes = frame.data_ref().map_or(0, Bytes::len);
        self.missing_bytes = self.missing_bytes.saturating_sub(bytes as u64);
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.missing_bytes == 0 && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt as _, Full};

    use super::*;

    #[tokio::test]
    async fn fails_only_if_announced_bytes_are_missing() {
        for (announced, is_complete) in [(0, true), (4, true), (5, false)] {
            let body = CompleteBody::with_length(Full::new(Bytes::from("abcd")), announced);
            assert_eq!(body.collect().await.is_ok(), is_complete, "{announced}");
        }
    }
}
