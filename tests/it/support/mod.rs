//! Shared test support: the real binary as a child process, and a minimal HTTP client.

mod client;
mod server;
#[path = "../../../src/base/clock/watchdog.rs"]
pub(crate) mod watchdog;

use std::net::SocketAddr;

use tokio::net::TcpSocket;

pub(crate) use self::{
    client::{Client, Lines, Response, metric},
    server::{ANSWER_MAX, Limits, Server, binary, is_foreign, is_omitted, refusal, wait_until},
};

/// Returns the seed for the random choices of a test: `REVGATE_TEST_SEED`, or 1.
pub(crate) fn seed() -> u64 {
    std::env::var("REVGATE_TEST_SEED").map_or(1, |seed| seed.parse().expect("REVGATE_TEST_SEED is a whole number"))
}

/// Encodes bytes as base64, as JSON requests need it for keys and values.
pub(crate) fn base64(bytes: impl AsRef<[u8]>) -> String {
    base64_simd::STANDARD.encode_to_string(bytes)
}

/// Replaces text in single quotes by JSON strings in base64: `{"key":'foo'}` becomes `{"key":"Zm9v"}`. `\0` stands for
/// a zero byte.
pub(crate) fn with_base64(json: &str) -> String {
    let mut parts = json.split('\'');
    let mut text = parts.next().unwrap_or_default().to_owned();
    while let (Some(quoted), Some(after)) = (parts.next(), parts.next()) {
        text.push_str(&format!("\"{}\"{after}", base64(quoted.replace("\\0", "\0"))));
    }
    text
}

/// Binds a port without listening on it. Until the socket is dropped, connections are refused and the system gives the
/// port to no other test, but a server can still listen on it.
pub(crate) fn reserve_port(address: SocketAddr) -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(address).unwrap();
    socket
}

/// Returns bytes that do not compress, so that they take their size in the log.
pub(crate) fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    fastrand::Rng::with_seed(1).fill(&mut noise);
    noise
}
