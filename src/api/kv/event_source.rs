//! Rules for the `EventSource` of browsers, which watches keys as server-sent events.

use axum::response::Response;
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{ACCEPT, HeaderValue},
};

use crate::api::codec::reply;

/// Content type of server-sent events.
pub(super) const CONTENT_TYPE: &str = "text/event-stream";

/// Returns true if a request asks for server-sent events.
pub(crate) fn is_client(method: &Method, headers: &HeaderMap) -> bool {
    let mut accepted = headers.get_all(ACCEPT).iter();
    let is_stream = |part: &[u8]| part.eq_ignore_ascii_case(CONTENT_TYPE.as_bytes());
    method == Method::GET && accepted.any(|types| types.as_bytes().windows(CONTENT_TYPE.len()).any(is_stream))
}

/// Returns a stream that ends at once, in place of a temporary error. A browser reconnects after the end of a stream,
/// but never after an error status.
pub(crate) fn reconnect_later(refusal: &Response) -> Response {
    let mut response = reply::whole(StatusCode::OK, HeaderValue::from_static(CONTENT_TYPE), "retry: 1000\n\n".into());
    if let Some(advice) = refusal.headers().get(reply::ADVICE) {
        response.headers_mut().insert(reply::ADVICE, advice.clone());
    }
    response
}
