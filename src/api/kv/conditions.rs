//! Conditions in the headers `If-Match` and `If-None-Match`.

use hyper::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::problem::{Failure, bad_request, changed};
use crate::service::{Condition, Conditions, Unmet};

/// Stands for an entity tag that is no revision, and therefore matches no key.
const FOREIGN_TAG: i64 = -1;

/// Returns the conditions of a write.
pub(super) fn for_write(headers: &HeaderMap) -> Result<Conditions, Failure> {
    let (required, excluded) = (tags(headers, &IF_MATCH)?, tags(headers, &IF_NONE_MATCH)?);
    Ok(Conditions(match (required.as_deref(), excluded.as_deref()) {
        (None, None) => Vec::new(),
        // A script with an empty variable must not write without its condition.
        (Some([]), _) => return Err(bad_request("If-Match is empty: expected the revision of the key, or *.")),
        (Some(["*"]), None) => vec![Condition::Exists],
        (Some(tags), None) => tags.iter().map(|tag| condition_of(tag)).collect::<Result<_, _>>()?,
        (None, Some(["*"])) => vec![Condition::Missing],
        (None, Some(_)) => return Err(bad_request("A write supports If-None-Match only with the value *.")),
        (Some(_), Some(_)) => return Err(bad_request("Use either If-Match or If-None-Match.")),
    }))
}

fn condition_of(tag: &str) -> Result<Condition, Failure> {
    match revision(tag) {
        // Errors report revision 0 for a missing key, so `If-Match: 0` requires that the key is missing.
        Some(0) => Ok(Condition::Missing),
        Some(revision) => Ok(Condition::Revision(revision)),
        None if quoted(tag).is_some_and(|text| !text.is_empty()) => Ok(Condition::Revision(FOREIGN_TAG)),
        None => Err(bad_request(format!("If-Match is {tag:?}: expected the revision of the key, or *."))),
    }
}

/// Returns the error for a write whose conditions do not hold.
pub(super) fn failure(unmet: &Unmet) -> Failure {
    let (key, revision) = (unmet.key.escape_ascii(), unmet.mod_revision);
    let detail = match (&unmet.conditions.0[..], revision) {
        (_, 0) => format!("'{key}' does not exist."),
        ([Condition::Missing], _) => format!("'{key}' exists already, at revision {revision}."),
        ([Condition::Revision(expected @ 0..)], _) => format!("'{key}' is at revision {revision}, not {expected}."),
        _ => format!("'{key}' is at revision {revision}, which If-Match does not name."),
    };
    changed(detail, revision)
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
    match tags(headers, &IF_MATCH)? {
        Some(tags) if !contains(&tags, current) => {
            Err(changed(format!("'{}' is at revision {current}.", key.escape_ascii()), current))
        }
        _ => Ok(()),
    }
}

/// Returns true if `If-None-Match` names versions that the client already has. If curl has no version, it sends an
/// empty tag.
pub(super) fn names_known(headers: &HeaderMap) -> Result<bool, Failure> {
    Ok(tags(headers, &IF_NONE_MATCH)?.is_some_and(|tags| tags.iter().any(|tag| *tag != "\"\"")))
}

/// Returns true if `If-None-Match` contains the revision, so that the client already has the value.
pub(super) fn is_known(headers: &HeaderMap, current: i64) -> Result<bool, Failure> {
    Ok(tags(headers, &IF_NONE_MATCH)?.is_some_and(|tags| contains(&tags, current)))
}

fn contains(tags: &[&str], current: i64) -> bool {
    tags.iter().any(|tag| *tag == "*" || revision(tag) == Some(current))
}

/// Returns the entity tags in all lines of a header, or `None` if the header is missing.
fn tags<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Result<Option<Vec<&'h str>>, Failure> {
    let mut tags = None;
    for line in headers.get_all(name) {
        let list = line.to_str().map_err(|_| bad_request(format!("The header {name} is not text.")))?;
        let mut is_quoted = false;
        let is_separator = |character| {
            is_quoted ^= character == '"';
            character == ',' && !is_quoted
        };
        tags.get_or_insert_with(Vec::new).extend(list.split(is_separator).map(str::trim).filter(|tag| !tag.is_empty()));
    }
    Ok(tags)
}

/// Parses an entity tag: `"4"`, `4` or `W/"4"`. Proxies that compress responses add the prefix `W/`.
fn revision(tag: &str) -> Option<i64> {
    let digits = quoted(tag).unwrap_or(tag.strip_prefix("W/").unwrap_or(tag));
    digits.parse().ok().filter(|revision| *revision >= 0)
}

/// Returns the text between the quotes of an entity tag.
fn quoted(tag: &str) -> Option<&str> {
    let text = tag.strip_prefix("W/").unwrap_or(tag).strip_prefix('"')?.strip_suffix('"')?;
    (!text.contains('"')).then_some(text)
}
