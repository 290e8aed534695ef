//! WebSockets for the JSON gateway and for `/kv`: handshakes, frames, pings and the closing handshake.

mod client;
mod frames;
mod handshake;
mod inbound;

use hyper::{Method, Request, header::UPGRADE};

pub(crate) use self::{client::Client, frames::frame_in_place, handshake::Handshake};

/// Messages are collected up to this size, in bytes, and written together.
pub(crate) const GATHERED_BYTES: usize = 32 * 1024;

/// Returns true if the client wants a WebSocket: an upgrade over HTTP/1.1, an extended CONNECT over HTTP/2.
pub(crate) fn wants_upgrade<B>(request: &Request<B>) -> bool {
    request.method() == Method::CONNECT
        || request.headers().get(UPGRADE).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}
