//! Normalizes the path of a request like etcd's router: decodes it, replaces outdated prefixes, and removes empty and
//! relative segments.
//!
//! A client whose base URL ends in a slash requests `//v3/…`. As in etcd, it is redirected to the clean path.

use std::borrow::Cow;

use hyper::Uri;
use percent_encoding::percent_encode_byte;

/// Characters of a path that need no encoding, besides letters and digits.
const PLAIN: &[u8] = b"-._~/!$&'()*+,;=:@";

/// The target of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The request is served. Contains the new path and the query if the path was rewritten.
    Route(Option<String>),
    /// The client is redirected to this location.
    Redirect(String),
    /// The path's percent-encoding is broken.
    Malformed,
}

/// Returns the target of a request for `uri`.
pub(crate) fn resolve(uri: &Uri) -> Target {
    let path = uri.path();
    let decoded = if path.contains('%') {
        match decoded(path) {
            Some(decoded) => Cow::Owned(decoded),
            None => return Target::Malformed,
        }
    } else {
        Cow::Borrowed(path)
    };
    let current = match current_path(&decoded) {
        Cow::Owned(current) => Cow::Owned(current),
        Cow::Borrowed(_) => decoded,
    };
    match (is_clean(&current), current) {
        (true, Cow::Borrowed(_)) => Target::Route(None),
        (true, Cow::Owned(current)) => Target::Route(Some(location(&current, uri.query()))),
        (false, current) => Target::Redirect(location(&clean(&current), uri.query())),
    }
}

/// Replaces the prefix `/v3beta/` that old clients use.
fn current_path(path: &str) -> Cow<'_, str> {
    if path.contains("/v3beta/") { path.replacen("/v3beta/", "/v3/", 1).into() } else { path.into() }
}

fn is_clean(path: &str) -> bool {
    path.starts_with('/')
        && path != "/v3"
        && !path.contains("//")
        && !path.split('/').any(|segment| segment == "." || segment == "..")
}

fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }
    let mut clean = format!("/{}", segments.join("/"));
    // As in etcd, the root of the API ends in a slash.
    if (path.ends_with('/') || clean == "/v3") && clean != "/" {
        clean.push('/');
    }
    clean
}

fn decoded(path: &str) -> Option<String> {
    // All routes are ASCII, so a path that is not UTF-8 matches none of them.
    percent_decoded(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Decodes a part of a URL. Returns `None` if its percent-encoding is malformed. `percent_encoding` would
/// accept that, and a separate check makes each request for an encoded key slower.
pub(crate) fn percent_decoded(path: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(path.len());
    let mut rest = path.as_bytes();
    while let [first, after @ ..] = rest {
        rest = after;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let [high, low, after @ ..] = after else { return None };
        let digit = |byte: u8| char::from(byte).to_digit(16);
        bytes.push(u8::try_from(digit(*high)? * 16 + digit(*low)?).ok()?);
        rest = after;
    }
    Some(bytes)
}

fn location(path: &str, query: Option<&str>) -> String {
    let mut location = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_alphanumeric() || PLAIN.contains(&byte) {
            location.push(char::from(byte));
        } else {
            location.push_str(percent_encode_byte(byte));
        }
    }
    if let Some(query) = query {
        location.push('?');
        location.push_str(query);
    }
    location
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn resolved(uri: &str) -> Target {
        resolve(&uri.parse().unwrap())
    }

    #[test]
    fn decodes_paths_and_replaces_outdated_prefixes() {
        let rewritten = |path: &str| Target::Route(Some(path.into()));
        for path in ["/v3/kv/range?x=1", "/v3/kv/range/", "/", "/v3/a...b", "/v3alpha/kv/put"] {
            assert_eq!(resolved(path), Target::Route(None), "{path}");
        }
        assert_eq!(resolved("/v3/kv/%72ange?x=1"), rewritten("/v3/kv/range?x=1"));
        assert_eq!(resolved("/v3/kv%2frange"), rewritten("/v3/kv/range"));
        assert_eq!(resolved("/v3beta/kv/range"), rewritten("/v3/kv/range"));
        assert_eq!(resolved("/v3beta/v3beta/kv/put"), rewritten("/v3/v3beta/kv/put"));
        assert_eq!(resolved("/v3/kv/%zz"), Target::Malformed);
        assert_eq!(resolved("/v3/kv/%7"), Target::Malformed);
    }

    #[test]
    fn redirects_to_the_clean_path() {
        let redirect = |location: &str| Target::Redirect(location.into());
        assert_eq!(resolved("//v3/kv/range"), redirect("/v3/kv/range"));
        assert_eq!(resolved("/v3//kv/range?a=b"), redirect("/v3/kv/range?a=b"));
        assert_eq!(resolved("/v3/kv/../kv/./range"), redirect("/v3/kv/range"));
        assert_eq!(resolved("/../../version"), redirect("/version"));
        assert_eq!(resolved("/v3/kv/.."), redirect("/v3/"));
        assert_eq!(resolved("/v3"), redirect("/v3/"));
        assert_eq!(resolved("/v3/kv//"), redirect("/v3/kv/"));
        assert_eq!(resolved("//%0d%0aa b".replace(' ', "%20").as_str()), redirect("/%0D%0Aa%20b"));
    }
}
