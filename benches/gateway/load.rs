//! Load generator: one thread with many connections, and one request in flight on each.

use std::{
    cell::{Cell, RefCell},
    net::SocketAddr,
    rc::Rc,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::LocalSet,
};

/// Result of a load.
pub(crate) struct Load {
    pub(crate) elapsed: Duration,
    /// Latency of each request, sorted, in nanoseconds.
    pub(crate) latencies_nanos: Vec<u64>,
}

impl Load {
    /// Creates a result from unsorted latencies.
    pub(crate) fn new(elapsed: Duration, mut latencies_nanos: Vec<u64>) -> Load {
        latencies_nanos.sort_unstable();
        Load { elapsed, latencies_nanos }
    }

    pub(crate) fn count(&self) -> usize {
        self.latencies_nanos.len()
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.latencies_nanos.len() as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns a quantile of the latency, in milliseconds.
    pub(crate) fn quantile_millis(&self, share: f64) -> f64 {
        let last = self.latencies_nanos.len().saturating_sub(1);
        self.latencies_nanos.get((last as f64 * share) as usize).map_or(0.0, |nanos| *nanos as f64 / 1e6)
    }
}

/// A request with the time at which it is due.
pub(crate) struct Due {
    pub(crate) at: Instant,
    /// Index of the request type, for separate results.
    pub(crate) kind: usize,
    pub(crate) request: Rc<[u8]>,
}

/// Sends requests as fast as possible until `next` returns `None`. `next` gets the number of the connection.
pub(crate) fn run(address: SocketAddr, connections: usize, next: impl Fn(usize) -> Option<Rc<[u8]>> + 'static) -> Load {
    let now = move |connection| next(connection).map(|request| Due { at: Instant::now(), kind: 0, request });
    run_kinds(address, connections, 1, now).remove(0)
}

/// Sends each request when it is due, until `next` returns `None`. Latencies are measured from the due time. Returns a
/// result for each kind of request.
///
/// # Panics
///
/// A response is not 200, or a connection fails.
pub(crate) fn run_kinds(
    address: SocketAddr,
    connections: usize,
    kinds: usize,
    next: impl Fn(usize) -> Option<Due> + 'static,
) -> Vec<Load> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let next = Rc::new(next);
    let latencies = Rc::new(RefCell::new(vec![Vec::with_capacity(1 << 18); kinds]));
    let tasks = LocalSet::new();
    let started = Instant::now();
    let mut clients = Vec::new();
    for connection in 0..connections {
        let (next, latencies) = (Rc::clone(&next), Rc::clone(&latencies));
        let client = tasks.spawn_local(async move {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.set_nodelay(true).unwrap();
            let mut buffer = Vec::with_capacity(64 * 1024);
            while let Some(Due { at, kind, request }) = next(connection) {
                if at > Instant::now() {
                    tokio::time::sleep_until(at.into()).await;
                }
                stream.write_all(&request).await.unwrap();
                read_response(&mut stream, &mut buffer).await;
                latencies.borrow_mut()[kind].push(at.elapsed().as_nanos() as u64);
            }
        });
        clients.push(client);
    }
    // The runtime catches the panic of a task. Without this, the load would go on with fewer connections.
    tasks.block_on(&runtime, async {
        for client in clients {
            client.await.unwrap();
        }
    });
    let elapsed = started.elapsed();
    latencies.take().into_iter().map(|latencies| Load::new(elapsed, latencies)).collect()
}

/// Sends the same requests repeatedly for `duration`.
pub(crate) fn run_for(address: SocketAddr, connections: usize, duration: Duration, requests: &[Rc<[u8]>]) -> Load {
    let (deadline, requests, sent) = (Instant::now() + duration, requests.to_vec(), Cell::new(0));
    run(address, connections, move |_| {
        let request = &requests[sent.replace(sent.get() + 1) % requests.len()];
        (Instant::now() < deadline).then(|| Rc::clone(request))
    })
}

/// Returns an encoded POST request.
pub(crate) fn post(address: SocketAddr, path: &str, body: &str) -> Rc<[u8]> {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
    .into()
}

/// Sends one request on its own connection. Returns the response with its headers.
pub(crate) fn ask(address: SocketAddr, path: &str, body: &str) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(&post(address, path, body)).await.unwrap();
        let mut buffer = Vec::new();
        read_response(&mut stream, &mut buffer).await;
        String::from_utf8_lossy(&buffer).into_owned()
    })
}

/// Reads one response. There must be only one request in flight.
pub(crate) async fn read_response(stream: &mut TcpStream, buffer: &mut Vec<u8>) {
    buffer.clear();
    while !is_complete(buffer) {
        let read = stream.read_buf(buffer).await.unwrap();
        assert!(read > 0, "the server closed the connection after: {}", String::from_utf8_lossy(buffer));
    }
    assert!(buffer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(buffer));
}

fn is_complete(answer: &[u8]) -> bool {
    let Some(head_length) = answer.windows(4).position(|four| four == b"\r\n\r\n") else { return false };
    let head = &answer[..head_length];
    match header(head, b"content-length") {
        Some(length) => {
            let length: usize = std::str::from_utf8(length).unwrap().trim().parse().unwrap();
            answer.len() >= head_length + 4 + length
        }
        None => answer.ends_with(b"0\r\n\r\n") && answer.len() > head_length + 4,
    }
}

fn header<'a>(head: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    head.split(|byte| *byte == b'\n').find_map(|line| {
        let (line_name, value) = line.split_at_checked(name.len())?;
        if line_name.eq_ignore_ascii_case(name) { value.strip_prefix(b":") } else { None }
    })
}
