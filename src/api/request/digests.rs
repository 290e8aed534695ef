//! Checksums of request bodies.

use aws_lc_rs::digest::{SHA256, SHA512, digest};
use base64_simd::STANDARD;
use hyper::HeaderMap;
use md5::{Digest as _, Md5};

use crate::base::error::ApiError;

/// Headers with a list of `algorithm=base64` (RFC 9530, RFC 3230).
const DIGEST_HEADERS: [&str; 3] = ["content-digest", "repr-digest", "digest"];

/// Returns true if the headers contain a checksum of the body.
pub(crate) fn are_present(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name == "content-md5" || DIGEST_HEADERS.contains(&name.as_str()))
}

/// Fails if a checksum in the headers does not match the body. Terraform sends one with its state.
pub(crate) fn check(headers: &HeaderMap, body: &[u8]) -> Result<(), ApiError> {
    let mut digests = Digests { body, known: [None, None, None] };
    for value in headers.get_all("content-md5") {
        digests.check("content-md5", [("md5", value.to_str().unwrap_or_default())].into_iter())?;
    }
    for name in DIGEST_HEADERS.into_iter().filter(|name| headers.contains_key(*name)) {
        let items = headers.get_all(name).into_iter().flat_map(|value| value.to_str().unwrap_or_default().split(','));
        digests.check(name, items.filter_map(|item| item.split_once('=')))?;
    }
    Ok(())
}

/// Checksums of a body. Each is computed at most once, however often the headers repeat it.
struct Digests<'a> {
    body: &'a [u8],
    known: [Option<String>; 3],
}

impl Digests<'_> {
    /// Checks the pairs of an algorithm and a checksum in one header. At least one algorithm must be supported.
    fn check<'h>(&mut self, header: &str, pairs: impl Iterator<Item = (&'h str, &'h str)>) -> Result<(), ApiError> {
        let mut is_checked = false;
        for (algorithm, expected) in pairs {
            let Some(actual) = self.of(algorithm.trim()) else { continue };
            if actual != expected.trim().trim_matches(':') {
                return Err(ApiError::Malformed(format!("the body does not match the header {header}: send it again")));
            }
            is_checked = true;
        }
        let unknown = || ApiError::Malformed(format!("the header {header} has no supported algorithm: use sha-256"));
        if is_checked { Ok(()) } else { Err(unknown()) }
    }

    /// Returns a checksum as base64, or `None` for an unknown algorithm.
    fn of(&mut self, algorithm: &str) -> Option<&str> {
        let (body, [md5, sha256, sha512]) = (self.body, &mut self.known);
        Some(match algorithm.to_ascii_lowercase().as_str() {
            "md5" => md5.get_or_insert_with(|| STANDARD.encode_to_string(Md5::digest(body))),
            "sha-256" => sha256.get_or_insert_with(|| STANDARD.encode_to_string(digest(&SHA256, body))),
            "sha-512" => sha512.get_or_insert_with(|| STANDARD.encode_to_string(digest(&SHA512, body))),
            _ => return None,
        })
    }
}
