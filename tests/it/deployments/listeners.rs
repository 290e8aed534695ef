//! Separate listeners for HTTP, the limit of streams, and requests that the HTTP/2 library resets.

use std::{
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
};

use super::process::Launch;
use crate::support::{ANSWER_MAX, wait_until};

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(ANSWER_MAX)).unwrap();
    stream
}

/// Returns the whole response to a request over HTTP/1.1.
pub(super) fn get(address: SocketAddr, host: &str, path: &str) -> String {
    let (mut stream, mut response) = (connect(address), String::new());
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// A client that writes the frames of HTTP/2 itself, because libraries refuse to send an invalid authority.
struct Http2(TcpStream);

impl Http2 {
    fn connect(address: SocketAddr) -> Http2 {
        let mut client = Http2(connect(address));
        client.0.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").unwrap();
        client.send(SETTINGS, 0, 0, &[]);
        client
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        self.0.write_all(&[&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()).unwrap();
    }

    /// Opens a gRPC call, and leaves its body open.
    fn open_call(&mut self, stream: u32, authority: &str) {
        let headers = [
            (":method", "POST"),
            (":scheme", "http"),
            (":path", "/etcdserverpb.Watch/Watch"),
            (":authority", authority),
            ("content-type", "application/grpc"),
        ];
        let text = |text: &str| [&[u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        let block = headers.map(|(name, value)| [vec![0], text(name), text(value)].concat()).concat();
        self.send(HEADERS, 4, stream, &block);
    }

    /// Returns the flags, the stream and the payload of the next frame of a kind.
    fn next(&mut self, kind: u8) -> (u8, u32, Vec<u8>) {
        loop {
            let mut head = [0; 9];
            self.0.read_exact(&mut head).unwrap();
            let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
            self.0.read_exact(&mut payload).unwrap();
            if head[3] == kind {
                return (head[4], u32::from_be_bytes(head[5..].try_into().unwrap()), payload);
            }
        }
    }
}

/// Returns true if a watch stays open. A refusal ends the stream with its headers.
fn serves_grpc(address: SocketAddr) -> bool {
    let mut client = Http2::connect(address);
    client.open_call(1, "localhost");
    client.next(HEADERS).0 & 1 == 0
}

#[test]
fn with_listeners_for_http_the_other_listeners_serve_only_grpc() {
    let dir = tempfile::tempdir().unwrap();
    let server = Launch::revgate(dir.path()).start(&["--listen-client-http-urls=http://127.0.0.1:0"]);
    let members = server.client().call("/v3/cluster/member/list", &serde_json::json!({}));
    let advertised = members["members"][0]["clientURLs"].as_array().unwrap();
    let [grpc] = &advertised[..] else { panic!("{advertised:?}") };
    let grpc: SocketAddr = grpc.as_str().unwrap().trim_start_matches("http://").parse().unwrap();
    assert!(serves_grpc(grpc) && !serves_grpc(server.address()));
    for path in ["/metrics", "/kv/a", "/v3/kv/range", "/console/"] {
        assert!(get(grpc, "localhost", path).contains("this port serves only gRPC"), "{path}");
    }
    let shared = ["--listen-client-urls=http://127.0.0.1:1", "--listen-client-http-urls=http://127.0.0.1:1"];
    assert!(Launch::revgate(dir.path()).run(&shared).2.contains("use another port"));
}

#[test]
fn announces_and_enforces_the_limit_of_streams() {
    let dir = tempfile::tempdir().unwrap();
    for (value, limit) in [("2", 2_u32), ("0", 2_000), ("4294967295", 8_000)] {
        let server = Launch::revgate(dir.path()).start(&["--max-concurrent-streams", value]);
        let mut client = Http2::connect(server.address());
        let (.., settings) = client.next(SETTINGS);
        assert!(settings.chunks(6).any(|setting| setting == [&[0, 3][..], &limit.to_be_bytes()].concat()), "{value}");
        if limit == 2 {
            client.send(SETTINGS, 1, 0, &[]);
            [1, 3, 5].into_iter().for_each(|stream| client.open_call(stream, "localhost"));
            assert_eq!(client.next(RST_STREAM).1, 5);
        }
    }
}

#[test]
fn logs_a_request_with_an_unusual_authority_at_a_limited_rate() {
    let dir = tempfile::tempdir().unwrap();
    let server = Launch::revgate(dir.path()).start(&[]);
    let mut client = Http2::connect(server.address());
    for stream in [1, 3, 5] {
        client.open_call(stream, "run%2Fetcd.sock");
        assert_eq!(client.next(RST_STREAM).1, stream);
    }
    let output =
        wait_until("the warning", ANSWER_MAX, || Some(server.output()).filter(|text| text.contains("reset a")));
    assert!(output.contains("run%2Fetcd.sock") && output.contains("grpc.default_authority"), "{output}");
    assert!(output.matches("run%2Fetcd.sock").count() < 3, "{output}");
}
