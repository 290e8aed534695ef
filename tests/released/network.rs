//! Checks that released routes and gRPC methods remain.

use std::{
    net::{SocketAddr, TcpListener, TcpStream},
    path::Path,
};

use bytes::Bytes;
use http_body_util::Empty;
use hyper::{Request, StatusCode, client::conn::http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;

use crate::{
    lists::assert_all_remain,
    support::{ANSWER_MAX, Server, base64, wait_until},
};

/// Returns a random loopback address. Its port is below the range from which Linux assigns ports.
pub(crate) fn own_address() -> SocketAddr {
    SocketAddr::from(([127, fastrand::u8(1..255), fastrand::u8(..), fastrand::u8(1..255)], 23_890))
}

#[test]
fn routes_remain() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    assert_eq!(server.client().request("PUT", "/lock/held", b"{}").unwrap().status, 200);
    assert_all_remain("route", "POST /v3/kv/invented", |entry| {
        let ((method, path), mut client) = (entry.split_once(' ').unwrap(), server.client());
        client.call("/v3/kv/put", &json!({"key": base64("folder/key")}));
        if path.starts_with("/quota/") || path.starts_with("/quota?") {
            client.request("PUT", path, br#"{"keys":0}"#).unwrap();
        }
        // The body is invalid, so that no call has an effect or waits.
        let body = if matches!(method, "GET" | "DELETE") { "" } else { "{" };
        let status = client.request(method, path, body.as_bytes()).unwrap().status;
        status < 500 && !matches!(status, 404 | 405)
    });
}

/// Returns true if a gRPC method exists. Only an existing method refuses GET with 405, and the call has no effect.
fn has_rpc(address: SocketAddr, path: &str) -> bool {
    let call = async {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(socket)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::get(format!("http://{address}{path}")).header("content-type", "application/grpc");
        sender.send_request(request.body(Empty::<Bytes>::new()).unwrap()).await.unwrap().status()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(ANSWER_MAX, call).await }).unwrap() == StatusCode::METHOD_NOT_ALLOWED
}

#[test]
fn rpcs_remain() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    assert_all_remain("rpc", "/etcdserverpb.KV/Invented", |path| has_rpc(server.address(), path));
}

/// Starts a member whose peer never answers. A member without peers does not open the port for them.
fn start_with_peer(data_dir: &Path, address: SocketAddr, peer: &TcpListener) -> Server {
    let flags = [
        format!("--initial-cluster=default=http://{address},other=http://{}", peer.local_addr().unwrap()),
        format!("--listen-peer-urls=http://{address}"),
        format!("--initial-advertise-peer-urls=http://{address}"),
    ];
    let server = Server::spawn_at(None, data_dir, own_address(), &flags.each_ref().map(String::as_str), &[]);
    wait_until("the port for peers", ANSWER_MAX, || TcpStream::connect(address).ok());
    server
}

#[test]
fn rpcs_between_members_remain() {
    let (dir, address, peer) = (tempfile::tempdir().unwrap(), own_address(), TcpListener::bind("127.0.0.1:0").unwrap());
    let _server = start_with_peer(dir.path(), address, &peer);
    assert_all_remain("peer-rpc", "/peerpb.PeerLog/Invented", |path| has_rpc(address, path));
}
