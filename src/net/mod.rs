//! TLS in both directions, and the parts that all outgoing connections share.

pub(crate) mod dial;
pub(crate) mod grpc_codec;
pub(crate) mod reset;
pub(crate) mod tls;
pub(crate) mod tls_acceptor;
pub(crate) mod webhook;

use std::{error::Error, io, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use http_body_util::BodyExt as _;
use hyper::Response;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::{Status, body::Body};

/// Maximum length of the reason that a server gives, in characters.
const REASON_CHARS_MAX: usize = 600;

/// A connection, with or without TLS.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

/// A function that connects to a URL.
pub(crate) type Dial = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> + Send + Sync>;

/// Removes the details of the status from headers and trailers. No caller reads them, and tonic panics if they are not
/// valid base64.
pub(crate) fn without_status_details(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().remove(Status::GRPC_STATUS_DETAILS);
    response.map(|body| {
        Body::new(body.map_frame(|mut frame| {
            if let Some(trailers) = frame.trailers_mut() {
                trailers.remove(Status::GRPC_STATUS_DETAILS);
            }
            frame
        }))
    })
}

/// Pauses between attempts. Each is twice as long as the one before, up to a limit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub(crate) const fn new(first: Duration, max: Duration) -> Backoff {
        Backoff { next: first, max }
    }

    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = self.next;
        self.next = self.max.min(pause.saturating_mul(2));
        pause
    }
}

/// Returns the text of an error with its causes, in one line.
pub(crate) fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |cause| (*cause).source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text.chars().take(REASON_CHARS_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}
