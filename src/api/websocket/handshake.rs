//! WebSocket handshakes: an upgrade over HTTP/1.1 (RFC 6455, section 4.2), or an extended CONNECT over HTTP/2 (RFC
//! 8441).

use axum::{body::Body, response::Response};
use hyper::{
    HeaderMap, Method, StatusCode, Version,
    ext::Protocol,
    header::{
        AsHeaderName, CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
    http::request::Parts,
    upgrade::OnUpgrade,
};
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use crate::{
    api::codec::headers::{items, set_text},
    base::error::ApiError,
};

/// Supported version of the WebSocket protocol.
const WEBSOCKET_VERSION: &str = "13";
const WEBSOCKET: &str = "websocket";

/// A valid request for a WebSocket.
#[derive(Debug)]
pub(crate) struct Handshake {
    key: Option<HeaderValue>,
    protocol: Option<String>,
    on_upgrade: OnUpgrade,
}

impl Handshake {
    /// Validates a request. Accepts the subprotocol `protocol` if the client offers it.
    ///
    /// # Errors
    /// [`ApiError::Malformed`] if the request is not a valid handshake. The error names the problem.
    pub(crate) fn of(parts: &mut Parts, protocol: &'static str) -> Result<Handshake, ApiError> {
        let refused = |what: &str| Err(ApiError::Malformed(format!("not a WebSocket request: {what}")));
        let headers = &parts.headers;
        let key = if parts.version <= Version::HTTP_11 {
            if parts.method != Method::GET {
                return refused("its method is not GET");
            }
            if !names(headers, CONNECTION, "upgrade") || !names(headers, UPGRADE, WEBSOCKET) {
                return refused("it needs `Connection: upgrade` and `Upgrade: websocket`");
            }
            match headers.get(SEC_WEBSOCKET_KEY) {
                Some(key) => Some(key.clone()),
                None => return refused("it has no `Sec-WebSocket-Key`"),
            }
        } else {
            let protocol = parts.extensions.get::<Protocol>();
            if parts.method != Method::CONNECT || protocol.is_none_or(|protocol| protocol.as_str() != WEBSOCKET) {
                return refused("over HTTP/2 it must be CONNECT with `:protocol` websocket");
            }
            None
        };
        if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != WEBSOCKET_VERSION) {
            return refused("its `Sec-WebSocket-Version` is not 13");
        }
        // Clients require the spelling that they have offered.
        let protocol = find(headers, SEC_WEBSOCKET_PROTOCOL, protocol).map(str::to_owned);
        match parts.extensions.remove::<OnUpgrade>() {
            Some(on_upgrade) => Ok(Handshake { key, protocol, on_upgrade }),
            None => refused("its connection cannot be upgraded"),
        }
    }

    /// Adds the supported version to the refusal of a handshake (RFC 6455, section 4.4).
    pub(crate) fn refuse(mut refusal: Response) -> Response {
        refusal.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(WEBSOCKET_VERSION));
        refusal
    }

    /// Returns the response, and a future that resolves to the connection once the response is sent.
    pub(crate) fn accept(self) -> (Response, OnUpgrade) {
        let mut reply = Response::new(Body::empty());
        if let Some(key) = self.key {
            *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            reply.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
            reply.headers_mut().insert(UPGRADE, HeaderValue::from_static(WEBSOCKET));
            set_text(reply.headers_mut(), SEC_WEBSOCKET_ACCEPT, &derive_accept_key(key.as_bytes()));
        }
        if let Some(protocol) = self.protocol {
            set_text(reply.headers_mut(), SEC_WEBSOCKET_PROTOCOL, &protocol);
        }
        (reply, self.on_upgrade)
    }
}

/// Returns true if a comma-separated header contains a word, ignoring case.
fn names(headers: &HeaderMap, header: impl AsHeaderName, word: &str) -> bool {
    find(headers, header, word).is_some()
}

/// Returns a word of a comma-separated header as the client has spelled it.
fn find<'h>(headers: &'h HeaderMap, header: impl AsHeaderName, word: &str) -> Option<&'h str> {
    items(headers, header, b",").find(|found| found.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_problem_of_an_invalid_request() {
        let headers = [
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "WebSocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", "AAAA"),
        ];
        let error = |method: Method, omitted: &str| {
            let mut request = hyper::Request::builder().method(method);
            for (name, value) in headers.iter().filter(|(name, _)| *name != omitted) {
                request = request.header(*name, *value);
            }
            let (mut parts, ()) = request.body(()).expect("it is well formed").into_parts();
            Handshake::of(&mut parts, "Bearer").expect_err("nothing can be upgraded here").to_string()
        };
        assert!(error(Method::GET, "").contains("cannot be upgraded"));
        assert!(error(Method::POST, "").contains("GET"));
        assert!(error(Method::GET, "connection").contains("`Connection: upgrade`"));
        assert!(error(Method::GET, "upgrade").contains("`Upgrade: websocket`"));
        assert!(error(Method::GET, "sec-websocket-version").contains("13"));
        assert!(error(Method::GET, "sec-websocket-key").contains("Key"));
        assert!(error(Method::CONNECT, "").contains("GET"));
    }
}
