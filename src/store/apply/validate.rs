//! Stateless validation of requests.
//!
//! Refusals, error texts and the order of the checks match etcd. They were recorded from a running etcd. This module
//! does not check for unknown leases, unavailable revisions or missing keys, because etcd checks these only when it
//! applies a command.

mod copies;
mod overlap;
#[cfg(test)]
mod tests;

pub(crate) use self::overlap::{Spans, written_ranges};
use crate::base::{
    error::ApiError,
    proto::{
        etcdserverpb::{
            DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, range_request, request_op::Request,
        },
        revgatepb::command::Request as Command,
    },
};

/// Maximum nesting depth of txns, including the outermost one.
///
/// etcd's limit is `max-txn-ops`. The limit here is lower, because the protobuf decoder, which reads commands from the
/// log, accepts at most 100 nested messages, and each level of a txn takes two.
pub(crate) const TXN_DEPTH_MAX: usize = 32;

/// Checks a command again when it is applied, because apply relies on no earlier check. Duplicate keys in a txn pass:
/// apply handles them.
///
/// This also runs when the log is replayed after a crash. A new rule here would refuse commands that an older version
/// has acknowledged. Add new rules for clients to functions that only `service` calls.
pub(crate) fn check(request: &Command) -> Result<(), ApiError> {
    match request {
        Command::Put(put) => check_put(put),
        Command::DeleteRange(delete) => check_delete_range(delete),
        Command::Txn(txn) => check_txn_level(txn, &mut { usize::MAX }, TXN_DEPTH_MAX),
        _ => Ok(()),
    }
}

/// Checks a range.
pub(crate) fn check_range(request: &RangeRequest) -> Result<(), ApiError> {
    if request.key.is_empty() {
        return Err(ApiError::KeyNotProvided);
    }
    let in_key_order = request.sort_target == range_request::SortTarget::Key as i32;
    if !request.r#continue.is_empty() && (request.count_only || !in_key_order) {
        return Err(ApiError::PageTokenInvalid);
    }
    let order_known = range_request::SortOrder::try_from(request.sort_order).is_ok();
    let target_known = range_request::SortTarget::try_from(request.sort_target).is_ok();
    if order_known && target_known { Ok(()) } else { Err(ApiError::InvalidSortOption) }
}

/// Checks a put.
pub(crate) fn check_put(request: &PutRequest) -> Result<(), ApiError> {
    if request.key.is_empty() {
        return Err(ApiError::KeyNotProvided);
    }
    if request.ignore_value && !request.value.is_empty() {
        return Err(ApiError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(ApiError::LeaseProvided);
    }
    Ok(())
}

/// Checks a delete.
pub(crate) fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), ApiError> {
    if request.key.is_empty() { Err(ApiError::KeyNotProvided) } else { Ok(()) }
}

/// Checks a txn of etcd's API, and all nested txns.
pub(crate) fn check_txn(request: &TxnRequest, ops_max: usize) -> Result<(), ApiError> {
    if exceeds_etcd(request) {
        return Err(ApiError::Malformed("a txn has an unknown operation or compare".into()));
    }
    check_kv_txn(request, ops_max)
}

/// The decoder of a request limits the depth of this recursion.
fn exceeds_etcd(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure);
    request.exceeds_etcd()
        || ops.any(|op| matches!(&op.request, Some(Request::RequestTxn(nested)) if exceeds_etcd(nested)))
}

/// Checks a transaction of `/kv`.
pub(crate) fn check_kv_txn(request: &TxnRequest, ops_max: usize) -> Result<(), ApiError> {
    check_txn_level(request, &mut { ops_max }, TXN_DEPTH_MAX)?;
    if request.copies().next().is_some() {
        copies::check(&request.success)?;
    }
    overlap::check(&request.success)?;
    overlap::check(&request.failure)
}

/// Checks a txn and all nested txns, except for duplicate keys. `ops_left` is the number of operations that remain for
/// this txn and all later ones, on all levels. `depth_left` is the number of remaining levels, including this one.
fn check_txn_level(request: &TxnRequest, ops_left: &mut usize, depth_left: usize) -> Result<(), ApiError> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    if ops > *ops_left || depth_left == 0 {
        return Err(ApiError::TooManyOps);
    }
    *ops_left -= ops;
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(ApiError::KeyNotProvided);
    }
    for op in request.success.iter().chain(&request.failure) {
        check_op(op, ops_left, depth_left - 1)?;
    }
    Ok(())
}

fn check_op(op: &RequestOp, ops_left: &mut usize, depth_left: usize) -> Result<(), ApiError> {
    match &op.request {
        // The response to a txn is not paginated.
        Some(Request::RequestRange(range)) if !range.r#continue.is_empty() => Err(ApiError::PageTokenInvalid),
        Some(Request::RequestRange(range)) => check_range(range),
        Some(Request::RequestPut(put)) => check_put(put),
        Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete),
        Some(Request::RequestTxn(txn)) => check_txn_level(txn, ops_left, depth_left),
        Some(Request::RequestCopy(_) | Request::RequestChangedKeys(_)) => Ok(()),
        None => Err(ApiError::KeyNotFound),
    }
}

/// Returns true if no branch of a txn changes anything. A nested txn counts as a change, as in etcd.
pub(crate) fn is_read_only(request: &TxnRequest) -> bool {
    request
        .success
        .iter()
        .chain(&request.failure)
        .all(|op| matches!(op.request, Some(Request::RequestRange(_) | Request::RequestChangedKeys(_))))
}

/// Returns true if all ranges of a read-only txn are serializable. A txn without ranges is linearizable, because of its
/// compares.
pub(crate) fn is_serializable(request: &TxnRequest) -> bool {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    ops.peek().is_some()
        && ops.all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}
