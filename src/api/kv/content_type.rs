//! Content types of values. The store keeps no content type, so the extension of the key determines it.

use hyper::header::HeaderValue;

use super::problem::{Failure, bad_request};

const BY_EXTENSION: [(&[u8], &str); 8] = [
    (b".json", "application/json"),
    (b".yaml", "application/yaml"),
    (b".yml", "application/yaml"),
    (b".toml", "application/toml"),
    (b".xml", "application/xml"),
    (b".csv", "text/csv"),
    (b".gz", "application/gzip"),
    (b".tgz", "application/gzip"),
];

/// A content type that contains one of these parts is refused, because a browser could run the value as a script or
/// apply it as a style sheet.
const UNSAFE_PARTS: [&str; 6] = ["html", "svg", "css", "script", "xsl", "multipart"];

/// Reads the content type that a client requests.
///
/// # Errors
/// Fails if the type is malformed, or unsafe in a browser.
pub(super) fn parse(text: &str) -> Result<HeaderValue, Failure> {
    let lower_case = text.to_ascii_lowercase();
    if UNSAFE_PARTS.iter().any(|part| lower_case.contains(part)) {
        return Err(bad_request(format!("The type {text:?} is refused, because browsers could run the value.")));
    }
    let is_type = text.contains('/') && text.bytes().all(|byte| (b' '..0x7f).contains(&byte));
    let value = HeaderValue::from_str(text).ok().filter(|_| is_type);
    value.ok_or_else(|| bad_request(format!("The type {text:?} is not a content type.")))
}

/// Returns the content type for the extension of the key. Without a known extension, it depends on the value.
pub(super) fn of_value(key: &[u8], value: &[u8]) -> HeaderValue {
    let known = BY_EXTENSION.iter().find(|(extension, _)| key.ends_with(extension));
    HeaderValue::from_static(match known {
        Some((_, name)) => name,
        None if std::str::from_utf8(value).is_ok() => "text/plain; charset=utf-8",
        None => "application/octet-stream",
    })
}
