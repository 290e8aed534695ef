//! Tests of what a panic ends. The hook belongs to the process, so each test runs again in a process of its own.

use std::{
    env,
    os::unix::process::ExitStatusExt as _,
    process::{Command, Output},
    sync::Arc,
    thread,
};

use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use hyper::Request;
use prometheus::IntCounter;
use prost::Message as _;
use rustix::process::Signal;
use tokio::sync::watch;

use super::{
    grpc::{WATCH, framed, send, watch_of},
    harness::{Member, status},
    http2,
    sockets::Socket,
};
use crate::{
    api::{
        listen::panics::{contain, spawn_blocking},
        pipeline::{call::PANICKING_REQUEST_BYTES, watch::PANICKING_KEY},
    },
    base::sync::Mutex,
    server::panic_hook,
    store::apply,
};

const CHILD_VARIABLE: &str = "REVGATE_TEST_HAS_OWN_PROCESS";
const OTHER_CLIENTS: usize = 50;

/// Runs `test` with the panic hook in a new process, and returns the output of that process. In there, returns `None`.
fn in_own_process(test: impl AsyncFnOnce()) -> Option<Output> {
    if env::var_os(CHILD_VARIABLE).is_none() {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", thread::current().name().unwrap(), "--nocapture"]).env(CHILD_VARIABLE, "1");
        return Some(command.output().unwrap());
    }
    tracing_subscriber::fmt().with_max_level(tracing::Level::ERROR).with_writer(std::io::stderr).init();
    panic_hook::install();
    tokio::runtime::Runtime::new().unwrap().block_on(test());
    None
}

fn assert_survives(test: impl AsyncFnOnce()) {
    let Some(output) = in_own_process(test) else { return };
    let log = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && log.contains("a front end panicked"), "{}: {log}", output.status);
}

fn assert_aborts(reason: &str, test: impl AsyncFnOnce()) {
    let Some(output) = in_own_process(test) else { return };
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.signal(), Some(Signal::ABORT.as_raw()), "{log}");
    assert!(log.lines().any(|line| line.contains("fatal") && line.contains(reason)), "{log}");
}

/// Returns the uses of the account that belong to clients.
fn client_memory(member: &Member) -> Vec<(&'static str, u64)> {
    let of_store = ["keys", "leases", "users", "writes", "apply", "reserved"];
    member.store().memory().uses().filter(|(name, _)| !of_store.contains(name)).collect()
}

/// Writes a key and expects each event, on two connections, until `is_over` is set and one more write is done.
async fn write_and_watch(member: &Member, number: usize, is_over: watch::Receiver<bool>) {
    let path = format!("/kv/other/{number}");
    let (mut socket, mut client) = (Socket::open(member, &format!("{path}?watch")).await, member.connect().await);
    for round in 0.. {
        let is_last = *is_over.borrow();
        assert!(client.request("PUT", &path, "", &round.to_string()).await.status < 300);
        let mut event = socket.json().await;
        while event["type"] != "put" {
            event = socket.json().await;
        }
        assert_eq!(event["value"], round.to_string());
        if is_last {
            break;
        }
    }
}

/// Makes a handler panic on each transport, and expects the end of its connection. Returns the number of panics.
async fn panic_in_requests(member: &Member) -> u64 {
    let body = "a".repeat(PANICKING_REQUEST_BYTES);
    for line in ["PUT /kv/a", "POST /v3/kv/put"] {
        let mut client = member.connect().await;
        client
            .send(format!("{line} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())
            .await;
        assert_eq!(client.rest().await, b"", "{line}");
    }
    let over_http2 = Request::put("http://x/kv/a").body(body.clone().into());
    let grpc = Request::post("http://x/etcdserverpb.KV/Put").header("content-type", "application/grpc");
    for request in [over_http2, grpc.body(framed(0, body.as_bytes()).into())] {
        let (mut sender, connection) = http2::connect(member).await;
        assert!(sender.send_request(request.unwrap()).await.is_err());
        drop(connection.await.unwrap());
    }
    let mut socket = Socket::open(member, "/v3/kv/put").await;
    socket.send(&body).await;
    socket.expect_cut().await;
    5
}

/// Like [`panic_in_requests`], in watches.
async fn panic_in_watches(member: &Member) -> u64 {
    let create =
        format!(r#"{{"create_request":{{"key":"{}"}}}}"#, base64_simd::STANDARD.encode_to_string(PANICKING_KEY));
    let mut streams = Vec::new();
    for request in [
        format!("GET /kv/{PANICKING_KEY}?watch HTTP/1.1\r\nHost: x\r\n\r\n"),
        format!("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{create}", create.len()),
    ] {
        let mut client = member.connect().await;
        client.send(request.as_bytes()).await;
        assert_eq!(status(&client.head().await), 200);
        streams.push(client);
    }
    let mut sockets =
        [Socket::open(member, &format!("/kv/{PANICKING_KEY}?watch")).await, Socket::open(member, "/v3/watch").await];
    sockets[1].send(&create).await;
    sockets[1].json().await;
    let mut grpc = send(member, WATCH, "", framed(0, &watch_of(PANICKING_KEY.into()).encode_to_vec())).await;
    grpc.frame().await.unwrap().unwrap();
    member.until(|metrics| metrics.watcher_total.get() == OTHER_CLIENTS as i64 + 5).await;

    member.connect().await.request("PUT", &format!("/kv/{PANICKING_KEY}"), "", "value").await;
    for stream in &mut streams {
        assert!(!stream.rest().await.ends_with(b"0\r\n\r\n"), "the response must not look complete");
    }
    join_all(sockets.iter_mut().map(Socket::expect_cut)).await;
    assert!(grpc.collect().await.is_err());
    5
}

#[test]
fn a_panic_in_a_handler_ends_only_its_connection_on_each_transport() {
    assert_survives(async || {
        let member = Member::with_connections_max(4 * OTHER_CLIENTS).await;
        let (before, (end, is_over)) = (client_memory(&member), watch::channel(false));
        let others = join_all((0..OTHER_CLIENTS).map(|number| write_and_watch(&member, number, is_over.clone())));
        let provoke = async {
            member.until(|metrics| metrics.watcher_total.get() == OTHER_CLIENTS as i64).await;
            let panics = panic_in_requests(&member).await + panic_in_watches(&member).await;
            end.send_replace(true);
            panics
        };
        let (_, panics) = tokio::join!(others, provoke);
        assert_eq!(member.metrics.front_end_panics.get(), panics);
        member.no_watch_streams().await;
        member.until(|_| client_memory(&member) == before).await;
        member.stop().await;
    });
}

fn counter() -> IntCounter {
    IntCounter::new("panics", "Panics.").unwrap()
}

#[test]
fn a_panic_in_the_blocking_work_of_a_request_fails_only_that_work() {
    assert_survives(async || {
        let panics = counter();
        let work = contain(&panics, async { spawn_blocking::<()>(|| panic!("on purpose")).await });
        assert!(work.await.unwrap_err().is_panic());
        assert_eq!(panics.get(), 1);
    });
}

#[test]
fn a_panic_in_apply_ends_the_process() {
    assert_aborts("src/store/apply/", async || {
        let member = Member::start().await;
        member.connect().await.request("PUT", &format!("/kv/{}", apply::PANICKING_KEY), "", "").await;
    });
}

#[test]
fn a_panic_of_a_front_end_under_a_lock_ends_the_process() {
    assert_aborts("half changed", async || {
        let shared = Arc::new(Mutex::new(()));
        let change = async move {
            let _guard = shared.lock();
            panic!("half changed");
        };
        drop(tokio::spawn(contain(&counter(), change)).await);
    });
}

#[test]
fn a_panic_in_a_task_without_a_client_ends_the_process() {
    assert_aborts("in the background", async || drop(tokio::spawn(async { panic!("in the background") }).await));
}
