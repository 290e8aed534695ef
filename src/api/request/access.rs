//! Rules for requests of browsers: `--cors` for the origins of pages, `--host-whitelist` for host names.
//!
//! A web page of any site can make the browser send requests to a member. The headers of the response only decide
//! whether the page may read the response. The requests of a foreign page are therefore refused here, before they have
//! an effect.

use std::{net::IpAddr, time::Duration};

use axum::response::Response;
use hyper::{
    HeaderMap, Method, Request, StatusCode, Uri, Version,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, ORIGIN, VARY,
        X_CONTENT_TYPE_OPTIONS,
    },
};
use url::Url;

use super::{
    hosts::{self, Entrance, Hosts},
    login,
};
use crate::{
    api::codec::reply,
    base::{
        config::{Allowed, ConsoleConfig, Settings, Transport},
        shell,
    },
    store::limits::LogLimit,
};

/// Path of the JavaScript client, which every page may load.
pub(crate) const CLIENT_MODULE_PATH: &str = "/revgate.mjs";
/// Header in which a browser relates the page to the target. A proxy that replaces `Host` keeps it.
const FETCH_SITE: &str = "sec-fetch-site";
/// Period in which the log names an origin, a host name or a client once.
const LOG_PERIOD: Duration = Duration::from_secs(60);
/// Longest origin or host name in the log, in characters.
const LOGGED_CHARS_MAX: usize = 200;

/// Rules for requests of browsers, from the configuration.
#[derive(Debug)]
pub(crate) struct Access {
    origins: Allowed,
    hosts: Hosts,
    page_log: LogLimit<String>,
    client_log: LogLimit<IpAddr>,
    /// True if the JSON gateway is served.
    pub(crate) gateway: bool,
    /// True if the plain HTTP API is served.
    pub(crate) plain_http: bool,
    /// Settings of the web console, if it is served.
    pub(crate) console: Option<ConsoleConfig>,
    /// True if unknown fields in JSON are refused.
    pub(crate) strict_json: bool,
}

/// The web page that has caused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    /// The request names no origin, or that of the member.
    Own,
    /// The operator has named the origin.
    Listed,
    /// The default or `*` allows the origin. The page gets no use of the credentials that the browser keeps.
    Guest,
    Foreign,
}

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
    pub(crate) fn new(transport: &Transport, config: &Settings) -> Access {
        Access {
            origins: transport.cors.clone(),
            hosts: Hosts::new(transport, config),
            page_log: LogLimit::new(LOG_PERIOD),
            client_log: LogLimit::new(LOG_PERIOD),
            gateway: transport.gateway,
            plain_http: transport.plain_http,
            console: transport.console.clone().filter(|_| transport.gateway && transport.plain_http),
            strict_json: transport.strict_json,
        }
    }

    /// Returns the page of a request. A browser can add its certificate to a connection of any page.
    pub(crate) fn page<B>(&self, request: &Request<B>, has_certificate: bool) -> Page {
        let Some(origin) = request.headers().get(ORIGIN) else { return Page::Own };
        match &self.origins {
            _ if self.lists(request) => Page::Listed,
            _ if is_from_own_page(request) => Page::Own,
            _ if has_certificate => Page::Foreign,
            Allowed::Any => Page::Guest,
            Allowed::Local if is_loopback_origin(origin) => Page::Guest,
            Allowed::Local | Allowed::Only(_) => Page::Foreign,
        }
    }

    /// Returns true if the operator has named the origin of a request.
    fn lists<B>(&self, request: &Request<B>) -> bool {
        let Allowed::Only(origins) = &self.origins else { return false };
        request.headers().get(ORIGIN).is_some_and(|origin| origins.iter().any(|listed| origin == listed))
    }

    /// Returns the origin whose pages may read the response to a request.
    pub(crate) fn reader<B>(&self, page: Page, request: &Request<B>) -> Option<HeaderValue> {
        match page {
            Page::Foreign => None,
            _ if matches!(self.origins, Allowed::Any) => Some(HeaderValue::from_static("*")),
            Page::Own => None,
            Page::Listed | Page::Guest => request.headers().get(ORIGIN).cloned(),
        }
    }

    /// Adds the headers that tell browsers which pages may read a response.
    pub(crate) fn allow(&self, reader: Option<HeaderValue>, headers: &mut HeaderMap) {
        if !matches!(self.origins, Allowed::Any) {
            headers.append(VARY, const { HeaderValue::from_static("origin") });
        }
        let Some(origin) = reader else { return };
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

    /// Refuses a request of a foreign page, and logs it, because a browser shows the page no reason. A preflight needs
    /// no refusal: its response allows nothing.
    pub(crate) fn refuse_foreign_page<B>(&self, request: &Request<B>) -> Option<Response> {
        let path = request.uri().path();
        let origin = request.headers().get(ORIGIN).filter(|_| path != CLIENT_MODULE_PATH && !is_probe(path))?;
        let origin = printable(origin.as_bytes());
        if let Some(omitted) = self.page_log.admit(origin.clone()) {
            tracing::warn!(
                origin,
                omitted,
                "refused a web page of another origin: to allow it, add the origin to --cors"
            );
        }
        let text = format!(
            "pages of the origin {origin:?} may not use this member.\n\n\
             To allow it, add the origin to the list of the flag --cors. A proxy must pass on the header Host.\n"
        );
        (request.method() != Method::OPTIONS).then(|| refusal(StatusCode::FORBIDDEN, text))
    }

    /// Refuses a request without TLS for a host name that is not allowed.
    pub(crate) fn refuse_host<B>(
        &self,
        request: &Request<B>,
        entrance: Entrance,
        has_authentication: impl FnOnce() -> bool,
    ) -> Option<Response> {
        let host = hosts::host_name_of(request);
        if self.hosts.allows(host, entrance, has_authentication) || is_probe(request.uri().path()) {
            return None;
        }
        let host = printable(host.as_bytes());
        if let Some(omitted) = self.page_log.admit(host.clone()) {
            tracing::warn!(host, omitted, "refused an unknown host name: to allow it, add it to --host-whitelist");
        }
        let text = format!(
            "this member does not answer to the host name {host:?}.\n\n\
             Either use https, which any name may be used with, or require a password with REVGATE_ROOT_PASSWORD, or add \
             this to the flags of the member:\n    --host-whitelist {}\n\n\
             This keeps pages of other sites out that point their own name here (DNS rebinding, CVE-2018-5702).\n",
            shell::quote(&host)
        );
        Some(refusal(StatusCode::MISDIRECTED_REQUEST, text))
    }

    /// Logs a client that needs a login while authentication is disabled.
    pub(crate) fn log_refused_client(&self, address: IpAddr, advice: &str) {
        if let Some(omitted) = self.client_log.admit(address) {
            tracing::warn!(%address, omitted, advice, "refused a client without credentials");
        }
    }

    /// Returns true if a cookie may authorize a request to the plain API. Any page can make a browser send the cookie
    /// for a script or an image, but not for server-sent events.
    pub(crate) fn accepts_cookie<B>(&self, request: &Request<B>, is_event_source: bool) -> bool {
        let is_own_stream =
            is_event_source && !request.headers().contains_key(ORIGIN) && !request.headers().contains_key(FETCH_SITE);
        is_read(request) && (is_own_stream || is_from_own_page(request) || self.lists(request))
    }

    /// Returns true if a cookie may authorize a WebSocket, which any page can open. Browsers always name the origin.
    pub(crate) fn accepts_socket_cookie<B>(&self, request: &Request<B>, can_write: bool) -> bool {
        !request.headers().contains_key(ORIGIN) || is_from_own_page(request) || (!can_write && self.lists(request))
    }
}

/// Removes a password that the browser may have stored from the request of a guest. Only a `POST` can write without a
/// preflight, and only if its body is not declared as JSON.
pub(crate) fn remove_stored_password<B>(request: &mut Request<B>) {
    let is_json =
        request.headers().get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
    if request.method() == Method::POST && !is_json && login::has_password(request.headers()) {
        request.headers_mut().remove(AUTHORIZATION);
    }
}

fn refusal(status: StatusCode, text: String) -> Response {
    let mut refusal = reply::text(status, text);
    refusal.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    refusal
}

fn printable(text: &[u8]) -> String {
    text.escape_ascii().take(LOGGED_CHARS_MAX).map(char::from).collect()
}

/// Returns true for the paths of health probes. They show no data, and their senders choose any host name.
fn is_probe(path: &str) -> bool {
    let check = path.strip_prefix("/livez/").or_else(|| path.strip_prefix("/readyz/"));
    matches!(path, "/health" | "/livez" | "/readyz")
        || check.is_some_and(|name| name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'))
}

/// Returns true for the origin of a page that this machine serves, such as that of a development server.
fn is_loopback_origin(origin: &HeaderValue) -> bool {
    let Some(url) = origin.to_str().ok().and_then(|origin| Url::parse(origin).ok()) else { return false };
    matches!(url.scheme(), "http" | "https")
        && url.host_str().is_some_and(|host| matches!(host, "127.0.0.1" | "[::1]") || hosts::is_localhost(host))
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
    text("x-forwarded-host").into_iter().chain([hosts::host_of(request)]).any(|host| host.eq_ignore_ascii_case(page))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::{Page::*, *};
    use crate::base::config::Settings;

    fn access(cors: &str) -> Access {
        let settings = Settings::from_flags([format!("--cors={cors}")]).unwrap();
        Access::new(&settings.transport, &settings)
    }

    fn request(origin: &str) -> Request<()> {
        let request = Request::builder().header(HOST, "member:2379");
        if origin.is_empty() { request } else { request.header(ORIGIN, origin) }.body(()).unwrap()
    }

    #[test]
    fn tells_the_pages_apart() {
        let rules = ["", "*", "http://a.example"].map(access);
        let loopback =
            "http://localhost:5173 https://localhost http://shop.localhost:1 http://127.0.0.1:8 http://[::1]:8";
        let foreign = "null https://a.example http://b.example http://member:80 http://localhost.b.example \
                       http://127.0.0.1.b.example http://localhost@b.example http://notlocalhost ftp://localhost";
        for (origins, expected) in [
            // A proxy in front of the member may end TLS.
            (" http://member:2379 https://Member:2379", [Own; 3]),
            ("http://a.example", [Foreign, Guest, Listed]),
            (loopback, [Guest, Guest, Foreign]),
            (foreign, [Foreign, Guest, Foreign]),
        ] {
            for origin in origins.split(' ') {
                let pages = |has_certificate| rules.each_ref().map(|rule| rule.page(&request(origin), has_certificate));
                assert_eq!(pages(false), expected, "{origin}");
                assert_eq!(pages(true), expected.map(|page| if page == Guest { Foreign } else { page }), "{origin}");
            }
        }
    }

    #[test]
    fn adds_headers_for_allowed_origins() {
        let headers_of = |cors: &str, origin: &str| {
            let (access, request, mut headers) = (access(cors), request(origin), HeaderMap::new());
            access.allow(access.reader(access.page(&request, false), &request), &mut headers);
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
        let (vary, some) = (vec!["vary: origin".to_owned()], "http://a.example,https://b.example:81");
        assert_eq!(headers_of("*", ""), of("*"));
        assert_eq!(headers_of("*", "http://a.example"), of("*"));
        for (cors, origin) in [(some, "https://b.example:81"), ("", "http://localhost:5173")] {
            assert_eq!(headers_of(cors, origin), [of(origin), vary.clone()].concat());
            for origin in ["", "http://c.example", "https://a.example", "*", "null"] {
                assert_eq!(headers_of(cors, origin), vary, "{origin:?}");
            }
        }
    }

    #[test]
    fn no_other_path_passes_as_a_probe() {
        ["/health", "/livez", "/readyz/disk_space"].iter().for_each(|path| assert!(is_probe(path), "{path}"));
        for path in ["/", "/metrics", "/healthy", "/kv/health", "/livez/../kv/a", "/readyz/..%2Fdebug%2Fusage"] {
            assert!(!is_probe(path), "{path}");
        }
    }
}
