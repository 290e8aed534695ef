//! Reads requests: their path, credentials, options and body. Also applies the rules for browsers.

pub(crate) mod access;
pub(crate) mod cors;
pub(crate) mod credentials;
pub(crate) mod digests;
pub(crate) mod head;
pub(crate) mod hosts;
pub(crate) mod limits;
pub(crate) mod login;
pub(crate) mod options;
pub(crate) mod path;
pub(crate) mod spelling;
pub(crate) mod writes;

/// The front ends that serve calls. Each has its own headers for options and credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrontEnd {
    Grpc,
    Json,
    WebSocket,
    Kv,
}
