//! A member that sends prepared responses.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{TcpListener, TcpStream},
    thread::{self, JoinHandle},
};

use serde_json::Value;

/// A member that answers one request per response, and then stops listening.
pub(super) struct Mock {
    pub(super) url: String,
    requests: JoinHandle<Vec<Value>>,
}

impl Mock {
    /// Starts a member. Each response is a status and a body.
    pub(super) fn start(responses: Vec<(u16, String)>) -> Mock {
        crate::support::watchdog::arm();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let answer = move |(status, body): (u16, String)| {
            let (mut connection, request) = accept(&listener);
            let response = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}\n", body.len() + 1);
            connection.write_all(response.as_bytes()).unwrap();
            serde_json::from_slice(&request).unwrap_or_default()
        };
        Mock { url, requests: thread::spawn(move || responses.into_iter().map(answer).collect()) }
    }

    /// Waits until all responses are sent. Returns the bodies of the requests.
    pub(super) fn requests(self) -> Vec<Value> {
        self.requests.join().unwrap()
    }
}

/// Returns the next connection and the body of its request. Refuses WebSockets, as some proxies do.
pub(super) fn accept(listener: &TcpListener) -> (TcpStream, Vec<u8>) {
    loop {
        let mut connection = BufReader::new(listener.accept().unwrap().0);
        let head = Vec::from_iter(connection.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
        if head.iter().any(|line| line == "upgrade: websocket") {
            connection.get_mut().write_all(b"HTTP/1.1 501 -\r\ncontent-length: 0\r\n\r\n").unwrap();
            continue;
        }
        let length = head.iter().filter_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok()).sum();
        let mut request = vec![0; length];
        connection.read_exact(&mut request).unwrap();
        return (connection.into_inner(), request);
    }
}
