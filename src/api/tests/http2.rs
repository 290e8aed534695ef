//! Tests of requests that share an HTTP/2 connection.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::http2::{self, SendRequest},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use tokio::{net::TcpStream, task::JoinHandle};

use super::harness::{Member, MemberOptions};
use crate::{base::proto::etcdserverpb::PutRequest, store::disk::sim::Call};

pub(super) type Sender = SendRequest<Full<Bytes>>;

/// Returns a sender of requests, and the task that runs its connection.
pub(super) async fn connect(member: &Member) -> (Sender, JoinHandle<hyper::Result<()>>) {
    let stream = TokioIo::new(TcpStream::connect(member.address).await.unwrap());
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    (sender, tokio::spawn(connection))
}

async fn get(mut sender: Sender, path: &str) -> Response<Incoming> {
    sender.send_request(Request::get(format!("http://x{path}")).body(Full::default()).unwrap()).await.unwrap()
}

async fn put(mut sender: Sender) -> hyper::Result<Response<Incoming>> {
    let message = PutRequest { key: "a".into(), ..Default::default() }.encode_to_vec();
    let body = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    let request = Request::post("http://x/etcdserverpb.KV/Put").header("content-type", "application/grpc");
    sender.send_request(request.body(body.into()).unwrap()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_responses_contain_the_date() {
    let member = Member::start().await;
    let (sender, _connection) = connect(&member).await;
    for path in ["/version", "/none"] {
        let response = get(sender.clone(), path).await;
        assert!(httpdate::parse_http_date(response.headers()["date"].to_str().unwrap()).is_ok(), "{path}");
    }
    assert!(put(sender).await.unwrap().headers().contains_key("date"));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_announces_the_length_of_its_value() {
    let member = Member::start().await;
    let (sender, _connection) = connect(&member).await;
    for value in ["", "x"] {
        member.connect().await.request("PUT", "/kv/a", "", value).await;
        assert_eq!(get(sender.clone(), "/kv/a").await.headers()["content-length"], value.len().to_string());
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_is_complete_only_with_the_end_of_its_stream() {
    for (length, ends, is_complete) in [
        (None, true, true),
        (Some(4), true, true),
        (None, false, false),
        (Some(4), false, false),
        (Some(9), false, false),
    ] {
        let (client_io, server_io) = tokio::io::duplex(4096);
        let (bodies, mut received) = tokio::sync::mpsc::unbounded_channel();
        // The body outlives its request, so the reset cannot cancel the read.
        let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
            bodies.send(request.into_body()).unwrap();
            std::future::pending::<hyper::Result<Response<Full<Bytes>>>>()
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(server.serve_connection(TokioIo::new(server_io), service));
        let (mut sender, connection) = h2::client::handshake(client_io).await.unwrap();
        tokio::spawn(connection);
        let request =
            length.into_iter().fold(Request::put("http://x/"), |it, bytes| it.header("content-length", bytes));
        let (_response, mut upload) = sender.send_request(request.body(()).unwrap(), false).unwrap();
        upload.send_data("part".into(), ends).unwrap();
        let mut body = received.recv().await.unwrap();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "part");
        if !ends {
            upload.send_reset(h2::Reason::NO_ERROR);
        }
        assert_eq!(body.collect().await.is_ok(), is_complete, "{length:?} {ends}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_that_is_reset_changes_nothing() {
    let member = Member::start().await;
    let (mut sender, connection) =
        h2::client::handshake(TcpStream::connect(member.address).await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let requests = [("PUT", "/kv/a", "part"), ("PUT", "/lock/a", "me"), ("POST", "/v3/kv/put", r#"{"key":"YQ=="}"#)];
    for (method, path, part) in requests.into_iter().cycle().take(60) {
        let request = Request::builder().method(method).uri(format!("http://x{path}")).body(()).unwrap();
        let (_response, mut upload) = sender.send_request(request, false).unwrap();
        upload.send_data(part.into(), false).unwrap();
        // The member has received the part once it responds to a later request.
        let version = Request::get("http://x/version").body(()).unwrap();
        sender.send_request(version, true).unwrap().0.await.unwrap();
        upload.send_reset(h2::Reason::NO_ERROR);
    }
    assert_eq!(member.connect().await.request("PUT", "/kv/b", "", "").await.body, "{\"revision\":2}\n");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_requests_do_not_block_their_connection() {
    const PUTS: i64 = 1_000;
    // The puts must outlast the hold, however slow the machine is.
    let member = Member::with(MemberOptions { election_timeout: Duration::from_secs(50), ..Default::default() }).await;
    // Otherwise, the puts would wait for the rise of the feature level, and not in the log.
    assert_eq!(member.status_of("/upgrade/finish", "").await, 200);
    let (sender, _connection) = connect(&member).await;
    member.log_disk.hold(Call::SyncData);
    let puts: Vec<_> = (0..PUTS).map(|_| tokio::spawn(put(sender.clone()))).collect();
    member.until(|metrics| metrics.proposals_pending.get() == PUTS).await;
    assert_eq!(get(sender, "/version").await.status(), 200);
    member.log_disk.release();
    for response in join_all(puts).await {
        let body = response.unwrap().unwrap().into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
    }
    assert_eq!(member.store().revision(), 1 + PUTS);
    member.stop().await;
}
