//! Sends a request with any bytes in its method, target and headers to a running member, which must not panic.
//!
//! The first byte selects the listener and the framing. The rest has lines: the method and the target with a space
//! between them, then headers as `name:value`, an empty line, and the body.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use memchr::memmem;

/// Time after which a request counts as one that waits, such as a long poll.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(200);
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

struct Request<'a> {
    method: &'a [u8],
    target: &'a [u8],
    headers: Vec<(&'a [u8], &'a [u8])>,
    body: &'a [u8],
}

/// Sends one input to the listener for clients, or to the one for metrics.
pub fn request([clients, metrics]: [SocketAddr; 2], data: &[u8]) {
    let Some((how, text)) = data.split_first() else { return };
    // The member would connect to the address of a new member.
    if memmem::find(&text.to_ascii_lowercase(), b"member").is_some() {
        return;
    }
    let mut client = TcpStream::connect(if how & 4 == 0 { clients } else { metrics }).expect("a connection");
    client.set_read_timeout(Some(RESPONSE_WAIT_MAX)).expect("a time limit");
    // A reset leaves no port in TIME_WAIT.
    rustix::net::sockopt::set_socket_linger(&client, Some(Duration::ZERO)).expect("a reset at the end");
    // The member may close the connection at any time.
    let _ = match how % 4 {
        0 | 1 => client.write_all(&Request::of(text).http1()).and_then(|()| check_http1(&mut client)),
        2 => client.write_all(&Request::of(text).http2()).and_then(|()| await_http2(&mut client)),
        _ => client.write_all(text).and_then(|()| await_end(&mut client)),
    };
}

fn split<'a>(text: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    memmem::find(text, separator).map_or((text, &[]), |at| (&text[..at], &text[at + separator.len()..]))
}

impl Request<'_> {
    fn of(text: &[u8]) -> Request<'_> {
        let (head, body) = split(text, b"\n\n");
        let mut lines = head.split(|byte| *byte == b'\n');
        let (method, target) = split(lines.next().unwrap_or_default(), b" ");
        Request { method, target, headers: lines.map(|line| split(line, b":")).collect(), body }
    }

    fn http1(&self) -> Vec<u8> {
        let mut out = [self.method, b" ", self.target, b" HTTP/1.1\r\n"].concat();
        self.headers.iter().for_each(|(name, value)| out.extend([*name, b": ", value, b"\r\n"].concat()));
        if !self.headers.iter().any(|(name, _)| *name == b"host") {
            out.extend(b"host: localhost\r\n");
        }
        out.extend(format!("content-length: {}\r\n\r\n", self.body.len()).as_bytes());
        out.extend(self.body);
        out
    }

    fn http2(&self) -> Vec<u8> {
        let pseudo: [(&[u8], &[u8]); 4] =
            [(b":method", self.method), (b":scheme", b"http"), (b":authority", b"localhost"), (b":path", self.target)];
        let mut block = Vec::new();
        for (name, value) in pseudo.iter().chain(&self.headers) {
            // A literal field without indexing (RFC 7541, section 6.2.2).
            block.push(0);
            literal(&mut block, name);
            literal(&mut block, value);
        }
        let frames = [frame(SETTINGS, 0, 0, &[]), frame(HEADERS, END_HEADERS, 1, &block)];
        [HTTP2_PREFACE, &frames.concat(), &frame(DATA, END_STREAM, 1, self.body)].concat()
    }
}

fn literal(block: &mut Vec<u8>, text: &[u8]) {
    block.push(text.len().min(127) as u8);
    if let Some(rest) = text.len().checked_sub(127) {
        prost::encoding::encode_varint(rest as u64, block);
    }
    block.extend(text);
}

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Reads the status of a response. No input may cause an internal error.
fn check_http1(client: &mut TcpStream) -> io::Result<()> {
    let mut start = [0; 4096];
    let bytes = client.read(&mut start)?;
    let start = String::from_utf8_lossy(&start[..bytes]);
    assert!(!start.starts_with("HTTP/1.1 500"), "{start}");
    Ok(())
}

/// Reads frames until the response begins.
fn await_http2(client: &mut TcpStream) -> io::Result<()> {
    loop {
        let mut header = [0; 9];
        client.read_exact(&mut header)?;
        client.read_exact(&mut vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize])?;
        if [HEADERS, RST_STREAM].contains(&header[3]) {
            return Ok(());
        }
    }
}

fn await_end(client: &mut TcpStream) -> io::Result<()> {
    client.shutdown(Shutdown::Write)?;
    client.read_to_end(&mut Vec::new()).map(drop)
}
