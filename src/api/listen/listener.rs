//! Sockets that clients connect to: TCP or Unix sockets that accept connections with TLS, without TLS, or both.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd, AsRawFd as _},
        unix,
    },
    sync::Arc,
    time::Duration,
};

use rustix::net::RecvFlags;
use tokio::{
    io::Interest,
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
};
use tokio_util::either::Either;

use crate::net::{Backoff, reset::Reset, tls_acceptor::Tls};

/// First byte of every TLS connection: the type of a handshake record. No HTTP request begins with this byte.
const TLS_HANDSHAKE: u8 = 0x16;
/// Pauses after failures to accept a connection.
const ACCEPT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));

/// Routes that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Serves {
    /// Everything, for clients.
    Everything,
    /// Probes, metrics, versions and debugging, for the tools of operators. Requests need no credentials.
    Metrics,
}

/// A bound socket.
#[derive(Debug)]
pub(crate) enum ListenSocket {
    /// A TCP port.
    Tcp(std::net::TcpListener),
    /// A Unix socket.
    Unix(unix::net::UnixListener),
}

impl From<std::net::TcpListener> for ListenSocket {
    fn from(socket: std::net::TcpListener) -> ListenSocket {
        ListenSocket::Tcp(socket)
    }
}

/// Connections that a listener accepts: without TLS, with TLS, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocols {
    /// Without TLS.
    Plain,
    /// With TLS.
    Tls,
    /// Both; the first byte of a connection decides.
    Both,
}

/// The [`Protocols`] of a listener, with the certificates for TLS.
#[derive(Clone, Debug)]
pub(crate) enum Accepts {
    Plain,
    Tls(Arc<Tls>),
    Both(Arc<Tls>),
}

/// A connection that is registered with a runtime.
pub(crate) type Stream = Either<TcpStream, UnixStream>;
/// A connection that is not registered with a runtime, so that it can move to another thread.
pub(crate) type Detached = Either<std::net::TcpStream, unix::net::UnixStream>;

impl Reset for Stream {
    fn reset_on_close(&self) {
        // The client of a Unix socket always sees the close.
        if let Either::Left(stream) = self
            && let Err(error) = rustix::net::sockopt::set_socket_linger(stream, Some(Duration::ZERO))
        {
            tracing::debug!(%error, "failed to reset a connection");
        }
    }
}

/// A socket that accepts connections.
#[derive(Debug)]
pub(crate) enum Acceptor {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Acceptor {
    pub(crate) fn new(socket: ListenSocket) -> io::Result<Acceptor> {
        match socket {
            ListenSocket::Tcp(socket) => {
                socket.set_nonblocking(true)?;
                TcpListener::from_std(socket).map(Acceptor::Tcp)
            }
            ListenSocket::Unix(socket) => {
                socket.set_nonblocking(true)?;
                UnixListener::from_std(socket).map(Acceptor::Unix)
            }
        }
    }

    /// Accepts a connection and returns it with the client's address. Clients of a Unix socket have no address. They
    /// count as local, and the number of their descriptor serves as the port, which tells connections apart.
    pub(crate) async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Acceptor::Tcp(socket) => {
                let (stream, mut peer) = socket.accept().await?;
                // A socket for both versions reports a client of IPv4 as `::ffff:ADDRESS`.
                peer.set_ip(peer.ip().to_canonical());
                Ok((Either::Left(stream), peer))
            }
            Acceptor::Unix(socket) => {
                let (stream, _) = socket.accept().await?;
                let port = stream.as_raw_fd() as u16;
                Ok((Either::Right(stream), SocketAddr::from((Ipv4Addr::LOCALHOST, port))))
            }
        }
    }
}

/// Deregisters a connection from the current runtime.
pub(crate) fn detach(stream: Stream) -> io::Result<Detached> {
    match stream {
        Either::Left(stream) => stream.into_std().map(Either::Left),
        Either::Right(stream) => stream.into_std().map(Either::Right),
    }
}

/// Registers a connection with the current runtime.
pub(crate) fn attach(stream: Detached) -> io::Result<Stream> {
    match stream {
        Either::Left(stream) => TcpStream::from_std(stream).map(Either::Left),
        Either::Right(stream) => UnixStream::from_std(stream).map(Either::Right),
    }
}

/// Waits for the first byte of a connection without consuming it. True if the client speaks TLS.
pub(crate) async fn speaks_tls(stream: &Stream) -> io::Result<bool> {
    match stream {
        Either::Left(stream) => stream.async_io(Interest::READABLE, || begins_tls(stream)).await,
        Either::Right(stream) => stream.async_io(Interest::READABLE, || begins_tls(stream)).await,
    }
}

fn begins_tls(stream: impl AsFd) -> io::Result<bool> {
    let mut first = [0];
    rustix::net::recv(stream, &mut first, RecvFlags::PEEK)?;
    Ok(first == [TLS_HANDSHAKE])
}

/// Waits for the next connection.
pub(crate) async fn next(listener: &Acceptor) -> (Stream, SocketAddr) {
    let mut backoff = ACCEPT_BACKOFF;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if is_client_disconnect(&error) => {}
            Err(error) => {
                // There is no notification when descriptors or memory become available again.
                tracing::warn!(%error, "failed to accept a connection, retrying after a pause");
                tokio::time::sleep(backoff.next_pause()).await;
            }
        }
    }
}

/// Returns true if an accept failed because the client had already disconnected, or because a signal interrupted the
/// call.
fn is_client_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_clients_of_a_unix_socket_are_local_and_differ() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("socket");
        let acceptor = Acceptor::new(ListenSocket::Unix(unix::net::UnixListener::bind(&path).unwrap())).unwrap();
        let _clients = [(); 2].map(|()| unix::net::UnixStream::connect(&path).unwrap());
        let ((_first, first), (_second, second)) = (next(&acceptor).await, next(&acceptor).await);
        assert!(first != second && first.ip().is_loopback() && second.ip().is_loopback());
    }
}
