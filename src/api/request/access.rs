//! Rules for requests of browsers: `--cors` for the origins of pages, `--host-whitelist` for host names.
//!
//! A web page of any site can make the browser send requests to a member. The headers of the response only decide
//! whether the page may read the response. Requests that can write are therefore refused here, before they have an
//! effect.
//!
//! An attacker can also make a host name of their own site resolve to the address of a member (DNS rebinding). TLS
//! prevents such attacks. Without TLS, a list of allowed host names prevents them.

use std::time::Duration;

use hyper::{
    HeaderMap, Method, Request, StatusCode, Uri, Version,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderValue, ORIGIN, VARY, X_CONTENT_TYPE_OPTIONS,
    },
};

use axum::response::Response;

use crate::{
    api::codec::reply,
    config::{Allowed, ConsoleConfig, Transport},
    limits::LogLimit,
};

/// Header in which a browser relates the page to the target. A proxy that replaces `Host` keeps it.
const FETCH_SITE: &str = "sec-fetch-site";
/// Period in which the log names an origin once.
const LOG_PERIOD: Duration = Duration::from_secs(60);
/// Longest origin in the log, in characters.
const LOGGED_ORIGIN_CHARS_MAX: usize = 200;

/// Rules for requests of browsers, from the configuration.
#[derive(Debug)]
pub(crate) struct Access {
    api_origins: Origins,
    plain_origins: Origins,
    hosts: Allowed,
    log: LogLimit<(String, &'static str)>,
    /// True if the JSON gateway is served.
    pub(crate) gateway: bool,
    /// True if the plain HTTP API is served.
    pub(crate) plain_http: bool,
    /// Settings of the web console, if it is served.
    pub(crate) console: Option<ConsoleConfig>,
    /// True if unknown fields in JSON are refused.
    pub(crate) strict_json: bool,
}

/// Origins of web pages that may use a part of the API.
#[derive(Debug)]
pub(crate) struct Origins(Allowed);

/// Refuses a request without a `Host` header, or with several. If there are several, a proxy may have checked a
/// different header than the member uses.
pub(crate) fn refuse_host_headers<B>(request: &Request<B>) -> Option<Response> {
    let needs_host = request.version() == Version::HTTP_11 && request.uri().host().is_none();
    let mut hosts = request.headers().get_all(HOST).iter();
    let problem = match (hosts.next(), hosts.next()) {
        (None, _) if needs_host => "missing required Host header",
        (Some(_), Some(_)) => "too many Host headers",
        _ => return None,
    };
    Some(reply::text(StatusCode::BAD_REQUEST, format!("400 Bad Request: {problem}")))
}

impl Access {
    pub(crate) fn new(transport: &Transport) -> Access {
        Access {
            api_origins: Origins(transport.cors.clone()),
            plain_origins: Origins(transport.plain_cors.clone()),
            hosts: transport.hosts.clone(),
            log: LogLimit::new(LOG_PERIOD),
            gateway: transport.gateway,
            plain_http: transport.plain_http,
            console: transport.console.clone().filter(|_| transport.gateway && transport.plain_http),
            strict_json: transport.strict_json,
        }
    }

    /// Returns the allowed origins for the plain HTTP API if `is_plain` is true, and for all other paths if it is
    /// false.
    pub(crate) fn origins(&self, is_plain: bool) -> &Origins {
        if is_plain { &self.plain_origins } else { &self.api_origins }
    }

    /// Returns true if a request to the plain API is a read that only the origins of `/v3` allow. Such a page gets no
    /// use of the browser's credentials.
    pub(crate) fn reads_like_gateway<B>(&self, request: &Request<B>) -> bool {
        let headers = request.headers();
        headers.contains_key(ORIGIN)
            && self.gateway
            && is_read(request)
            && self.plain_origins.allowed(headers).is_none()
    }

    /// Logs a request whose origin is not allowed. A browser shows the page no reason.
    pub(crate) fn log_refusal<B>(&self, request: &Request<B>) {
        self.log_origin(request, "refused a web page of another origin: to allow it, add the origin to --cors");
    }

    /// Logs a write of another origin, unless the operator has chosen the origins.
    pub(crate) fn log_open_write<B>(&self, request: &Request<B>) {
        if self.api_origins.0 == Allowed::Any && self.plain_origins.0 != Allowed::Any {
            let message = "a web page of another origin has sent a write: all pages may, until --cors names your own";
            self.log_origin(request, message);
        }
    }

    fn log_origin<B>(&self, request: &Request<B>, message: &'static str) {
        let Some(origin) = request.headers().get(ORIGIN).filter(|_| !is_from_own_page(request)) else { return };
        let origin: String = origin.as_bytes().escape_ascii().take(LOGGED_ORIGIN_CHARS_MAX).map(char::from).collect();
        if let Some(omitted) = self.log.admit((origin.clone(), message)) {
            tracing::warn!(origin, omitted, "{message}");
        }
    }

    /// Returns true if a cookie may authorize a request to the plain API. Any page can make a browser send the cookie
    /// for a script or an image, but not for server-sent events.
    pub(crate) fn accepts_cookie<B>(&self, request: &Request<B>, is_event_source: bool) -> bool {
        let is_own_stream =
            is_event_source && !request.headers().contains_key(ORIGIN) && !request.headers().contains_key(FETCH_SITE);
        is_read(request) && (is_own_stream || is_from_own_page(request) || self.plain_origins.lists(request))
    }

    /// Returns true if a cookie may authorize a WebSocket, which any page can open. Browsers always name the origin.
    pub(crate) fn accepts_socket_cookie<B>(&self, request: &Request<B>, can_write: bool) -> bool {
        !request.headers().contains_key(ORIGIN)
            || is_from_own_page(request)
            || (!can_write && self.api_origins.lists(request))
    }

    /// Refuses a request for a host name that is not allowed. With TLS, all names are allowed, because the client has
    /// verified the certificate for the name.
    pub(crate) fn refuse_host<B>(&self, is_tls: bool, request: &Request<B>) -> Option<Response> {
        let Allowed::Only(hosts) = &self.hosts else { return None };
        let host = host_name_of(request);
        if is_tls || hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(host)) {
            return None;
        }
        let text = format!(
            "this member does not answer to the host name {host:?}.\n\n\
             Either use https, which any name may be used with, or add the name to those it answers to:\n    \
             revgate --host-whitelist {host:?}\n\n\
             This keeps pages of other sites out that point their own name here (DNS rebinding, CVE-2018-5702).\n"
        );
        let mut refusal = reply::text(StatusCode::MISDIRECTED_REQUEST, text);
        refusal.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        Some(refusal)
    }
}

impl Origins {
    /// Refuses a request that can write if it comes from a web page whose origin is not allowed. A page may always send
    /// requests to the host that served it.
    pub(crate) fn refuse<B>(&self, can_write: bool, request: &Request<B>) -> Option<Response> {
        let Allowed::Only(_) = &self.0 else { return None };
        let origin = request.headers().get(ORIGIN).filter(|_| can_write)?;
        if is_from_own_page(request) || self.allowed(request.headers()).is_some() {
            return None;
        }
        let text = format!(
            "pages of the origin {origin:?} may not use this member.\n\n\
             To allow it, add the origin to the list of the flag --cors. A proxy must pass on the header Host.\n"
        );
        let mut refusal = reply::text(StatusCode::FORBIDDEN, text);
        refusal.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        Some(refusal)
    }

    /// Returns true if the operator has named the origin of a request.
    fn lists<B>(&self, request: &Request<B>) -> bool {
        self.0 != Allowed::Any && self.allowed(request.headers()).is_some()
    }

    /// Returns the origin whose pages may read the response to a request.
    pub(crate) fn allowed(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        match &self.0 {
            Allowed::Any => Some(HeaderValue::from_static("*")),
            Allowed::Only(origins) => {
                let origin = headers.get(ORIGIN)?;
                origins.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()).then(|| origin.clone())
            }
        }
    }

    /// Adds the headers that tell browsers which pages may read a response.
    pub(crate) fn allow(&self, origin: Option<HeaderValue>, headers: &mut HeaderMap) {
        if self.0 != Allowed::Any {
            headers.append(VARY, HeaderValue::from_static("origin"));
        }
        let Some(origin) = origin else { return };
        headers.insert(
            ACCESS_CONTROL_ALLOW_METHODS,
            const { HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE") },
        );
        headers.insert(
            ACCESS_CONTROL_ALLOW_HEADERS,
            const { HeaderValue::from_static("accept, content-type, authorization") },
        );
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    }
}

/// Returns true if a request to the plain API reads, or is the preflight of one that does.
pub(crate) fn is_read<B>(request: &Request<B>) -> bool {
    match *request.method() {
        Method::OPTIONS => request
            .headers()
            .get(ACCESS_CONTROL_REQUEST_METHOD)
            .is_some_and(|method| method == "GET" || method == "HEAD"),
        ref method => {
            matches!(*method, Method::GET | Method::HEAD | Method::CONNECT) && !writes_over_socket(request.uri())
        }
    }
}

/// Returns true if a query has a parameter that makes a WebSocket of the plain API write.
pub(crate) fn writes_over_socket(uri: &Uri) -> bool {
    let mut names = uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split('=').next());
    names.any(|name| matches!(name, "hold" | "transaction"))
}

/// Returns true if a request comes from a page of the same origin. No page of another origin can set these headers.
fn is_from_own_page<B>(request: &Request<B>) -> bool {
    let text = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
    if let Some(site) = text(FETCH_SITE) {
        return site == "same-origin";
    }
    let Some((_, page)) = text("origin").and_then(|origin| origin.split_once("://")) else { return false };
    text("x-forwarded-host").into_iter().chain([host_of(request)]).any(|host| host.eq_ignore_ascii_case(page))
}

/// Returns the host that a request names, with its port: from the header of HTTP/1.1, or the target of HTTP/2.
fn host_of<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(HOST).and_then(|value| value.to_str().ok());
    header.or_else(|| request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// Returns the host that a request names, without its port.
fn host_name_of<B>(request: &Request<B>) -> &str {
    let host = host_of(request);
    match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => match host.rsplit_once(':') {
            Some((name, _)) if !name.contains(':') => name,
            _ => host,
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn access(cors: &[&str], hosts: &[&str]) -> Access {
        let allowed = |entries: &[&str]| match entries {
            [] => Allowed::Any,
            entries => Allowed::Only(entries.iter().map(|entry| (*entry).to_owned()).collect()),
        };
        Access::new(&Transport { cors: allowed(cors), hosts: allowed(hosts), ..Default::default() })
    }

    fn request(name: hyper::header::HeaderName, value: &str) -> Request<()> {
        Request::builder().header(name, value).body(()).unwrap()
    }

    #[test]
    fn refuses_host_names_that_are_not_allowed() {
        let access = access(&[], &["good.example", "127.0.0.1", "::1"]);
        for (host, refused) in [
            ("good.example", false),
            ("good.example:99", false),
            ("Good.Example", false),
            ("127.0.0.1:2379", false),
            ("[::1]:2379", false),
            ("[::1]", false),
            ("::1", false),
            ("", true),
            ("evil.example", true),
            ("good.example.evil.example", true),
            ("good.example@evil.example", true),
            ("[::2]:2379", true),
        ] {
            let answer = access.refuse_host(false, &request(HOST, host));
            assert_eq!(answer.map(|answer| answer.status().as_u16()), refused.then_some(421), "{host}");
            assert!(access.refuse_host(true, &request(HOST, host)).is_none(), "{host} with TLS");
        }
        let http2 = |uri: &str| Request::builder().uri(uri).body(()).unwrap();
        assert!(access.refuse_host(false, &http2("http://good.example:1/v3/kv/put")).is_none());
        assert!(access.refuse_host(false, &http2("http://evil.example/v3/kv/put")).is_some());
        assert!(self::access(&[], &[]).refuse_host(false, &request(HOST, "any.example")).is_none());
    }

    #[test]
    fn refuses_writes_of_pages_whose_origin_is_not_allowed() {
        let refused = |access: &Access, can_write: bool, host: &str, origin: &str| {
            let mut request = request(HOST, host);
            if !origin.is_empty() {
                request.headers_mut().insert(ORIGIN, origin.parse().unwrap());
            }
            access.origins(false).refuse(can_write, &request).map(|answer| answer.status().as_u16())
        };
        let some = access(&["http://a.example"], &[]);
        for (host, origin, status) in [
            ("member:2379", "", None),
            ("member:2379", "http://a.example", None),
            ("member:2379", "http://b.example", Some(403)),
            ("member:2379", "https://a.example", Some(403)),
            ("member:2379", "null", Some(403)),
            // The page came from the member, or from a proxy in front of it.
            ("member:2379", "http://member:2379", None),
            ("Member", "https://member", None),
            ("member:2379", "http://member:80", Some(403)),
            ("", "null", Some(403)),
        ] {
            assert_eq!(refused(&some, true, host, origin), status, "{host} {origin}");
            assert_eq!(refused(&some, false, host, origin), None, "{host} {origin} reads");
            assert_eq!(refused(&access(&[], &[]), true, host, origin), None, "{host} {origin} with any origin");
        }
    }

    #[test]
    fn adds_headers_for_allowed_origins() {
        let headers_of = |access: &Access, origin: Option<&str>| {
            let request = origin.map_or(Request::new(()), |origin| request(ORIGIN, origin));
            let mut headers = HeaderMap::new();
            let origins = access.origins(false);
            origins.allow(origins.allowed(request.headers()), &mut headers);
            let mut added: Vec<String> =
                headers.iter().map(|(name, value)| format!("{name}: {}", value.to_str().unwrap())).collect();
            added.sort();
            added
        };
        let of = |origin: &str| {
            vec![
                "access-control-allow-headers: accept, content-type, authorization".to_owned(),
                "access-control-allow-methods: POST, GET, OPTIONS, PUT, DELETE".to_owned(),
                format!("access-control-allow-origin: {origin}"),
            ]
        };
        let vary = vec!["vary: origin".to_owned()];
        let any = access(&[], &[]);
        assert_eq!(headers_of(&any, None), of("*"));
        assert_eq!(headers_of(&any, Some("http://a.example")), of("*"));
        let some = access(&["http://a.example", "https://b.example:81"], &[]);
        assert_eq!(
            headers_of(&some, Some("https://b.example:81")),
            [of("https://b.example:81"), vary.clone()].concat()
        );
        for origin in [None, Some("http://c.example"), Some("https://a.example"), Some("*"), Some("null")] {
            assert_eq!(headers_of(&some, origin), vary, "{origin:?}");
        }
    }
}
