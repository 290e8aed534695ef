//! A minimal HTTP/1.1 client with one persistent connection. It never retries a request, and reports every error.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{SocketAddr, TcpStream},
};

use serde_json::{Value, json};

use super::ANSWER_MAX;

/// A client with one connection, which is opened on demand and reopened after it was lost.
pub(crate) struct Client {
    address: SocketAddr,
    connection: Option<BufReader<TcpStream>>,
    /// Token that is sent with every request.
    token: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// Header names in lower case, with their values.
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// Returns the value of the first header with this name, which must be in lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str())
    }

    /// Returns the body as text.
    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the body as JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| {
            panic!("HTTP {} with a body that is not JSON ({error}): {}", self.status, self.text())
        })
    }
}

impl Client {
    pub(crate) fn new(address: SocketAddr) -> Client {
        Client { address, connection: None, token: None }
    }

    /// Sets the token that is sent with every further request. `None` sends no token.
    pub(crate) fn set_token(&mut self, token: Option<String>) {
        self.token = token;
    }

    /// Sends a GET request. After an error, the outcome is unknown.
    pub(crate) fn get(&mut self, path: &str) -> io::Result<Response> {
        self.request("GET", path, b"")
    }

    /// Sends a POST request. After an error, the outcome is unknown.
    pub(crate) fn post(&mut self, path: &str, body: impl AsRef<[u8]>) -> io::Result<Response> {
        self.request("POST", path, body.as_ref())
    }

    /// Sends a request with any method.
    pub(crate) fn request(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Response> {
        let mut answer = self.send(method, path, body)?;
        let mut whole = Vec::new();
        answer.read_to_end(&mut whole)?;
        let Body { reader, status, headers, framing } = answer;
        if !matches!(framing, Framing::UntilClose) {
            self.connection = Some(reader);
        }
        Ok(Response { status, headers, body: whole })
    }

    /// Sends a POST request that must succeed, and returns the body of its response.
    pub(crate) fn call(&mut self, path: &str, body: &Value) -> Value {
        let answer = self.post(path, body.to_string()).unwrap_or_else(|error| panic!("{path} {body}: {error}"));
        assert_eq!(answer.status, 200, "{path} {body}: {}", answer.text());
        answer.json()
    }

    /// Returns the value of a metric without labels.
    pub(crate) fn metric(&mut self, name: &str) -> f64 {
        metric(&self.get("/metrics").unwrap().text(), name)
    }

    /// Adds the user `root`, and turns authentication on.
    pub(crate) fn enable_auth(&mut self, password: &str) {
        self.call("/v3/auth/user/add", &json!({"name": "root", "password": password}));
        self.call("/v3/auth/user/grant", &json!({"user": "root", "role": "root"}));
        self.call("/v3/auth/enable", &json!({}));
    }

    /// Authenticates, and sends the new token with every further request.
    pub(crate) fn log_in(&mut self, name: &str, password: &str) {
        let answer = self.call("/v3/auth/authenticate", &json!({"name": name, "password": password}));
        self.token = Some(answer["token"].as_str().unwrap().to_owned());
    }

    /// Sends a POST request whose response is a stream of lines. Consumes the connection.
    pub(crate) fn open_lines(self, path: &str, body: &str) -> Lines {
        self.try_open_lines(path, body).unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    pub(crate) fn try_open_lines(self, path: &str, body: &str) -> io::Result<Lines> {
        self.stream("POST", path, body)
    }

    /// Like [`Client::open_lines`], for a GET request.
    pub(crate) fn get_lines(self, path: &str) -> Lines {
        self.stream("GET", path, "").unwrap()
    }

    fn stream(mut self, method: &str, path: &str, body: &str) -> io::Result<Lines> {
        match self.send(method, path, body.as_bytes())? {
            answer if answer.status == 200 => Ok(Lines(BufReader::new(answer))),
            answer => Err(invalid(format!("status {}", answer.status))),
        }
    }

    /// Sends a request and reads the head of its response. The connection can be reused only after the body was read.
    fn send(&mut self, method: &str, path: &str, body: &[u8]) -> io::Result<Body> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => BufReader::new(connect(self.address)?),
        };
        let authorization = self.token.as_ref().map(|token| format!("Authorization: {token}\r\n")).unwrap_or_default();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n{authorization}\r\n",
            self.address,
            body.len()
        );
        let sent = connection.get_mut().write_all(&[head.as_bytes(), body].concat());
        // A server that refuses a long body may respond and close the connection before it has read the body. Its
        // response counts, not the write error.
        Body::read_head(connection).map_err(|error| sent.err().unwrap_or(error))
    }
}

/// Returns the value of a metric without labels from the Prometheus text format.
pub(crate) fn metric(text: &str, name: &str) -> f64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        .unwrap_or_else(|| panic!("no metric {name} in:\n{text}"))
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(ANSWER_MAX))?;
    stream.set_write_timeout(Some(ANSWER_MAX))?;
    Ok(stream)
}

/// Lines of a streamed response.
pub(crate) struct Lines(BufReader<Body>);

impl Lines {
    /// Returns the next line, or `None` if the stream ended cleanly. Fails if the stream was cut off.
    pub(crate) fn next_line(&mut self) -> io::Result<Option<String>> {
        let mut line = String::new();
        let read = self.0.read_line(&mut line)?;
        Ok((read > 0).then(|| line.trim_end_matches('\n').to_owned()))
    }

    /// Returns the next line as JSON. Panics if there is none.
    pub(crate) fn next_json(&mut self) -> Value {
        let line = self.next_line().unwrap().expect("one more line");
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("a line that is not JSON ({error}): {line}"))
    }
}

/// The body of a response, whose head was already read.
struct Body {
    reader: BufReader<TcpStream>,
    status: u16,
    headers: Vec<(String, String)>,
    framing: Framing,
}

enum Framing {
    /// Number of bytes that are left.
    Length(u64),
    /// Number of bytes that are left in this chunk, or `None` before the head of the next chunk.
    Chunked(Option<u64>),
    UntilClose,
    Ended,
}

impl Body {
    fn read_head(mut reader: BufReader<TcpStream>) -> io::Result<Body> {
        let status_line = head_line(&mut reader)?;
        let status = status_line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let status = status.ok_or_else(|| invalid(format!("not a status line: {status_line}")))?;
        let mut headers = Vec::new();
        loop {
            let line = head_line(&mut reader)?;
            if line.is_empty() {
                break;
            }
            let (name, value) = line.split_once(':').ok_or_else(|| invalid(format!("not a header: {line}")))?;
            headers.push((name.to_ascii_lowercase(), value.trim().to_owned()));
        }
        let value_of = |name: &str| headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str());
        let framing = match (value_of("transfer-encoding"), value_of("content-length")) {
            (Some("chunked"), None) => Framing::Chunked(None),
            (None, Some(length)) => Framing::Length(length.parse().map_err(|_| invalid(format!("length {length}")))?),
            (None, None) if status == 204 => Framing::Length(0),
            (None, None) => Framing::UntilClose,
            both => return Err(invalid(format!("framing {both:?}"))),
        };
        Ok(Body { reader, status, headers, framing })
    }

    /// Reads at most `left` bytes. Fails if the connection ends early.
    fn read_some(&mut self, buffer: &mut [u8], left: u64) -> io::Result<usize> {
        let most = usize::try_from(left).unwrap_or(usize::MAX).min(buffer.len());
        match self.reader.read(&mut buffer[..most])? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => Ok(read),
        }
    }
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.framing {
                Framing::Ended => return Ok(0),
                Framing::UntilClose => return self.reader.read(buffer),
                Framing::Length(0) => self.framing = Framing::Ended,
                Framing::Length(left) => {
                    let read = self.read_some(buffer, left)?;
                    self.framing = Framing::Length(left - read as u64);
                    return Ok(read);
                }
                Framing::Chunked(None) => {
                    let line = head_line(&mut self.reader)?;
                    let size = u64::from_str_radix(&line, 16).map_err(|_| invalid(format!("chunk size {line:?}")))?;
                    if size == 0 {
                        while !head_line(&mut self.reader)?.is_empty() {}
                        self.framing = Framing::Ended;
                    } else {
                        self.framing = Framing::Chunked(Some(size));
                    }
                }
                Framing::Chunked(Some(0)) => {
                    head_line(&mut self.reader)?;
                    self.framing = Framing::Chunked(None);
                }
                Framing::Chunked(Some(left)) => {
                    let read = self.read_some(buffer, left)?;
                    self.framing = Framing::Chunked(Some(left - read as u64));
                    return Ok(read);
                }
            }
        }
    }
}

fn head_line(reader: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut line = String::new();
    if reader.read_line(&mut line)? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
