//! Tests that writes wait for the deliveries of a busy member, but never for a client.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use serde_json::json;

use crate::support::{Server, base64, wait_until};

const WAIT_MAX: Duration = Duration::from_secs(120);
const DELAYED: &str = "revgate_watch_delayed_writes_total";

/// Opens a stream with `count` watches of one key, and returns its socket without reading.
fn watch(server: &Server, count: usize, start_revision: i64) -> TcpStream {
    let create = json!({"create_request": {"key": base64("key"), "start_revision": start_revision}});
    let (body, mut socket) = (create.to_string().repeat(count), TcpStream::connect(server.address()).unwrap());
    write!(socket, "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    socket
}

/// Runs `read` on each socket, and writes from four clients, until `is_done` returns true.
fn run(server: &Server, sockets: &[TcpStream], read: fn(&TcpStream), value_bytes: usize, is_done: impl Fn() -> bool) {
    /// Ends the threads, also after a failure.
    struct End<'a>(&'a AtomicBool, &'a [TcpStream]);
    impl Drop for End<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
            self.1.iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
        }
    }
    let (has_ended, put) =
        (AtomicBool::new(false), json!({"key": base64("key"), "value": base64(vec![1; value_bytes])}));
    thread::scope(|scope| {
        let _end = End(&has_ended, sockets);
        for socket in sockets {
            scope.spawn(move || read(socket));
        }
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = server.client();
                while !has_ended.load(Ordering::Relaxed) {
                    client.call("/v3/kv/put", &put);
                }
            });
        }
        wait_until("the load has its effect", WAIT_MAX, || is_done().then_some(()));
    });
}

fn read_all(mut socket: &TcpStream) {
    drop(io::copy(&mut socket, &mut io::sink()));
}

fn read_slowly(mut socket: &TcpStream) {
    while socket.read(&mut [0; 16 << 10]).is_ok_and(|bytes| bytes > 0) {
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn writes_wait_while_the_member_cannot_send_their_events() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    run(&server, &[watch(&server, 500, 0)], read_all, 100, || server.client().metric(DELAYED) > 0.0);
}

#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn no_write_waits_for_a_slow_client_or_for_clients_that_resume() {
    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let metric = |name| server.client().metric(name);
    let is_behind = || metric("etcd_debugging_mvcc_slow_watcher_total") > 0.0;
    run(&server, &[watch(&server, 1, 0)], read_slowly, 200_000, is_behind);

    let (fleet, delivered) =
        ([(); 20].map(|()| watch(&server, 1, 2)), || metric("revgate_watch_events_delivered_total"));
    let before = delivered();
    run(&server, &fleet, read_all, 100, || delivered() > before + 1_000.0);
    assert_eq!(metric(DELAYED), 0.0);
}
