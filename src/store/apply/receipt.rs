//! Converts the outcome of a write to its receipt. All members must arrive at the same one.

use bytes::Bytes;

use super::compare::branch;
use crate::base::{
    error::ApiError,
    proto::{
        etcdserverpb::{
            PutRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
        },
        mvccpb::KeyValue,
        revgatepb::{Extension, Oversize, Receipt, StepReceipt, receipt::Error},
    },
};

/// A receipt contains the pairs of a txn's reads if they have at most this size together, in bytes.
pub(super) const RECORDED_READ_BYTES_MAX: u64 = 1_024;
/// Maximum length of the text in a recorded error, in bytes.
const ERROR_BYTES_MAX: usize = 1_024;

pub(super) fn of_put(put: &PutRequest, extension: &Extension) -> StepReceipt {
    StepReceipt { lease: extension.lease(put.lease).copied(), ..StepReceipt::default() }
}

/// Returns the receipts of the steps that a txn has executed. `read_bytes` is the size of all pairs that it has read.
pub(super) fn of_steps(
    (txn, extension): (&TxnRequest, &Extension),
    response: &TxnResponse,
    read_bytes: Option<u64>,
) -> Vec<StepReceipt> {
    let are_reads_small = read_bytes.is_some_and(|bytes| bytes <= RECORDED_READ_BYTES_MAX);
    let of_step = |(step, result): (&RequestOp, &ResponseOp)| match (&step.request, &result.response) {
        (Some(Request::RequestPut(_)), Some(Response::ResponseRange(sum))) => of_single_key(&sum.kvs),
        (Some(Request::RequestPut(put)), _) => of_put(put, extension),
        (Some(Request::RequestRange(range)), Some(Response::ResponseRange(found))) => {
            if range.range_end.is_empty() && (are_reads_small || range.keys_only) {
                of_single_key(&found.kvs)
            } else if are_reads_small {
                StepReceipt { kvs: found.kvs.clone(), ..StepReceipt::default() }
            } else {
                StepReceipt { is_omitted: true, ..StepReceipt::default() }
            }
        }
        (Some(Request::RequestChangedKeys(_)), Some(Response::ResponseRange(found))) => {
            let kvs = if are_reads_small { found.kvs.clone() } else { Vec::new() };
            StepReceipt { kvs, is_omitted: !are_reads_small, ..StepReceipt::default() }
        }
        (_, Some(Response::ResponseCopy(copied))) => StepReceipt { copied: Some(*copied), ..StepReceipt::default() },
        (_, Some(Response::ResponseDeleteRange(delete))) => {
            StepReceipt { deleted: delete.deleted, ..StepReceipt::default() }
        }
        _ => StepReceipt::default(),
    };
    branch(txn, response.succeeded).iter().zip(&response.responses).map(of_step).collect()
}

fn of_single_key(kvs: &[KeyValue]) -> StepReceipt {
    let kvs = kvs.iter().map(|kv| KeyValue { key: Bytes::new(), ..kv.clone() }).collect();
    StepReceipt { kvs, ..StepReceipt::default() }
}

/// Returns the recorded form of an error that is a final result. A client may repeat a write after any other error.
pub(super) fn of_error(error: &ApiError) -> Option<Error> {
    let cut = |text: &String| text[..text.floor_char_boundary(ERROR_BYTES_MAX)].to_owned();
    Some(match error {
        ApiError::NotANumber(key) => Error::NotANumber(cut(key)),
        ApiError::Overflow(key) => Error::Overflow(cut(key)),
        ApiError::LeaseNotFound => Error::LeaseNotFound(true),
        ApiError::LimitExceeded(text) => Error::LimitExceeded(cut(text)),
        ApiError::TooManyLeases(leases) => Error::TooManyLeases(*leases as u64),
        ApiError::SourceMissing(name) => Error::SourceMissing(cut(name)),
        ApiError::SourceLeased(name) => Error::SourceLeased(cut(name)),
        ApiError::SourceLeaseEnded(name) => Error::SourceLeaseEnded(cut(name)),
        ApiError::DestinationExists(name) => Error::DestinationExists(cut(name)),
        &ApiError::CopyTooLarge { keys, bytes } => Error::CopyTooLarge(Oversize { keys, bytes }),
        ApiError::Malformed(text) => Error::Malformed(cut(text)),
        ApiError::FutureRevision => Error::FutureRevision(true),
        _ => return None,
    })
}

impl Receipt {
    /// Returns the error with which the write has ended.
    pub(crate) fn take_error(&mut self) -> Option<ApiError> {
        Some(match self.error.take()? {
            Error::NotANumber(key) => ApiError::NotANumber(key),
            Error::Overflow(key) => ApiError::Overflow(key),
            Error::LeaseNotFound(_) => ApiError::LeaseNotFound,
            Error::LimitExceeded(text) => ApiError::LimitExceeded(text),
            Error::TooManyLeases(leases) => ApiError::TooManyLeases(leases as usize),
            Error::SourceMissing(name) => ApiError::SourceMissing(name),
            Error::SourceLeased(name) => ApiError::SourceLeased(name),
            Error::SourceLeaseEnded(name) => ApiError::SourceLeaseEnded(name),
            Error::DestinationExists(name) => ApiError::DestinationExists(name),
            Error::CopyTooLarge(Oversize { keys, bytes }) => ApiError::CopyTooLarge { keys, bytes },
            Error::Malformed(text) => ApiError::Malformed(text),
            Error::FutureRevision(_) => ApiError::FutureRevision,
        })
    }
}
