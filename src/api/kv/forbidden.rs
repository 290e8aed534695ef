//! Adds the forbidden prefix or key to a refusal. Services return etcd's text, which names nothing.

use hyper::{Method, http::request::Parts};

use super::{parameters::Parameters, target::Target};
use crate::{
    api::pipeline::call::Call,
    error::ApiError,
    mvcc::{self, KeyRange},
    proto::etcdserverpb::{TxnRequest, request_op::Request},
};

/// A longer name is cut in the error, in bytes.
const SHOWN_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// Returns the refusal for the keys that a URL names. Parses the URL again, so that permitted requests pay nothing.
pub(super) fn of_url(call: &Call, head: &Parts, method: &Method) -> ApiError {
    let path = head.uri.path();
    let target = Parameters::parse(head.uri.query().unwrap_or_default())
        .and_then(|mut parameters| Target::parse(method, path, &mut parameters));
    match target {
        Ok(target) if super::is_below(path, "/kv") || super::is_below(path, "/lock") => {
            of_target(call, &target, method)
        }
        _ => ApiError::PermissionDenied,
    }
}

/// Returns the refusal for the keys of a target.
pub(super) fn of_target(call: &Call, target: &Target, method: &Method) -> ApiError {
    let range = |target: &Target| {
        let (key, range_end) = target.range();
        vec![KeyRange::new(key, range_end)]
    };
    let ranges = match target {
        Target::Key(_) | Target::Folder(_) => range(target),
        Target::Selection { selection, .. } => selection.ranges().to_vec(),
        Target::Lock(name) => range(&Target::Folder([name, &b"/"[..]].concat().into())),
        Target::Transaction => Vec::new(),
    };
    // Conditions, additions and locks read what they write.
    let accesses: &[Access] = if method == Method::GET { &[Access::Read] } else { &[Access::Write, Access::Read] };
    first_denied(call, ranges.into_iter().flat_map(|range| accesses.iter().map(move |access| (*access, range.clone()))))
}

/// Returns the refusal for the conditions and steps of a transaction.
pub(super) fn of_txn(call: &Call, txn: TxnRequest) -> ApiError {
    let compared = txn.compare.into_iter().map(|compare| (Access::Read, KeyRange::new(compare.key, compare.range_end)));
    let steps = txn.success.into_iter().filter_map(|step| match step.request? {
        Request::RequestRange(range) => Some((Access::Read, KeyRange::new(range.key, range.range_end))),
        Request::RequestPut(put) => Some((Access::Write, KeyRange::Single(put.key))),
        Request::RequestDeleteRange(delete) => Some((Access::Write, KeyRange::new(delete.key, delete.range_end))),
        Request::RequestTxn(_) => None,
    });
    first_denied(call, compared.chain(steps))
}

/// Names the first range that the caller may not use. There is none if, for example, a lease has caused the refusal.
fn first_denied(call: &Call, mut needed: impl Iterator<Item = (Access, KeyRange)>) -> ApiError {
    let Ok(granted) = call.api().services.core.permissions(&call.caller) else { return ApiError::PermissionDenied };
    let denied = needed.find(|(access, range)| match access {
        Access::Read => granted.check_read(range).is_err(),
        Access::Write => granted.check_write(range).is_err(),
    });
    let Some((access, range)) = denied else { return ApiError::PermissionDenied };
    let (kind, name) = match &range {
        KeyRange::Single(key) => ("key", &key[..]),
        // The range of all keys begins at the zero byte.
        KeyRange::From(start) if mvcc::prefix_end(start).is_some() => ("prefix", &[][..]),
        KeyRange::From(start) | KeyRange::Bounded { start, .. } => ("prefix", &start[..]),
    };
    let verb = if access == Access::Read { "read" } else { "write" };
    let (shown, cut) = name.get(..SHOWN_BYTES_MAX).filter(|shown| *shown != name).map_or((name, ""), |it| (it, "..."));
    ApiError::Forbidden(format!("you may not {verb} the {kind} '{}{cut}'", shown.escape_ascii()))
}
