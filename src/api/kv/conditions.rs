//! Conditions in the headers `If-Match` and `If-None-Match`.

use bytes::Bytes;
use hyper::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::problem::{Failure, bad_request, changed};
use crate::proto::etcdserverpb::{Compare, compare};

/// A condition for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Condition {
    /// The key exists.
    Exists,
    /// The key does not exist.
    Missing,
    /// The last change of the key has this revision.
    Revision(i64),
}

impl Condition {
    /// Reads the condition of a write.
    pub(super) fn for_write(headers: &HeaderMap) -> Result<Option<Condition>, Failure> {
        match (value_of(headers, &IF_MATCH)?, value_of(headers, &IF_NONE_MATCH)?) {
            (None, None) => Ok(None),
            // A script with an empty variable must not write without its condition.
            (Some(""), _) => Err(bad_request("If-Match is empty: expected the revision of the key, or *.")),
            (Some("*"), None) => Ok(Some(Condition::Exists)),
            (Some(tag), None) => match revision(tag) {
                // Errors report revision 0 for a missing key, so `If-Match: 0` requires that the key is missing.
                Some(0) => Ok(Some(Condition::Missing)),
                Some(revision) => Ok(Some(Condition::Revision(revision))),
                None => Err(bad_request(format!("If-Match is {tag:?}: expected the revision of the key, or *."))),
            },
            (None, Some("*")) => Ok(Some(Condition::Missing)),
            (None, Some(_)) => Err(bad_request("A write supports If-None-Match only with the value *.")),
            (Some(_), Some(_)) => Err(bad_request("Use either If-Match or If-None-Match.")),
        }
    }

    /// Fails unless the condition holds. `revision` is the revision of the key's last change, or 0 if the key does not
    /// exist.
    pub(super) fn check(self, key: &[u8], revision: i64) -> Result<(), Failure> {
        let holds = match self {
            Condition::Exists => revision != 0,
            Condition::Missing => revision == 0,
            Condition::Revision(expected) => revision == expected,
        };
        if holds { Ok(()) } else { Err(self.failed(key, revision)) }
    }

    /// Returns the condition as a compare of a transaction.
    pub(super) fn compare(self, key: Bytes) -> Compare {
        use compare::{CompareResult, CompareTarget, TargetUnion};
        let (result, target, union) = match self {
            Condition::Exists => (CompareResult::Greater, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            Condition::Missing => (CompareResult::Equal, CompareTarget::Create, TargetUnion::CreateRevision(0)),
            Condition::Revision(revision) => {
                (CompareResult::Equal, CompareTarget::Mod, TargetUnion::ModRevision(revision))
            }
        };
        let (result, target) = (result as i32, target as i32);
        Compare { result, target, key, range_end: Bytes::new(), target_union: Some(union) }
    }

    /// Returns the error for a condition that does not hold. `revision` is the revision of the key's last change, or 0
    /// if the key does not exist.
    pub(super) fn failed(self, key: &[u8], revision: i64) -> Failure {
        let key = key.escape_ascii();
        let detail = match (self, revision) {
            (_, 0) => format!("'{key}' does not exist."),
            (Condition::Revision(expected), _) => format!("'{key}' is at revision {revision}, not {expected}."),
            _ => format!("'{key}' exists already, at revision {revision}."),
        };
        changed(detail, revision)
    }
}

/// Fails if a write that supports no conditions has one.
pub(super) fn refuse(headers: &HeaderMap, advice: &str) -> Result<(), Failure> {
    match [IF_MATCH, IF_NONE_MATCH].into_iter().find(|name| headers.contains_key(name)) {
        Some(name) => Err(bad_request(format!("This request does not support the header {name}. {advice}"))),
        None => Ok(()),
    }
}

/// Fails if a read has the header `If-Match`, and the header does not contain the current revision of the key.
pub(super) fn check_read(headers: &HeaderMap, key: &[u8], current: i64) -> Result<(), Failure> {
    match value_of(headers, &IF_MATCH)? {
        Some(tags) if !contains(tags, current) => {
            Err(changed(format!("'{}' is at revision {current}.", key.escape_ascii()), current))
        }
        _ => Ok(()),
    }
}

/// Returns true if `If-None-Match` names versions that the client already has. If curl has no version, it sends an
/// empty tag.
pub(super) fn names_known(headers: &HeaderMap) -> Result<bool, Failure> {
    Ok(value_of(headers, &IF_NONE_MATCH)?.is_some_and(|tags| !tags.is_empty() && tags != "\"\""))
}

/// Returns true if `If-None-Match` contains the revision, so that the client already has the value.
pub(super) fn is_known(headers: &HeaderMap, current: i64) -> Result<bool, Failure> {
    Ok(value_of(headers, &IF_NONE_MATCH)?.is_some_and(|tags| contains(tags, current)))
}

fn contains(tags: &str, current: i64) -> bool {
    tags.split(',').any(|tag| tag.trim() == "*" || revision(tag) == Some(current))
}

/// Returns the value of a header, or `None` if the header is missing.
fn value_of<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Option<&'h str>, Failure> {
    let mut values = headers.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(bad_request(format!("The header {name} occurs twice.")));
    }
    let text = value.to_str().map_err(|_| bad_request(format!("The header {name} is not text.")))?.trim();
    Ok(Some(text))
}

/// Parses an entity tag: `"4"`, `4` or `W/"4"`. Proxies that compress responses add the prefix `W/`.
fn revision(tag: &str) -> Option<i64> {
    let tag = tag.trim();
    let tag = tag.strip_prefix("W/").unwrap_or(tag);
    let tag = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag);
    tag.parse().ok().filter(|revision| *revision >= 0)
}
