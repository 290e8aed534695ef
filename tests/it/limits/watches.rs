//! Tests with many watches and slow clients.

use std::time::Duration;

use serde_json::json;

use crate::support::{Limits, Server, base64, wait_until};

const WATCHERS: usize = 400;
const VALUE_BYTES: usize = 1_400_000;
const DELIVERED_MAX: Duration = Duration::from_secs(60);
/// Number of large puts. Together they exceed what the system buffers for a client that does not read.
const PUTS: usize = 5;
/// Memory limit of the server. It is far too small for a separate copy of an event for each watcher.
const MEMORY_BYTES_MAX: u64 = 600 << 20;

/// The watches have different ids and ranges, but share one copy of each event.
#[test]
#[ignore = "takes several seconds: .ci/run long_tests"]
fn slow_watchers_share_the_memory_of_a_large_event() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = Server::start_limited(dir.path(), &[], Limits::SMALL);
    let mut lines: Vec<_> = (0..WATCHERS)
        .map(|number| {
            let end = base64(format!("l{number}"));
            let create = json!({"create_request": {
                "key": base64("k"), "range_end": end, "watch_id": (number + 1).to_string(),
            }});
            let mut lines = server.client().open_lines("/v3/watch", &create.to_string());
            assert_eq!(lines.next_json()["result"]["created"], true);
            lines
        })
        .collect();
    let mut client = server.client();
    let value = base64(vec![b'v'; VALUE_BYTES]);
    for _ in 0..PUTS {
        client.call("/v3/kv/put", &json!({"key": base64("key"), "value": value}));
    }
    wait_until("events that are on their way to all watchers", DELIVERED_MAX, || {
        (client.metric("revgate_watch_events_delivered_total") >= WATCHERS as f64).then_some(())
    });
    assert!(server.data_bytes() < MEMORY_BYTES_MAX, "{} bytes", server.data_bytes());
    let told = lines[WATCHERS / 2].next_json();
    assert_eq!(told["result"]["watch_id"], (WATCHERS / 2 + 1).to_string());
    assert_eq!(told["result"]["events"][0]["kv"]["value"], value);
    assert!(server.is_alive());
}

#[test]
fn a_client_of_server_sent_events_takes_less_than_10_kib() {
    use std::io::{BufRead as _, BufReader, Write as _};

    let dir = tempfile::tempdir().unwrap();
    let server = Server::start(dir.path());
    let wait_for =
        |stream: &mut BufReader<_>, start| assert!(stream.lines().any(|line| line.unwrap().starts_with(start)));
    let open = |_| {
        let mut stream = BufReader::new(std::net::TcpStream::connect(server.address()).unwrap());
        stream.get_mut().write_all(b"GET /kv/app/ HTTP/1.1\r\nHost: x\r\nAccept: text/event-stream\r\n\r\n").unwrap();
        wait_for(&mut stream, "id:");
        stream
    };
    // The first clients also pay for stacks and buffers that all clients share.
    let mut streams: Vec<_> = (0..100).map(open).collect();
    let before = server.anonymous_bytes();
    streams.extend((0..WATCHERS).map(open));
    let each = server.anonymous_bytes().saturating_sub(before) / WATCHERS as u64;
    println!("{each} bytes per client");
    assert!(each < 10 << 10);
    server.client().request("PUT", "/kv/app/key", b"value").unwrap();
    streams.iter_mut().for_each(|stream| wait_for(stream, "data:"));
}
