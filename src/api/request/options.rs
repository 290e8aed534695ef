//! Options that a client sends in the headers of a request: its timeout, whether it requires a leader, and hints.

use std::time::Duration;

use hyper::{
    HeaderMap, Request,
    header::{HeaderName, HeaderValue},
};

use super::FrontEnd;
use crate::api::codec::headers::items;
use crate::base::{error::ApiError, input::parse_bool};

/// Metadata key that a client sets to `true` to get an error instead of waiting for a leader.
static LEADER_METADATA: HeaderName = HeaderName::from_static("hasleader");
/// HTTP header that etcd's gateway converts to [`LEADER_METADATA`].
static LEADER_HEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");
static TIMEOUT_HEADER: HeaderName = HeaderName::from_static("grpc-timeout");
/// Header with which the commands describe a call. Other servers ignore it.
pub(crate) const HINT_HEADER: &str = "revgate-hint";
/// Hint for a range of the JSON gateway whose client does not read the count.
pub(crate) const HINT_NO_COUNT: &str = "no-count";
/// Hint for a watch that only reads the history.
pub(crate) const HINT_BRIEF: &str = "brief";
static PREFER: HeaderName = HeaderName::from_static("prefer");

/// Longest timeout of a client, a hundred years. Adding a longer one to the current time would overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Options of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    /// Longest time that the client waits.
    pub(crate) timeout: Option<Duration>,
    /// True if the client prefers an error to waiting for a leader.
    pub(crate) requires_leader: bool,
    /// True if the client does not read the count of a range.
    pub(crate) omits_count: bool,
    /// True if the client ends its stream without waiting for changes.
    pub(crate) is_brief: bool,
}

impl CallOptions {
    /// Reads the options of a request. Fails if the timeout is malformed, or 0 over gRPC.
    pub(crate) fn read(front_end: FrontEnd, headers: &HeaderMap) -> Result<CallOptions, ApiError> {
        let (timeout, is_grpc) = (client_timeout(headers)?, front_end == FrontEnd::Grpc);
        // Only etcd's JSON gateway treats 0 and an empty value as no deadline.
        if is_grpc && timeout.map_or_else(|| headers.contains_key(&TIMEOUT_HEADER), |timeout| timeout.is_zero()) {
            return Err(ApiError::DeadlineExceeded);
        }
        let leader = headers.get(if is_grpc { &LEADER_METADATA } else { &LEADER_HEADER });
        let hint = headers.get(const { HeaderName::from_static(HINT_HEADER) });
        Ok(CallOptions {
            timeout,
            requires_leader: leader.is_some_and(|value| value == "true"),
            omits_count: front_end == FrontEnd::Json && hint.is_some_and(|hint| hint == HINT_NO_COUNT),
            is_brief: hint.is_some_and(|hint| hint == HINT_BRIEF),
        })
    }
}

/// Replaces the parameter `require_leader` with its header, which a browser cannot set on a WebSocket.
pub(crate) fn adopt_parameters<B>(request: &mut Request<B>) {
    let Some(pairs) = request.uri().query().map(|query| query.split('&')) else { return };
    let requires_leader = |pair: &str| match pair.strip_prefix("require_leader")? {
        "" | "=" => Some(true),
        value => parse_bool(value.strip_prefix('=')?).ok(),
    };
    let (found, others): (Vec<_>, Vec<_>) = pairs.partition(|pair| requires_leader(pair).is_some());
    let is_required = found.iter().any(|pair| requires_leader(pair) == Some(true));
    if !found.is_empty()
        && let Ok(uri) = format!("{}?{}", request.uri().path(), others.join("&")).parse()
    {
        *request.uri_mut() = uri;
        if is_required {
            request.headers_mut().insert(&LEADER_HEADER, HeaderValue::from_static("true"));
        }
    }
}

/// Returns true if the client prefers an error to an ignored field (`Prefer: handling=strict`).
pub(crate) fn prefers_strict(headers: &HeaderMap) -> bool {
    preferences(headers).any(|preference| preference.eq_ignore_ascii_case("handling=strict"))
}

/// Returns the preferences in the header `Prefer`.
pub(crate) fn preferences(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    items(headers, &PREFER, b",;")
}

/// Reads the header `Grpc-Timeout`: digits and a unit. As in etcd, an empty value and 0 set no deadline, and a negative
/// timeout has already expired.
pub(crate) fn client_timeout(headers: &HeaderMap) -> Result<Option<Duration>, ApiError> {
    let Some(value) = headers.get(&TIMEOUT_HEADER) else { return Ok(None) };
    let text = value.to_str().unwrap_or("not text");
    if text.is_empty() {
        return Ok(None);
    }
    parse_timeout(text).ok_or_else(|| ApiError::Malformed(format!("invalid grpc-timeout: {text}")))
}

/// Parses a timeout, and limits it to [`TIMEOUT_MAX`]. Returns `None` if the text is malformed, and `Some(None)` if it
/// sets no deadline.
fn parse_timeout(text: &str) -> Option<Option<Duration>> {
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let amount: i64 = digits.parse().ok()?;
    let of: fn(u64) -> Duration = match unit {
        "H" => |hours| Duration::from_secs(hours.saturating_mul(3600)),
        "M" => |minutes| Duration::from_secs(minutes.saturating_mul(60)),
        "S" => Duration::from_secs,
        "m" => Duration::from_millis,
        "u" => Duration::from_micros,
        "n" => Duration::from_nanos,
        _ => return None,
    };
    Some(if amount == 0 { None } else { Some(of(u64::try_from(amount).unwrap_or(0)).min(TIMEOUT_MAX)) })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn parses_timeouts() {
        for (text, timeout) in [
            ("2H", Duration::from_secs(7200)),
            ("3M", Duration::from_secs(180)),
            ("4S", Duration::from_secs(4)),
            ("+4S", Duration::from_secs(4)),
            ("5m", Duration::from_millis(5)),
            ("6u", Duration::from_micros(6)),
            ("7n", Duration::from_nanos(7)),
            ("-1S", Duration::ZERO),
            ("9223372036854775807H", TIMEOUT_MAX),
            ("9223372036854775807S", TIMEOUT_MAX),
        ] {
            assert_eq!(parse_timeout(text), Some(Some(timeout)), "{text}");
        }
        assert_eq!(parse_timeout("0S"), Some(None));
        for text in ["", "S", "1", "1s", "1.5S", "1 S", "99999999999999999999S", "1é"] {
            assert_eq!(parse_timeout(text), None, "{text}");
        }
    }
}
