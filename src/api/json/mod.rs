//! The JSON gateway: RPCs over HTTP and WebSocket, with messages in the proto3 JSON mapping, as in etcd's gateway.

mod handlers;
mod requests;
pub(crate) mod socket;

pub(crate) use self::handlers::serve;
