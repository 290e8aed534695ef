//! The JSON gateway: RPCs over plain HTTP, with messages in the proto3 JSON mapping, as in etcd's gateway.

mod handlers;
mod requests;

pub(crate) use self::handlers::serve;
