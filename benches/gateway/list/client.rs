//! HTTP client that reads responses of any size with constant memory, and checks that they are complete.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
};

use crate::load;

/// Maximum length of a header line, in bytes.
const LINE_BYTES_MAX: usize = 4096;
const RESPONSE_BEGIN: &[u8] = br#"{"header":{"cluster_id":""#;
const BEGIN_BYTES: usize = RESPONSE_BEGIN.len();
/// Number of bytes to keep from the end of a response.
const END_BYTES: usize = 512;

/// A connection for several requests.
pub(crate) struct Connection {
    address: SocketAddr,
    stream: BufReader<TcpStream>,
}

/// An incomplete or invalid response.
#[derive(Debug)]
pub(crate) struct TransferError {
    /// Bytes of the body before the error.
    pub(crate) after_bytes: u64,
    pub(crate) reason: String,
}

impl Connection {
    /// Connects to a server. Each read from the socket takes at most `buffer_bytes`.
    pub(crate) fn open(address: SocketAddr, buffer_bytes: usize) -> Connection {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        Connection { address, stream: BufReader::with_capacity(buffer_bytes, stream) }
    }

    /// Returns the socket, to change its receive buffer.
    pub(crate) fn socket(&self) -> TcpStream {
        self.stream.get_ref().try_clone().unwrap()
    }

    /// Sends a request, and passes the body of the response to `take` in pieces.
    pub(crate) fn post(&mut self, path: &str, body: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), TransferError> {
        let mut taken = 0;
        let result = self.exchange(path, body, &mut |piece| {
            taken += piece.len() as u64;
            take(piece);
        });
        result.map_err(|reason| TransferError { after_bytes: taken, reason })
    }

    fn exchange(&mut self, path: &str, body: &str, take: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        let request = load::post(self.address, path, body);
        self.stream.get_mut().write_all(&request).map_err(|error| error.to_string())?;
        let status = self.line()?;
        if !status.starts_with("HTTP/1.1 200 ") {
            return Err(status);
        }
        let (mut length, mut is_chunked) = (None, false);
        loop {
            let line = self.line()?.to_ascii_lowercase();
            match line.split_once(':') {
                Some(("content-length", value)) => length = value.trim().parse::<u64>().ok(),
                Some(("transfer-encoding", value)) => is_chunked = value.trim() == "chunked",
                Some(_) => {}
                None if line.is_empty() => break,
                None => return Err(format!("invalid header: {line}")),
            }
        }
        match length {
            Some(length) => self.pieces(length, take),
            None if is_chunked => self.chunks(take),
            None => Err("the response has neither a length nor chunks".to_owned()),
        }
    }

    fn chunks(&mut self, take: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        loop {
            let line = self.line()?;
            let length = u64::from_str_radix(&line, 16).map_err(|_| format!("invalid chunk length: {line:?}"))?;
            self.pieces(length, take)?;
            let end = self.line()?;
            if !end.is_empty() {
                return Err(format!("expected the end of a chunk: {end:?}"));
            }
            if length == 0 {
                return Ok(());
            }
        }
    }

    /// Reads `length` bytes.
    fn pieces(&mut self, mut length: u64, take: &mut dyn FnMut(&[u8])) -> Result<(), String> {
        while length > 0 {
            let read = self.stream.fill_buf().map_err(|error| error.to_string())?;
            if read.is_empty() {
                return Err("the connection was closed before the end of the response".to_owned());
            }
            let piece = &read[..read.len().min(usize::try_from(length).unwrap_or(usize::MAX))];
            let taken = piece.len();
            take(piece);
            self.stream.consume(taken);
            length -= taken as u64;
        }
        Ok(())
    }

    /// Reads a line, and returns it without the line break.
    fn line(&mut self) -> Result<String, String> {
        let mut line = Vec::new();
        loop {
            let read = self.stream.fill_buf().map_err(|error| error.to_string())?;
            let end = read.iter().position(|byte| *byte == b'\n');
            let taken = end.map_or(read.len(), |end| end + 1);
            line.extend_from_slice(&read[..taken]);
            self.stream.consume(taken);
            if end.is_some() {
                break;
            }
            if taken == 0 || line.len() > LINE_BYTES_MAX {
                return Err(format!("expected a line: {:?}", String::from_utf8_lossy(&line)));
            }
        }
        let line = line.strip_suffix(b"\r\n").ok_or("expected a line break")?;
        String::from_utf8(line.to_vec()).map_err(|error| error.to_string())
    }
}

/// Length, begin and end of a response that is too large for memory.
#[derive(Default)]
pub(crate) struct ResponseSummary {
    pub(crate) bytes: u64,
    begin: Vec<u8>,
    end: Vec<u8>,
}

impl ResponseSummary {
    pub(crate) fn take(&mut self, piece: &[u8]) {
        self.bytes += piece.len() as u64;
        let missing = BEGIN_BYTES - self.begin.len();
        self.begin.extend_from_slice(&piece[..missing.min(piece.len())]);
        let last = &piece[piece.len().saturating_sub(END_BYTES)..];
        let kept = self.end.len().min(END_BYTES - last.len());
        self.end.drain(..self.end.len() - kept);
        self.end.extend_from_slice(last);
    }

    /// Checks the beginning, the end and the minimum length of a list of `keys` keys. Each key with its value takes at
    /// least `key_bytes_min` bytes.
    pub(crate) fn check(&self, keys: usize, key_bytes_min: usize) -> Result<(), String> {
        // Some builds of etcd write a space after each comma.
        let end = String::from_utf8_lossy(&self.end).replace(' ', "");
        if self.begin != RESPONSE_BEGIN {
            return Err(format!("unexpected beginning: {}", String::from_utf8_lossy(&self.begin)));
        }
        if !end.ends_with(&format!(r#""}}],"count":"{keys}"}}"#)) {
            return Err(format!("unexpected end: {end}"));
        }
        if self.bytes < (keys * key_bytes_min) as u64 {
            return Err(format!("only {} bytes", self.bytes));
        }
        Ok(())
    }
}

/// Returns the first string field with this name in a part of a response.
pub(crate) fn first_field<'a>(part: &'a [u8], name: &str) -> Option<&'a str> {
    field(part, name, |part, name| part.windows(name.len()).position(|window| window == name))
}

/// Returns the last string field with this name in a part of a response.
pub(crate) fn last_field<'a>(part: &'a [u8], name: &str) -> Option<&'a str> {
    field(part, name, |part, name| part.windows(name.len()).rposition(|window| window == name))
}

fn field<'a>(part: &'a [u8], name: &str, find: fn(&[u8], &[u8]) -> Option<usize>) -> Option<&'a str> {
    let name = format!(r#""{name}":""#);
    let value = &part[find(part, name.as_bytes())? + name.len()..];
    std::str::from_utf8(&value[..value.iter().position(|byte| *byte == b'"')?]).ok()
}
