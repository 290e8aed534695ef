//! Serves `HEAD` as a `GET` without the body of the response.
//!
//! axum would remove the body before it is compressed, so the headers of the two methods would differ.

use axum::{body::Body, extract::Request, response::Response};
use http_body::Body as _;
use hyper::{
    Method, StatusCode,
    header::{CONTENT_LENGTH, UPGRADE},
};

/// Marks a `GET` that has arrived as `HEAD`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IsHead;

/// Turns `HEAD` into `GET`. Returns false for other methods.
pub(crate) fn route_as_get(request: &mut Request) -> bool {
    if request.method() != Method::HEAD {
        return false;
    }
    *request.method_mut() = Method::GET;
    request.extensions_mut().insert(IsHead);
    // Only a real `GET` may open a WebSocket.
    request.headers_mut().remove(UPGRADE);
    true
}

/// Removes the body of a response, and announces its length if that is known.
pub(crate) fn omit_body(response: &mut Response) {
    let body = std::mem::replace(response.body_mut(), Body::empty());
    if let Some(bytes) = body.size_hint().exact().filter(|_| response.status() != StatusCode::NOT_MODIFIED) {
        response.headers_mut().insert(CONTENT_LENGTH, bytes.into());
    }
}
