//! An HTTP proxy that records requests, and lets a test choose a fault for each of them.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use crate::support::Server;

#[derive(Clone, Debug)]
pub(super) struct Request {
    /// Method and target, such as `GET /kv`.
    pub(super) line: String,
    /// Value of the header `Idempotency-Key`.
    pub(super) key: Option<String>,
    /// Number of earlier requests with this key.
    pub(super) repetition: usize,
    pub(super) body: String,
}

impl Request {
    pub(super) fn is_for_kv(&self) -> bool {
        self.line.contains(" /kv")
    }
}

/// The response that the client gets.
#[derive(Clone, Copy, Debug)]
pub(super) enum Response {
    Status(u16, &'static str),
    /// The connection is closed.
    Closed,
    /// The connection stays open without a response.
    Silence,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Pass,
    /// The server gets the request, but its response is replaced.
    Lose(Response),
    /// The server does not get the request.
    Block(Response),
}

pub(super) struct Gateway {
    pub(super) url: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Gateway {
    /// Starts a proxy. `choose` may block, which delays only its request.
    pub(super) fn start(server: &Server, choose: impl Fn(&Request) -> Action + Send + Sync + 'static) -> Gateway {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gateway = Gateway { url: format!("http://{}", listener.local_addr().unwrap()), requests: Arc::default() };
        let (server, requests, choose) = (server.address(), gateway.requests.clone(), Arc::new(choose));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (requests, choose) = (requests.clone(), choose.clone());
                thread::spawn(move || serve(client, server, &requests, &*choose));
            }
        });
        gateway
    }

    /// Returns the requests so far, and forgets them.
    pub(super) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

fn serve(
    client: TcpStream,
    server: SocketAddr,
    requests: &Mutex<Vec<Request>>,
    choose: &dyn Fn(&Request) -> Action,
) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let head = Vec::from_iter(client.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty()));
    let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
    let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().unwrap())];
    client.read_exact(&mut body)?;
    let Some(line) = head.first().and_then(|line| line.strip_suffix(" HTTP/1.1")) else { return Ok(()) };
    let request = {
        let (mut requests, key) = (requests.lock().unwrap(), header("idempotency-key: ").map(str::to_owned));
        let repetition = requests.iter().filter(|earlier| key.is_some() && earlier.key == key).count();
        let request = Request { line: line.into(), key, repetition, body: String::from_utf8_lossy(&body).into() };
        requests.push(request.clone());
        request
    };
    let forward = || {
        let (mut server, mut response) = (TcpStream::connect(server)?, Vec::new());
        server.write_all(&[head.join("\r\n").as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())?;
        server.read_to_end(&mut response).map(|_| response)
    };
    let response = match choose(&request) {
        Action::Pass => return client.get_mut().write_all(&forward()?),
        Action::Lose(response) => forward().map(|_| response)?,
        Action::Block(response) => response,
    };
    match response {
        Response::Status(status, body) => {
            write!(client.get_mut(), "HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        }
        Response::Closed => Ok(()),
        Response::Silence => io::copy(&mut client, &mut io::sink()).map(drop),
    }
}
