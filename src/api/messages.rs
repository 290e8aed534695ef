//! Requests and responses of RPCs: the memory that they need, and their details in the log record of a call.
//!
//! `build.rs` implements both traits for every message of the .proto files that has no implementation here.

use prost_reflect::prost::Message;

use super::telemetry::record::CallRecord;
use crate::{
    error::ApiError,
    proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest},
    service::KvService,
};

/// A request of a unary RPC.
pub(crate) trait Request: Message + Default + 'static {
    /// True for `TxnRequest`, the only request with nested lists.
    const IS_TXN: bool = false;

    /// Returns the error for a request whose lists are too long to decode.
    fn too_many_items() -> ApiError {
        if Self::IS_TXN {
            ApiError::TooManyOps
        } else {
            ApiError::LimitExceeded("too many list items: send fewer items per request".into())
        }
    }

    /// Adds sizes and counts to the log record of the call.
    fn describe(&self, _record: &mut CallRecord<'_>) {}

    /// Returns the maximum memory that the response needs, in bytes; zero if it is always small.
    fn response_memory(&self, _kv: &KvService) -> usize {
        0
    }
}

/// A response of an RPC.
pub(crate) trait Response: Message + 'static {
    /// Returns the header of the response, for the log record of the call.
    fn header(&self) -> Option<&ResponseHeader>;
}

impl Request for RangeRequest {}

impl Request for PutRequest {
    fn describe(&self, record: &mut CallRecord<'_>) {
        record.put(self);
    }
}

impl Request for DeleteRangeRequest {
    fn describe(&self, record: &mut CallRecord<'_>) {
        record.delete_range(self);
    }

    fn response_memory(&self, kv: &KvService) -> usize {
        kv.delete_memory(self)
    }
}

impl Request for TxnRequest {
    const IS_TXN: bool = true;

    fn describe(&self, record: &mut CallRecord<'_>) {
        record.txn(self);
    }

    fn response_memory(&self, kv: &KvService) -> usize {
        kv.txn_memory(self)
    }
}
