//! Definitions of RPCs from the .proto files.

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
