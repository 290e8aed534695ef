//! The memory of one client connection, which depends on its protocol and on the size of its messages.

use std::sync::Arc;

use crate::memory::{
    Charge, MemoryAccount, Use,
    costs::{
        CALL_BYTES, DETACHED_CONNECTION_BYTES, HTTP1_CONNECTION_BYTES, HTTP2_CONNECTION_BYTES, SOCKET_BYTES, TLS_BYTES,
        WEBSOCKET_CONNECTION_BYTES,
    },
};

/// The code that serves a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http1,
    Http2,
    WebSocket,
    /// A response that is sent without hyper.
    Detached,
}

/// Returns the memory of a connection with small messages, in bytes, without that of the kernel.
fn state_bytes(protocol: Protocol, is_tls: bool) -> u64 {
    let protocol_bytes = match protocol {
        Protocol::Http1 => HTTP1_CONNECTION_BYTES,
        Protocol::Http2 => HTTP2_CONNECTION_BYTES,
        Protocol::WebSocket => WEBSOCKET_CONNECTION_BYTES,
        Protocol::Detached => DETACHED_CONNECTION_BYTES,
    };
    protocol_bytes + if is_tls { TLS_BYTES } else { 0 }
}

#[derive(Debug)]
pub(crate) struct ConnectionMemory {
    state: Charge,
    /// Growth of the read buffer. The libraries keep a buffer at its largest size.
    buffer: Charge,
    /// The open request over HTTP/1. The limit on requests counts those over HTTP/2.
    call: Charge,
    _socket: Charge,
}

impl ConnectionMemory {
    /// Returns the memory of a new connection, in bytes. Until its first request, it counts as the largest kind.
    pub(crate) fn initial_bytes(may_be_tls: bool) -> u64 {
        state_bytes(Protocol::Http2, may_be_tls) + SOCKET_BYTES
    }

    pub(crate) fn new(account: &Arc<MemoryAccount>, may_be_tls: bool) -> ConnectionMemory {
        ConnectionMemory {
            state: account.charge(Use::Connections, state_bytes(Protocol::Http2, may_be_tls)),
            buffer: account.charge(Use::Connections, 0),
            call: account.charge(Use::Calls, 0),
            _socket: account.charge(Use::Sockets, SOCKET_BYTES),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.state.bytes() + self.buffer.bytes() + SOCKET_BYTES
    }

    pub(crate) fn set_protocol(&self, protocol: Protocol, is_tls: bool) {
        self.state.resize(state_bytes(protocol, is_tls));
    }

    /// Counts a request over HTTP/1, or its end.
    pub(crate) fn set_has_call(&self, has_call: bool) {
        self.call.resize(if has_call { CALL_BYTES } else { 0 });
    }

    /// Counts a read buffer that has grown by `bytes` in total.
    pub(crate) fn note_buffer(&self, bytes: u64) {
        if bytes > self.buffer.bytes() {
            self.buffer.resize(bytes);
        }
    }
}
