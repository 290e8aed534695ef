//! Rules for TLS connections, in addition to the certificate files.

/// Rules for the connections of clients and of peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TlsPolicies {}
