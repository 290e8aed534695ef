//! Refuses a txn whose other steps interfere with a copy or a move.

use bytes::Bytes;

use super::overlap::{Spans, written_ranges};
use crate::{
    base::{
        error::{ApiError, shown_name},
        proto::etcdserverpb::{RequestOp, request_op::Request},
    },
    store::mvcc::KeyRange,
};

/// Checks the steps of a txn without nested ones.
pub(super) fn check(steps: &[RequestOp]) -> Result<(), ApiError> {
    let refuse = |name: &Bytes, reason| {
        Err(ApiError::Malformed(format!("'{}' {reason}. Use separate transactions.", shown_name(name))))
    };
    // Keys that any earlier step writes, and keys that an earlier copy writes.
    let (mut written, mut copied) = (Spans::default(), Spans::default());
    for step in steps.iter().flat_map(|step| &step.request) {
        let copy = if let Request::RequestCopy(copy) = step { Some(copy) } else { None };
        if let Some(copy) = copy.filter(|copy| copy.revision == 0)
            && let Some(name) = written.first_common(&KeyRange::of_name(&copy.source))
        {
            return refuse(&name, "is written by one step, and is in the source of a later one");
        }
        for range in written_ranges(step) {
            if let Some(name) = if copy.is_some() { &written } else { &copied }.first_common(&range) {
                return refuse(&name, "is written by two steps");
            }
            written.insert_range(&range);
            if copy.is_some() {
                copied.insert_range(&range);
            }
        }
    }
    Ok(())
}
