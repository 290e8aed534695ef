//! The memory of one client connection, which depends on its protocol and on the size of its messages.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::base::memory::{
    Charge, MemoryAccount, Use,
    costs::{
        CALL_BYTES, DETACHED_CONNECTION_BYTES, HTTP1_CONNECTION_BYTES, HTTP2_CONNECTION_BYTES, HTTP2_TABLE_PLACE_BYTES,
        SOCKET_BYTES, TLS_BYTES, WEBSOCKET_CONNECTION_BYTES,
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
    /// The places in h2's table for the most streams that were open at once, and for the most that it has remembered
    /// after a reset.
    stream_table: [Charge; 2],
    /// Requests and responses in transit that no budget counts.
    pub(super) transfers: Charge,
    /// Size of the large events that the client has not read. The account counts them once for all their clients.
    pub(super) unread_event_bytes: AtomicU64,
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
            stream_table: [(); 2].map(|()| account.charge(Use::Connections, 0)),
            transfers: account.charge(Use::Transfers, 0),
            unread_event_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        let table_bytes: u64 = self.stream_table.iter().map(Charge::bytes).sum();
        self.state.bytes() + self.buffer.bytes() + table_bytes + self.transfers.bytes() + SOCKET_BYTES
    }

    pub(crate) fn unread_event_bytes(&self) -> u64 {
        self.unread_event_bytes.load(Relaxed)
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
        raise(&self.buffer, bytes);
    }

    /// Counts the places of this many open streams of HTTP/2.
    pub(crate) fn note_open_streams(&self, count: u64) {
        raise(&self.stream_table[0], count * HTTP2_TABLE_PLACE_BYTES);
    }

    /// Counts the places of this many streams that h2 remembers after a reset.
    pub(crate) fn note_reset_streams(&self, count: u64) {
        raise(&self.stream_table[1], count * HTTP2_TABLE_PLACE_BYTES);
    }
}

/// Counts memory that keeps its largest size.
fn raise(charge: &Charge, bytes: u64) {
    if bytes > charge.bytes() {
        charge.resize(bytes);
    }
}
