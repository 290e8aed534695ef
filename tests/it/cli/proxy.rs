//! A TCP proxy between a client and a server, which can delay or stop the data, or respond by itself.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Condvar, Mutex},
    thread,
    time::Duration,
};

use crate::support::Server;

/// A proxy for one server. Its threads end with the connections.
pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    state: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Default)]
struct State {
    /// Delay of each chunk of data.
    delay: Duration,
    is_stopped: bool,
    connections: usize,
    /// Status and body for every request.
    response: Option<(u16, &'static str)>,
    clients: Vec<TcpStream>,
}

impl Proxy {
    pub(super) fn start(server: &Server, delay: Duration) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new((Mutex::new(State { delay, ..State::default() }), Condvar::new()));
        let (target, shared) = (server.address(), state.clone());
        thread::spawn(move || {
            for client in listener.incoming() {
                let (Ok(client), Ok(server)) = (client, TcpStream::connect(target)) else { continue };
                let mut state = shared.0.lock().unwrap();
                state.connections += 1;
                state.clients.push(client.try_clone().unwrap());
                shared.1.notify_all();
                if let Some(response) = state.response {
                    thread::spawn(move || respond(client, response));
                    continue;
                }
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (from, to, state) = (from.try_clone().unwrap(), to.try_clone().unwrap(), shared.clone());
                    thread::spawn(move || copy(from, to, &state));
                }
            }
        });
        Proxy { address, state }
    }

    /// Holds back all data from now on. Connections stay open.
    pub(super) fn stop(&self) {
        self.state.0.lock().unwrap().is_stopped = true;
    }

    /// Forwards data again, including the data that was held back.
    pub(super) fn resume(&self) {
        self.state.0.lock().unwrap().is_stopped = false;
        self.state.1.notify_all();
    }

    /// Closes all connections. Later ones get this response, or else reach the server.
    pub(super) fn respond(&self, response: Option<(u16, &'static str)>) {
        let mut state = self.state.0.lock().unwrap();
        state.response = response;
        state.clients.drain(..).for_each(|client| drop(client.shutdown(std::net::Shutdown::Both)));
    }

    /// Returns the number of connections so far.
    pub(super) fn connections(&self) -> usize {
        self.state.0.lock().unwrap().connections
    }

    /// Waits until `number` more connections have been opened.
    pub(super) fn wait_for_connections(&self, number: usize) {
        let mut state = self.state.0.lock().unwrap();
        let target = state.connections + number;
        while state.connections < target {
            state = self.state.1.wait(state).unwrap();
        }
    }
}

fn respond(mut client: TcpStream, (status, body): (u16, &str)) -> io::Result<u64> {
    client.read_exact(&mut [0])?;
    client.write_all(format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    io::copy(&mut client, &mut io::sink())
}

fn copy(mut from: TcpStream, mut to: TcpStream, state: &(Mutex<State>, Condvar)) {
    let mut buffer = [0; 4096];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        let delay = state.0.lock().unwrap().delay;
        thread::sleep(delay);
        drop(state.1.wait_while(state.0.lock().unwrap(), |state| state.is_stopped).unwrap());
        if to.write_all(&buffer[..read]).is_err() {
            return;
        }
    }
    // Fails if the other direction has already closed the connection.
    let _ = to.shutdown(std::net::Shutdown::Write);
}
