//! Refuses writes over HTTP and WebSocket that contain a restriction which the server would ignore.
//!
//! etcd ignores unknown headers, parameters and fields. A write whose client believes that it is conditional,
//! partial or temporary must not take effect without that restriction.

use hyper::{
    HeaderMap, Method,
    header::{HeaderName, IF_MATCH, IF_NONE_MATCH},
};

use super::spelling::most_similar;
use crate::base::{
    error::ApiError,
    proto::etcdserverpb::{
        Compare, TxnRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};

pub(crate) const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Names of fields that define or restrict a write, here or in similar APIs. In lower case, without separators.
const DECISIVE_NAMES: &str = "key value val lease leaseid rangeend ignorevalue ignorelease compare cmp success failure \
    result target version createrevision modrevision revision rev ttl id perm permtype islearner nopassword password \
    action memberid alarm prevvalue prevexist previndex if ifmatch ifnonematch ifabsent ifexists condition cas limit \
    dryrun expire timeout minmodrevision maxmodrevision mincreaterevision maxcreaterevision countonly";

/// Returns a header that would limit a write but has no effect in any API, and advice for the client. `If-Match`,
/// `If-None-Match` and `Idempotency-Key` are left to the caller.
pub(crate) fn unsupported_header<'h>(
    method: &Method,
    headers: &'h HeaderMap,
) -> Option<(&'h HeaderName, &'static str)> {
    headers.iter().find_map(|(name, value)| {
        let is = |expected: &str| value.as_bytes().eq_ignore_ascii_case(expected.as_bytes());
        let advice = match name.as_str() {
            "if-match" | "if-none-match" => return None,
            // RFC 9110, 13.1.4: the entity tag decides.
            "if-unmodified-since" if headers.contains_key(IF_MATCH) => return None,
            name if name == "if" || name.starts_with("if-") => "use a condition on the revision of the key",
            "content-range" | "range" => "a write always replaces or deletes whole values",
            "content-encoding" if !is("identity") && !is("") => "send the body without a coding",
            "transfer-encoding" if !is("chunked") => "send the body without a coding",
            "x-http-method-override" | "x-http-method" | "x-method-override" if !is(method.as_str()) => {
                "send the request with the method that you want"
            }
            _ => return None,
        };
        Some((name, advice))
    })
}

/// Fails if a write that cannot honour an idempotency key has one.
pub(crate) fn refuse_idempotency_key(headers: &HeaderMap) -> Result<(), ApiError> {
    if headers.contains_key(IDEMPOTENCY_KEY) {
        return Err(ApiError::IdempotencyUnsupported("here, but only in HTTP requests to /kv".into()));
    }
    Ok(())
}

/// Checks the headers and the query of a write over JSON or WebSocket.
pub(crate) fn check_head(headers: &HeaderMap, query: Option<&str>) -> Result<(), ApiError> {
    refuse_idempotency_key(headers)?;
    let condition = headers.keys().find(|name| **name == IF_MATCH || **name == IF_NONE_MATCH);
    let condition = condition.map(|name| (name, "put conditions into `compare` of /v3/kv/txn"));
    if let Some((name, advice)) = condition.or_else(|| unsupported_header(&Method::POST, headers)) {
        return Err(ApiError::Malformed(format!("this call does not support the header {name}: {advice}")));
    }
    match unsupported_parameters(query).next() {
        None => Ok(()),
        Some(name) => Err(ApiError::Malformed(format!(
            "this call does not support the query parameter {name:?}: send a POST request with all fields in its body"
        ))),
    }
}

/// Returns the names of the parameters that a client of the JSON gateway may expect to have an effect.
pub(crate) fn unsupported_parameters(query: Option<&str>) -> impl Iterator<Item = String> {
    // WebSocket clients of etcd send `method=POST`. `_` is the usual parameter for bypassing caches.
    let is_harmless = |pair: &str| {
        pair.eq_ignore_ascii_case("method=POST") || matches!(pair.split('=').next(), Some("" | "_" | "pretty"))
    };
    let pairs = query.into_iter().flat_map(|query| query.split('&')).filter(move |pair| !is_harmless(pair));
    pairs.map(|pair| pair.chars().take_while(|letter| *letter != '=').take(100).collect())
}

/// Returns true if the name of an unknown field resembles one that defines or restricts a write.
pub(crate) fn seems_decisive(name: &str) -> bool {
    let name = name.replace(['_', '-', ' '], "").to_ascii_lowercase();
    most_similar(DECISIVE_NAMES.split(' '), &name).is_some()
}

/// Returns true if `matches` is true for a compare of a txn or of a nested txn.
pub(crate) fn any_compare(txn: &TxnRequest, matches: fn(&Compare) -> bool) -> bool {
    txn.compare.iter().any(matches)
        || txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
            Some(Request::RequestTxn(nested)) => any_compare(nested, matches),
            _ => false,
        })
}

/// Returns true if the result or the target of a compare is unknown. Such a compare would hold for any key.
pub(crate) fn is_unknown(compare: &Compare) -> bool {
    CompareResult::try_from(compare.result).is_err() || CompareTarget::try_from(compare.target).is_err()
}

/// Returns true if the operand of a compare belongs to another target. The compare would use 0 instead.
pub(crate) fn ignores_its_operand(compare: &Compare) -> bool {
    let (target, is_zero) = match &compare.target_union {
        None | Some(TargetUnion::UnchangedSince(_)) => return false,
        Some(TargetUnion::Version(operand)) => (CompareTarget::Version, *operand == 0),
        Some(TargetUnion::CreateRevision(operand)) => (CompareTarget::Create, *operand == 0),
        Some(TargetUnion::ModRevision(operand)) => (CompareTarget::Mod, *operand == 0),
        Some(TargetUnion::Lease(operand)) => (CompareTarget::Lease, *operand == 0),
        Some(TargetUnion::Value(operand)) => (CompareTarget::Value, operand.is_empty()),
    };
    !is_zero && compare.target != target as i32
}
