//! Names the prefix or key for which a caller lacks the permission. etcd's text for that error names nothing.

use super::KvService;
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{TxnRequest, request_op::Request as Op},
    },
    cluster::node::Caller,
    store::{
        apply::validate::written_ranges,
        mvcc::{self, KeyRange},
    },
};

/// A longer name is cut in the error, in bytes.
const SHOWN_BYTES_MAX: usize = 256;

/// The use that a request makes of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

impl KvService {
    /// Returns the error that names the first range that the caller may not use. There is no such range if, for example,
    /// a lease has caused the refusal.
    pub(crate) fn explain_denial(
        &self,
        caller: &Caller,
        mut needed: impl Iterator<Item = (Access, KeyRange)>,
    ) -> ApiError {
        let Ok(granted) = self.core.permissions(caller) else { return ApiError::PermissionDenied };
        let denied = needed.find(|(access, range)| match access {
            Access::Read => granted.check_read(range).is_err(),
            Access::Write => granted.check_write(range).is_err(),
        });
        denied.map_or(ApiError::PermissionDenied, |(access, range)| forbidden(access, &range))
    }

    /// Like [`KvService::explain_denial`], for the conditions and steps of a transaction.
    pub(crate) fn explain_txn_denial(&self, caller: &Caller, txn: TxnRequest) -> ApiError {
        let compared =
            txn.compare.into_iter().map(|compare| (Access::Read, KeyRange::new(compare.key, compare.range_end)));
        let steps = txn.success.iter().flat_map(|step| &step.request).flat_map(|step| {
            let read = match step {
                Op::RequestRange(range) => Some(KeyRange::new(range.key.clone(), range.range_end.clone())),
                Op::RequestCopy(copy) => Some(KeyRange::of_name(&copy.source)),
                _ => None,
            };
            let read = read.into_iter().map(|range| (Access::Read, range));
            read.chain(written_ranges(step).map(|range| (Access::Write, range)))
        });
        self.explain_denial(caller, compared.chain(steps))
    }
}

fn forbidden(access: Access, range: &KeyRange) -> ApiError {
    let (kind, name) = match range {
        KeyRange::Single(key) => ("key", &key[..]),
        // The range of all keys begins at the zero byte.
        KeyRange::From(start) if mvcc::prefix_end(start).is_some() => ("prefix", &[][..]),
        KeyRange::From(start) | KeyRange::Bounded { start, .. } => ("prefix", &start[..]),
    };
    let verb = if access == Access::Read { "read" } else { "write" };
    let (shown, cut) = name.get(..SHOWN_BYTES_MAX).filter(|shown| *shown != name).map_or((name, ""), |it| (it, "..."));
    ApiError::Forbidden(format!("you may not {verb} the {kind} '{}{cut}'", shown.escape_ascii()))
}
