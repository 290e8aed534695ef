//! The headers that a page of an allowed origin may send and read.
//!
//! The lists are explicit, because the member trusts headers that no such page can send, such as `X-Forwarded-Host`.

use hyper::{
    HeaderMap, Method, Request,
    header::{
        ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_EXPOSE_HEADERS,
        ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_METHOD, HeaderValue, ORIGIN,
    },
};

use super::access::{self, Page};

const REQUEST_HEADERS: HeaderValue = HeaderValue::from_static(
    "accept, content-type, authorization, if-match, if-none-match, prefer, last-event-id, cache-control, \
     content-md5, content-digest, repr-digest, digest, grpc-timeout, grpc-metadata-hasleader, grpc-metadata-token, \
     grpc-metadata-authorization, revgate-hint, idempotency-key, traceparent, tracestate, baggage",
);
const RESPONSE_HEADERS: HeaderValue = HeaderValue::from_static(
    "etag, link, revgate-lease, revgate-revision, retry-after, allow, warning, www-authenticate, accept-encoding, \
     revgate-advice, idempotent-replayed",
);
/// Time for which a browser may keep a preflight of the plain API, in seconds. Its default of 5 s would add requests to
/// most writes. The member still checks the origin of each request.
const PREFLIGHT_SECS: HeaderValue = HeaderValue::from_static("600");

/// The permissions that a response grants beyond those of etcd.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permissions {
    sends_headers: bool,
    is_cached: bool,
    reads_headers: bool,
    sends_credentials: bool,
}

impl Permissions {
    /// Returns the permissions for a request.
    pub(crate) fn of<B>(request: &Request<B>, is_plain: bool, page: Page) -> Permissions {
        let (is_options, headers) = (request.method() == Method::OPTIONS, request.headers());
        Permissions {
            sends_headers: is_options && (is_plain || headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)),
            is_cached: is_options && is_plain,
            // A cache may give a response of the plain API to a page, even if another client has requested it.
            reads_headers: is_plain || headers.contains_key(ORIGIN),
            sends_credentials: is_plain && page == Page::Listed && access::is_read(request),
        }
    }

    /// Adds the permissions to a response that allows the origin.
    pub(crate) fn grant(self, headers: &mut HeaderMap) {
        if self.sends_credentials {
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        }
        if self.sends_headers {
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, REQUEST_HEADERS);
        }
        if self.is_cached {
            headers.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECS);
        }
        if self.reads_headers {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, RESPONSE_HEADERS);
        }
    }
}
