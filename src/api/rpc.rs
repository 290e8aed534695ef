//! Definitions of RPCs from the .proto files, and their implementations with requests and responses as JSON text.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{
    range::EncodedResponse,
    server::budget::Memory,
    state::Api,
    telemetry::{meter::Meter, record::CallRecord},
};
use crate::{
    error::ApiError,
    service::{Caller, ResponseStream, UnaryResponse},
};

/// An RPC as its .proto file describes it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Definition {
    /// Full name of the gRPC service.
    pub(crate) service: &'static str,
    /// Name of the method in the service.
    pub(crate) method: &'static str,
    /// Path of the method over gRPC.
    pub(crate) grpc_path: &'static str,
    /// Kind of the call in metrics, for example `unary`.
    pub(crate) kind: &'static str,
    /// Paths of the JSON gateway. Metrics use the first one. Empty if the RPC is served over gRPC only.
    pub(crate) paths: &'static [&'static str],
    /// True if a call waits for other clients.
    pub(crate) waits_for_clients: bool,
}

/// Methods that change nothing. A method that is not listed counts as a write.
const READING_METHODS: &str = "Range RangeStream Watch LeaseTimeToLive LeaseLeases MemberList Status Hash HashKV \
    Snapshot AuthStatus Authenticate UserGet UserList RoleGet RoleList Leader Observe";

impl Definition {
    /// Returns true if a call can change the store or the cluster.
    pub(crate) fn can_write(&self) -> bool {
        !READING_METHODS.split(' ').any(|method| method == self.method)
    }

    /// Labels of the RPC in gRPC's metrics.
    pub(crate) fn labels(&self) -> [&'static str; 3] {
        [self.kind, self.service, self.method]
    }
}

/// An RPC that the JSON gateway and WebSockets serve.
pub(crate) struct Rpc {
    pub(crate) definition: Definition,
    pub(crate) meter: Arc<Meter>,
    pub(crate) call: TextRpc,
    /// Result of [`Definition::can_write`].
    pub(crate) can_write: bool,
}

/// The implementation of an RPC, with requests and responses as JSON text.
pub(crate) enum TextRpc {
    Unary(Arc<TextCall>),
    /// Responds to one request with a stream.
    ServerStream(Arc<TextStream>),
    Watch,
    KeepAlive,
}

/// Handles a request in JSON, and returns one response.
pub(crate) type TextCall = dyn for<'a, 'r> Fn(CallContext<'a, 'r>, Bytes) -> BoxFuture<'a, Result<UnaryResponse<EncodedResponse>, ApiError>>
    + Send
    + Sync;

/// Handles a request in JSON, and returns a stream of responses.
pub(crate) type TextStream =
    dyn for<'a> Fn(&'a Api, &'a Caller, &'a [u8]) -> BoxFuture<'a, Result<TextResponses, ApiError>> + Send + Sync;

/// Responses of a stream, each as the JSON text `{"result":…}`. Nothing follows an error.
pub(crate) type TextResponses = ResponseStream<Vec<u8>>;

/// Everything that a call uses besides its request.
pub(crate) struct CallContext<'a, 'r> {
    pub(crate) api: &'a Api,
    pub(crate) caller: &'a Caller,
    /// Log record of the call.
    pub(crate) record: &'a mut CallRecord<'r>,
    /// Memory for large requests and responses.
    pub(crate) memory: &'a mut Memory<'r>,
    /// True if unknown fields are refused.
    pub(crate) is_strict: bool,
    /// True if the RPC can write.
    pub(crate) can_write: bool,
    /// Set to the name of an unknown field in the request.
    pub(crate) unknown_field: &'a mut Option<Box<str>>,
}
