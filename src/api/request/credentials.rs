//! Reads a client's credentials from the headers of a request and from its connection.
//!
//! etcd's gateway passes `Authorization` and every `Grpc-Metadata-<name>` to its RPCs, which read the metadata `token`,
//! or else `authorization`. Browsers cannot set headers on a WebSocket, so they send the token as a subprotocol or in a
//! cookie. The front ends remove a cookie that a page of another site may have caused.

use hyper::header::{AUTHORIZATION, COOKIE, HeaderMap, HeaderName, SEC_WEBSOCKET_PROTOCOL};

use super::FrontEnd;
use crate::api::codec::headers::items;
use crate::service::Caller;

/// Optional scheme before a token. etcd's own clients send only the token.
const BEARER_PREFIX: &str = "Bearer ";
/// Subprotocol that a WebSocket client lists before its token. The server selects this subprotocol in its response.
pub(crate) const TOKEN_PROTOCOL: &str = "Bearer";
/// Cookie that can contain a token.
const TOKEN_COOKIE: &str = "token";
/// Headers that can contain a token, in order of preference.
static TOKEN_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("grpc-metadata-token"),
    AUTHORIZATION,
    HeaderName::from_static("grpc-metadata-authorization"),
];
/// gRPC metadata that can contain a token, in order of preference.
static GRPC_TOKEN_HEADERS: [HeaderName; 2] = [HeaderName::from_static("token"), AUTHORIZATION];

/// Returns the credentials of a request. `certificate_name` is the common name in the client's certificate.
pub(crate) fn of(front_end: FrontEnd, headers: &HeaderMap, certificate_name: Option<&str>) -> Caller {
    match front_end {
        FrontEnd::Grpc => of_grpc(headers, certificate_name),
        FrontEnd::WebSocket => of_socket(headers, certificate_name),
        FrontEnd::Kv if certificate_name.is_none() => {
            caller(token_header(headers).or_else(|| token_cookie(headers)), None)
        }
        FrontEnd::Json | FrontEnd::Kv => of_request(headers, certificate_name),
    }
}

/// Returns the credentials of a request over plain HTTP.
pub(crate) fn of_request(headers: &HeaderMap, certificate_name: Option<&str>) -> Caller {
    caller(token_header(headers), certificate_name)
}

fn token_header(headers: &HeaderMap) -> Option<&str> {
    // An unreadable token counts as invalid, not as missing, because its client meant to authenticate.
    TOKEN_HEADERS.iter().find_map(|name| headers.get(name)).map(|value| value.to_str().unwrap_or_default())
}

/// Returns the credentials of a gRPC request.
fn of_grpc(headers: &HeaderMap, certificate_name: Option<&str>) -> Caller {
    let token = GRPC_TOKEN_HEADERS.iter().find_map(|name| headers.get(name));
    caller(token.map(|value| value.to_str().unwrap_or_default()), certificate_name)
}

/// Returns the credentials of a WebSocket request. The cookie comes last, because the browser adds it unasked.
pub(crate) fn of_socket(headers: &HeaderMap, certificate_name: Option<&str>) -> Caller {
    caller(
        token_protocol(headers).or_else(|| token_header(headers)).or_else(|| token_cookie(headers)),
        certificate_name,
    )
}

fn caller(token: Option<&str>, certificate_name: Option<&str>) -> Caller {
    let token = token.map(|token| without_scheme(token, BEARER_PREFIX).unwrap_or(token).trim().to_owned());
    Caller::new(token, certificate_name.map(str::to_owned))
}

/// Returns the text after `prefix`, which is the name of a scheme and a space. Letter case is ignored.
pub(crate) fn without_scheme<'t>(text: &'t str, prefix: &str) -> Option<&'t str> {
    text.split_at_checked(prefix.len()).filter(|(scheme, _)| scheme.eq_ignore_ascii_case(prefix)).map(|(_, rest)| rest)
}

pub(crate) fn token_cookie(headers: &HeaderMap) -> Option<&str> {
    let mut pairs = items(headers, COOKIE, b";").filter_map(|pair| pair.split_once('='));
    let (_, token) = pairs.find(|(name, _)| name.trim() == TOKEN_COOKIE)?;
    let token = token.trim();
    Some(token.strip_prefix('"').and_then(|quoted| quoted.strip_suffix('"')).unwrap_or(token))
}

/// Returns the subprotocol after `Bearer`, which is the token.
fn token_protocol(headers: &HeaderMap) -> Option<&str> {
    let mut protocols = items(headers, SEC_WEBSOCKET_PROTOCOL, b",");
    protocols.find(|protocol| protocol.eq_ignore_ascii_case(TOKEN_PROTOCOL))?;
    protocols.next()
}

#[cfg(test)]
mod tests {
    use hyper::header::{HeaderName, HeaderValue};

    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let pair = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        let mut headers = HeaderMap::new();
        for (name, value) in pairs.iter().map(pair) {
            headers.append(name, value);
        }
        headers
    }

    #[test]
    fn reads_tokens_of_requests() {
        type Row = (&'static [(&'static str, &'static str)], Option<&'static str>);
        let table: [Row; 13] = [
            (&[("authorization", "bearer abc.5")], Some("abc.5")),
            (&[("authorization", "BEARER  abc.5")], Some("abc.5")),
            (&[], None),
            (&[("authorization", "abc.5")], Some("abc.5")),
            (&[("authorization", "Bearer abc.5")], Some("abc.5")),
            (&[("authorization", "Bearer ")], Some("")),
            (&[("authorization", "")], Some("")),
            (&[("grpc-metadata-token", "abc.5")], Some("abc.5")),
            (&[("grpc-metadata-authorization", "abc.5")], Some("abc.5")),
            (&[("grpc-metadata-authorization", "Bearer abc.5")], Some("abc.5")),
            (&[("authorization", "a"), ("grpc-metadata-token", "b")], Some("b")),
            (&[("authorization", "a"), ("grpc-metadata-authorization", "b")], Some("a")),
            // Cookies and subprotocols count only for WebSockets.
            (&[("cookie", "token=a"), ("sec-websocket-protocol", "Bearer, b")], None),
        ];
        for (pairs, token) in table {
            assert_eq!(of_request(&headers(pairs), None).token.as_deref(), token, "{pairs:?}");
        }
    }

    #[test]
    fn a_cookie_of_another_application_does_not_hide_the_token() {
        let mut headers = HeaderMap::new();
        headers.extend(HeaderValue::from_bytes(b"city=Z\xfcrich; token=abc.5").ok().map(|value| (COOKIE, value)));
        assert_eq!(token_cookie(&headers), Some("abc.5"));
    }

    #[test]
    fn reads_tokens_of_websockets() {
        type Row = (&'static [(&'static str, &'static str)], Option<&'static str>);
        let table: [Row; 14] = [
            (&[("sec-websocket-protocol", "bearer, abc.5")], Some("abc.5")),
            (&[], None),
            (&[("sec-websocket-protocol", "Bearer, abc.5")], Some("abc.5")),
            (&[("sec-websocket-protocol", "Bearer,abc.5")], Some("abc.5")),
            (&[("sec-websocket-protocol", "Bearer"), ("sec-websocket-protocol", "abc.5")], Some("abc.5")),
            (&[("sec-websocket-protocol", "other, Bearer, abc.5")], Some("abc.5")),
            (&[("sec-websocket-protocol", "Bearer")], None),
            (&[("sec-websocket-protocol", "abc.5")], None),
            (&[("cookie", "token=abc.5")], Some("abc.5")),
            (&[("cookie", "a=b; token=\"abc.5\"; c=d")], Some("abc.5")),
            (&[("cookie", "mytoken=abc.5")], None),
            (&[("cookie", "token=a"), ("sec-websocket-protocol", "Bearer, b"), ("authorization", "c")], Some("b")),
            (&[("cookie", "token=a"), ("authorization", "c")], Some("c")),
            (&[("sec-websocket-protocol", "Bearer, b"), ("authorization", "c")], Some("b")),
        ];
        for (pairs, token) in table {
            assert_eq!(of_socket(&headers(pairs), None).token.as_deref(), token, "{pairs:?}");
        }
        assert_eq!(of_socket(&headers(&[("authorization", "c")]), None).token.as_deref(), Some("c"));
    }

    #[test]
    fn reads_the_name_in_the_certificate() {
        for of in [of_request, of_socket] {
            let caller = of(&headers(&[("authorization", "a")]), Some("alice"));
            assert_eq!((caller.token.as_deref(), caller.certificate_name.as_deref()), (Some("a"), Some("alice")));
        }
    }
}
