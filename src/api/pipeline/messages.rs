//! Requests and responses of RPCs: their service methods, the memory that they need, and their details in the log
//! record of a call.
//!
//! `build.rs` implements these traits for every message of the .proto files that has no implementation here.

use prost::Message;

use crate::{
    api::{request::writes, telemetry::record::CallRecord},
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                AuthRoleListRequest, AuthUserListRequest, DeleteRangeRequest, LeaseLeasesRequest,
                LeaseTimeToLiveRequest, PutRequest, RangeRequest, ResponseHeader, TxnRequest,
            },
            v3electionpb::{CampaignRequest, LeaderRequest},
            v3lockpb::LockRequest,
        },
    },
    service::{Caller, ResponseStream, Services, UnaryResponse},
    store::apply::validate::is_read_only,
};

#[allow(clippy::useless_conversion, reason = "generated code converts every response")]
mod generated {
    use super::{
        ApiError, Caller, Request, Response, ResponseHeader, ResponseStream, ServerStream, Services, Unary,
        UnaryResponse,
    };

    include!(concat!(env!("OUT_DIR"), "/methods.rs"));
}

/// A request of an RPC.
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

    /// Refuses a write with a condition that cannot be evaluated.
    fn check_conditions(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Refuses a write with a condition that people mistype in JSON.
    fn check_typed_conditions(&self) -> Result<(), ApiError> {
        Ok(())
    }

    /// Returns true for a txn with an empty operation. The service refuses it with etcd's text.
    fn has_empty_operation(&self) -> bool {
        false
    }

    /// Returns true for a txn that writes. Any unknown field in it could be a condition.
    fn is_writing_txn(&self) -> bool {
        false
    }

    /// Adds sizes and counts to the log record of the call.
    fn describe(&self, _record: &mut CallRecord) {}

    /// Returns the maximum memory that the response needs, in bytes; zero if it is always small.
    fn response_memory(&self, _services: &Services) -> usize {
        0
    }
}

/// A request that gets one response.
pub(crate) trait Unary: Request {
    type Response: Response;
    /// True if the response depends on other clients, as that of a lock does.
    const WAITS_FOR_CLIENTS: bool;

    /// Calls the service method.
    fn execute(
        self,
        services: &Services,
        caller: &Caller,
    ) -> impl Future<Output = Result<UnaryResponse<Self::Response>, ApiError>> + Send;
}

/// A request that gets a stream of responses.
pub(crate) trait ServerStream: Request {
    type Response: Response;
    /// True if the stream stays open for the writes of other clients, instead of ending by itself.
    const WAITS_FOR_CLIENTS: bool = true;

    /// Calls the service method.
    fn open(
        self,
        services: &Services,
        caller: &Caller,
    ) -> impl Future<Output = Result<ResponseStream<Self::Response>, ApiError>> + Send;
}

/// A response of an RPC.
pub(crate) trait Response: Message + 'static {
    /// Returns the header of the response, for the log record of the call.
    fn header(&self) -> Option<&ResponseHeader>;
}

impl Request for RangeRequest {}

impl Request for LockRequest {
    fn describe(&self, record: &mut CallRecord) {
        record.key(&self.name, &[]);
    }
}

impl Request for CampaignRequest {
    fn describe(&self, record: &mut CallRecord) {
        record.key(&self.name, &[]);
    }
}

impl Request for LeaderRequest {
    fn describe(&self, record: &mut CallRecord) {
        record.key(&self.name, &[]);
    }
}

impl Request for PutRequest {
    fn describe(&self, record: &mut CallRecord) {
        record.put(self);
    }
}

impl Request for DeleteRangeRequest {
    fn describe(&self, record: &mut CallRecord) {
        record.delete_range(self);
    }

    fn response_memory(&self, services: &Services) -> usize {
        services.kv.delete_memory(self)
    }
}

impl Request for LeaseTimeToLiveRequest {
    fn response_memory(&self, services: &Services) -> usize {
        services.lease.time_to_live_memory(self).try_into().unwrap_or(usize::MAX)
    }
}

impl Request for LeaseLeasesRequest {
    fn response_memory(&self, services: &Services) -> usize {
        services.lease.leases_memory().try_into().unwrap_or(usize::MAX)
    }
}

impl Request for AuthUserListRequest {
    fn response_memory(&self, services: &Services) -> usize {
        services.auth.names_memory().try_into().unwrap_or(usize::MAX)
    }
}

impl Request for AuthRoleListRequest {
    fn response_memory(&self, services: &Services) -> usize {
        services.auth.names_memory().try_into().unwrap_or(usize::MAX)
    }
}

impl Request for TxnRequest {
    const IS_TXN: bool = true;

    fn check_conditions(&self) -> Result<(), ApiError> {
        if writes::any_compare(self, writes::is_unknown) && self.is_writing_txn() {
            return Err(ApiError::Malformed(
                "a compare has an unknown result or target: use EQUAL, GREATER, LESS or NOT_EQUAL, and VERSION, CREATE, \
                 MOD, VALUE or LEASE"
                    .into(),
            ));
        }
        Ok(())
    }

    fn check_typed_conditions(&self) -> Result<(), ApiError> {
        if writes::any_compare(self, writes::ignores_its_operand) && self.is_writing_txn() {
            return Err(ApiError::Malformed(
                "the operand of a compare does not belong to its target: use VERSION with version, CREATE with \
                 create_revision, MOD with mod_revision, VALUE with value, or LEASE with lease"
                    .into(),
            ));
        }
        Ok(())
    }

    fn has_empty_operation(&self) -> bool {
        self.success.iter().chain(&self.failure).any(|op| op.request.is_none())
    }

    fn is_writing_txn(&self) -> bool {
        !is_read_only(self)
    }

    fn describe(&self, record: &mut CallRecord) {
        record.txn(self);
    }

    fn response_memory(&self, services: &Services) -> usize {
        services.kv.txn_memory(self, services.kv.txn_ops_max())
    }
}
