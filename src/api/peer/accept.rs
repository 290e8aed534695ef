//! Accepts the connections of other members.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use axum::Router;
use hyper::{server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, join, split},
    sync::Semaphore,
    time::timeout,
};
use tokio_util::either::Either;
use tower::ServiceExt as _;

use super::{
    frame::{CONTROL_PREFACE, FORWARD_PREFACE, LOG_PREFACE, Preface},
    frame_server,
    routes::{self, Handlers, Identified},
};
use crate::{
    api::listen::{
        listener::{Acceptor, Accepts, Stream, next, speaks_tls},
        panics::{ContainingExecutor, contain},
    },
    base::{config::Settings, task},
};

/// Maximum number of incoming connections. Each other member opens up to six.
pub(super) const CONNECTIONS_MAX: usize = 64;
/// Time limit for the first valid call on a new connection. The connection is closed if none arrives.
const FIRST_CALL_WAIT_MAX: Duration = Duration::from_secs(5);
const CALLS_MAX: u32 = 1024;
/// Flow-control window of a call. It allows 1 Gbit/s at a round-trip time of 33 ms.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Largest frame of HTTP/2. Each frame costs a system call, but a transfer shows progress only in whole frames. This
/// size takes half a second at 1 Mbit/s.
const HTTP2_FRAME_BYTES_MAX: u32 = 64 << 10;

pub(super) struct PeerListener {
    handlers: Arc<Handlers>,
    routes: Router,
    ping_interval: Duration,
    connections: Arc<Semaphore>,
}

impl PeerListener {
    pub(super) fn new(handlers: &Arc<Handlers>, config: &Settings) -> PeerListener {
        let connections = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        PeerListener {
            handlers: Arc::clone(handlers),
            routes: routes::router(handlers),
            ping_interval: 5 * config.election_timeout,
            connections,
        }
    }

    pub(super) async fn accept(self: Arc<Self>, socket: Acceptor, accepts: Accepts) {
        while let Ok(permit) = Arc::clone(&self.connections).acquire_owned().await {
            let (stream, address) = next(&socket).await;
            let (listener, accepts) = (Arc::clone(&self), accepts.clone());
            task::spawn(contain(&self.handlers.panics, async move {
                if let Err(error) = listener.handshake(stream, address, accepts).await {
                    tracing::debug!(%address, %error, "connection of a peer ended with an error");
                }
                drop(permit);
            }));
        }
    }

    async fn handshake(&self, stream: Stream, address: SocketAddr, accepts: Accepts) -> io::Result<()> {
        if let Either::Left(stream) = &stream {
            stream.set_nodelay(true)?;
        }
        let tls = match accepts {
            Accepts::Plain => None,
            Accepts::Tls(tls) => Some(tls),
            Accepts::Both(tls) => timeout(FIRST_CALL_WAIT_MAX, speaks_tls(&stream)).await??.then_some(tls),
        };
        let stream = match tls {
            Some(tls) => Either::Left(tls.handshake(stream, address).await?.0),
            None => Either::Right(stream),
        };
        let identified = Identified::default();
        tokio::select! {
            result = self.serve(stream, &identified) => result,
            Err(elapsed) = timeout(FIRST_CALL_WAIT_MAX, identified.0.notified()) => Err(elapsed.into()),
        }
    }

    pub(super) async fn serve(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        identified: &Identified,
    ) -> io::Result<()> {
        let mut preface = Preface::default();
        stream.read_exact(&mut preface).await?;
        if [CONTROL_PREFACE, LOG_PREFACE, FORWARD_PREFACE].contains(&preface) {
            return frame_server::serve(stream, (&self.handlers, identified), preface, 2 * self.ping_interval).await;
        }
        let (reader, writer) = split(stream);
        let stream = join(io::Cursor::new(preface).chain(reader), writer);
        let calls = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
            request.extensions_mut().insert(identified.clone());
            self.routes.clone().oneshot(request)
        });
        http2::Builder::new(ContainingExecutor(self.handlers.panics.clone()))
            .timer(TokioTimer::new())
            .max_concurrent_streams(CALLS_MAX)
            // Each heartbeat that times out resets its stream. The default limits would close the connection.
            .max_pending_accept_reset_streams(CALLS_MAX as usize)
            .max_local_error_reset_streams(None)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(2 * STREAM_WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES_MAX)
            .keep_alive_interval(self.ping_interval)
            .keep_alive_timeout(self.ping_interval)
            .serve_connection(TokioIo::new(stream), calls)
            .await
            .map_err(io::Error::other)
    }
}
