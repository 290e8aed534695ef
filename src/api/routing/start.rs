//! The response to `GET /`: a redirect to the console for browsers, and a short help text for other clients.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::Request,
    response::{IntoResponse as _, Redirect, Response},
    routing::get,
};
use hyper::{
    HeaderMap,
    header::{ACCEPT, HOST, HeaderName, VARY, X_CONTENT_TYPE_OPTIONS},
};

use crate::{
    api::{connection::exchange::Exchange, console, telemetry::meter::Meter},
    base::metrics::Metrics,
};

const HELP: &str = include_str!("help.txt");
/// Host in the examples if the client sends no host, or one with unsafe characters.
const DEFAULT_HOST: &str = "localhost:2379";

pub(super) fn route(metrics: &Metrics) -> Router {
    let meter = Arc::new(Meter::new("/", metrics));
    let start = async move |Extension(exchange): Extension<Exchange>, request: Request| {
        let response = respond(&exchange, &request);
        meter.record(&exchange.arrival, response.status());
        response
    };
    Router::new().route("/", get(start))
}

fn respond(exchange: &Exchange, request: &Request) -> Response {
    let headers = [(VARY, "accept"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    let is_browser = text(request.headers(), &ACCEPT).is_some_and(|accepted| accepted.contains("text/html"));
    if is_browser && exchange.connection.api().access.console.is_some() {
        return (headers, Redirect::temporary(console::CONSOLE_LINK)).into_response();
    }
    let forwarded = |name| text(request.headers(), &HeaderName::from_static(name)).filter(is_plain);
    let scheme =
        if exchange.connection.is_tls() || forwarded("x-forwarded-proto") == Some("https") { "https" } else { "http" };
    let prefix = forwarded("x-forwarded-prefix").filter(|prefix| prefix.starts_with('/')).unwrap_or_default();
    let url = format!("{scheme}://{}{}", host(request), prefix.trim_end_matches('/'));
    (headers, HELP.replace("{url}", &url).replace("{version}", env!("CARGO_PKG_VERSION"))).into_response()
}

/// Returns true if a part of a URL has no shell syntax. The URL appears in example commands.
fn is_plain(part: &&str) -> bool {
    part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]/".contains(&byte))
}

fn host(request: &Request) -> &str {
    // HTTP/2 sends the host as part of the URI.
    let authority = request.uri().authority().map(|authority| authority.as_str());
    authority.or_else(|| text(request.headers(), &HOST)).filter(is_plain).unwrap_or(DEFAULT_HOST)
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
