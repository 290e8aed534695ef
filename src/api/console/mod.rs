//! Serves the web console, a client of `/kv`, `/v3` and `/debug`.
//!
//! `build.rs` embeds all files of `web/` unchanged. They are served below `/console/assets/`. Every other path below
//! `/console/` returns `index.html`, which selects the view from the URL. The files contain no stored data, so
//! requests for them need no credentials.

use std::{collections::HashMap, sync::Arc};

use aws_lc_rs::digest::{SHA256, digest};
use axum::{
    Extension, Router,
    extract::Request,
    response::{IntoResponse as _, Redirect, Response},
    routing::get,
};
use bytes::Bytes;
use hyper::{
    HeaderMap, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
        X_CONTENT_TYPE_OPTIONS,
    },
};

use super::{
    connection::{exchange::Exchange, state::Api},
    telemetry::meter::Meter,
};
use crate::{api::codec::reply, base::config::ConsoleConfig};

/// Path of the console's start page.
const CONSOLE_PATH: &str = "/console/";
/// Link from the root to the console. Links are relative, because a proxy may serve the member below a path.
pub(crate) const CONSOLE_LINK: &str = "console/";
const ASSETS_PREFIX: &str = "/console/assets/";
/// Embedded files as `(path, content)` pairs. Paths are relative to `web/`.
const FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/console.rs"));
/// Maximum number of folders in the path of a page. It limits the size of the links.
const DEPTH_MAX: usize = 1_000;
const PAGE: &str = "index.html";
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types lit-html";

/// Returns true if a path belongs to the console. Such a path can contain a key, so it must not be rewritten.
pub(crate) fn owns(path: &str) -> bool {
    path.starts_with(CONSOLE_PATH)
}

/// Returns the routes of the console, or no routes if it is turned off.
pub(crate) fn routes(api: &Api) -> Router {
    let Some(config) = &api.access.console else { return Router::new() };
    let assets: HashMap<_, _> = FILES.iter().map(|&(name, text)| (name, Asset::new(name, text, config))).collect();
    let (assets, meter) = (Arc::new(assets), Arc::new(Meter::new(CONSOLE_PATH, &api.metrics)));
    let files = get(async move |Extension(exchange): Extension<Exchange>, request: Request| {
        let name = request.uri().path().strip_prefix(ASSETS_PREFIX).unwrap_or(PAGE);
        let response = match assets.get(name) {
            Some(page) if name == PAGE => page.at(request.uri().path()).respond(request.headers()),
            asset => asset.map_or_else(reply::not_found, |asset| asset.respond(request.headers())),
        };
        meter.record(&exchange.arrival, response.status());
        response
    });
    Router::new()
        .route("/console", get(Redirect::temporary(CONSOLE_LINK)))
        .route(CONSOLE_PATH, files.clone())
        .route("/console/{*path}", files)
}

/// A file of the console.
struct Asset {
    content_type: &'static str,
    content: Bytes,
    /// Hash of the content, in quotes.
    tag: String,
}

impl Asset {
    fn new(name: &str, text: &'static str, config: &ConsoleConfig) -> Asset {
        let content: Bytes = if name == PAGE { fill_page(text, config).into() } else { text.into() };
        let content_type = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/plain; charset=utf-8",
        };
        let hash = digest(&SHA256, &content).as_ref()[..8].iter().fold(0, |hash, byte| (hash << 8) | u64::from(*byte));
        Asset { content_type, tag: format!("\"{hash:016x}\""), content }
    }

    /// Returns the page with links that are relative to `path`.
    fn at(&self, path: &str) -> Asset {
        let link = format!("=\"{}assets/", "../".repeat(path.matches('/').count().saturating_sub(2).min(DEPTH_MAX)));
        let content = String::from_utf8_lossy(&self.content).replace("=\"assets/", &link).into();
        Asset { content_type: self.content_type, content, tag: self.tag.clone() }
    }

    fn respond(&self, request: &HeaderMap) -> Response {
        // The ETag is weak, because the compressed and uncompressed responses share it.
        let weak_tag = format!("W/{}", self.tag);
        let headers = [
            (ETAG, weak_tag.as_str()),
            (CACHE_CONTROL, "no-cache"),
            (CONTENT_SECURITY_POLICY, SECURITY_POLICY),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (REFERRER_POLICY, "same-origin"),
        ];
        let known_tags = request.get(IF_NONE_MATCH).and_then(|tags| tags.to_str().ok());
        if known_tags.is_some_and(|tags| tags.contains(&self.tag)) {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        (headers, [(CONTENT_TYPE, self.content_type)], self.content.clone()).into_response()
    }
}

/// Writes the settings into the page.
fn fill_page(template: &str, config: &ConsoleConfig) -> String {
    let title = config.title.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    template.replace("{mode}", if config.is_read_only { "readonly" } else { "on" }).replace("{title}", &title)
}
