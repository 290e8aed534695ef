//! Lookup of headers that few requests have.
//!
//! A request has few headers, so comparing their names is faster than hashing a long name. Hashing header names took
//! 1.5 % of the CPU time of a get.

use hyper::header::{HeaderMap, HeaderName, HeaderValue};

/// Returns the first value of a header.
pub(crate) fn find<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h HeaderValue> {
    headers.keys().find(|other| *other == name).and_then(|name| headers.get(name))
}
