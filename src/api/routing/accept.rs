//! Accepts connections, completes their TLS handshakes, and serves HTTP on them.
//!
//! Each connection has one task, which also completes the TLS handshake. The client chooses HTTP/1.1 or HTTP/2. The
//! connection ends when the client disconnects, when the headers of a request do not arrive in time, when the member
//! shuts down, or when it is idle and the connection limit is reached.

use std::{io, pin::pin, sync::Arc, time::Duration};

use hyper::{Request, Version, body::Incoming, service::service_fn};
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    server::conn::auto,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_util::{either::Either, sync::CancellationToken};

use super::{middleware, table::Routes};
use crate::{
    api::{
        connection::{
            connections::{self, Admission, Connection, Security},
            limits::Connections,
            state::Api,
        },
        listen::{
            coarse_timer::CoarseTimer,
            connection_memory::{ConnectionMemory, Protocol},
            detach::Detachable,
            listener::{Acceptor, Accepts, Detached, Serves, attach, detach, next, speaks_tls},
            panics::contain,
            stream_tasks::StreamTasks,
            workers::WorkerPool,
            write_collector::WriteCollector,
            write_timeout::WriteTimeout,
        },
    },
    net::reset::Reset,
};

/// Longest time until the headers of a request have arrived, including the idle time before them. Same as in etcd.
const HEAD_READ_MAX: Duration = Duration::from_secs(300);
/// Longest time until the headers of a request have arrived on a listener that serves metrics only. Such listeners
/// allow few connections, so silent clients would soon block probes.
const METRICS_HEAD_READ_MAX: Duration = Duration::from_secs(10);
/// Largest read buffer of an HTTP/1.1 connection. The headers of a request must fit into it.
const HTTP1_BUFFER_BYTES_MAX: usize = 128 * 1024;
/// Maximum size of the headers of one HTTP/2 request, in bytes. Many small headers take four times this size in memory.
/// It allows a token of 16 KiB, also as a password in base64.
const HTTP2_HEADERS_BYTES_MAX: u32 = 24 * 1024;
/// Maximum number of requests that a client may cancel before they are accepted. Above it, the connection is closed.
const HTTP2_RESETS_MAX: usize = 1024;
/// Maximum number of streams of one connection that may end with an error. Above it, the connection is closed.
const HTTP2_ERRORS_MAX: usize = 16 * 1024;
/// Size of a read with scarce memory. hyper enlarges the buffer of a connection whenever a read fills it.
const SMALL_READ_BYTES: usize = 15 * 1024;
/// Smallest flow-control window of an HTTP/2 connection, for all its streams together.
const HTTP2_CONNECTION_WINDOW_BYTES_MIN: u32 = 1024 * 1024;
/// Share of each stream in the window of its connection. The h2 library closes a connection with more than
/// `window / 512` unread small messages, so the window must allow one message per stream.
const HTTP2_WINDOW_BYTES_PER_STREAM: u32 = 512;
/// Bytes of a response that one HTTP/2 stream buffers until the client reads them.
const HTTP2_SEND_BUFFER_BYTES_MAX: usize = 128 * 1024;
/// The kernel closes a connection after this many unanswered keepalive probes. The probes are spread over the write
/// timeout.
const TCP_KEEPALIVE_PROBES_MAX: u32 = 4;
/// Shortest keepalive time that the kernel accepts. The kernel counts whole seconds.
const TCP_KEEPALIVE_MIN: Duration = Duration::from_secs(1);
/// Longest keepalive time that the kernel accepts.
const TCP_KEEPALIVE_MAX: Duration = Duration::from_secs(32_767);

/// A socket that accepts connections, and the routes that it serves.
///
/// Each worker thread has its own copy of the routes, because every request changes the reference counts of its route.
/// With shared routes, a get took 10 % more CPU time.
#[derive(Debug)]
pub(crate) struct Listener {
    pub(crate) socket: Acceptor,
    pub(crate) accepts: Accepts,
    pub(crate) serves: Serves,
    pub(crate) routes: Arc<[Routes]>,
}

/// Accepts connections on one listener until `closed` is cancelled.
pub(crate) async fn accept(
    Listener { socket, accepts, serves, routes }: Listener,
    api: Arc<Api>,
    connections: Arc<Connections>,
    workers: WorkerPool,
    closed: CancellationToken,
) {
    loop {
        let accepted = async {
            let (stream, peer) = next(&socket).await;
            (stream, peer, connections.acquire(&api, !matches!(accepts, Accepts::Plain)).await)
        };
        let Some((stream, peer, (permit, memory))) = closed.run_until_cancelled(accepted).await else { return };
        let prepared = match &stream {
            Either::Left(stream) => prepare(stream, api.ping_interval, api.stall_timeout),
            Either::Right(_) => Ok(()),
        };
        let stream = match prepared.and_then(|()| detach(stream)) {
            Ok(stream) => stream,
            Err(error) => {
                tracing::debug!(%error, "failed to set up an accepted connection");
                continue;
            }
        };
        let (assignment, worker) = workers.assign();
        let routes = routes[worker.index].clone();
        let connections = Arc::clone(&connections.open);
        let is_unix = matches!(stream, Either::Right(_));
        let admission = Admission { connections, _permit: permit, assignment, peer, is_unix, serves };
        let serving = handshake(stream, accepts.clone(), (Arc::clone(&api), routes), admission, memory);
        api.tasks.spawn_on(contain(&api.metrics.front_end_panics, serving), &worker.handle);
    }
}

/// Configures the kernel to close the connection if the client's host no longer responds to keepalive probes.
///
/// `TCP_USER_TIMEOUT` stays off. It also ends the connection of a live client that does not read, and sends no reset.
/// Such a client could wait for ever after it resumes.
fn prepare(stream: &TcpStream, ping_interval: Duration, stall_timeout: Duration) -> io::Result<()> {
    use rustix::net::sockopt;

    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    let probe_interval = stall_timeout / TCP_KEEPALIVE_PROBES_MAX;
    sockopt::set_tcp_keepidle(stream, ping_interval.clamp(TCP_KEEPALIVE_MIN, TCP_KEEPALIVE_MAX))?;
    sockopt::set_tcp_keepintvl(stream, probe_interval.clamp(TCP_KEEPALIVE_MIN, TCP_KEEPALIVE_MAX))?;
    sockopt::set_tcp_keepcnt(stream, TCP_KEEPALIVE_PROBES_MAX)?;
    Ok(())
}

/// Completes the TLS handshake, if there is one, and serves the connection.
async fn handshake(
    stream: Detached,
    accepts: Accepts,
    (api, routes): (Arc<Api>, Routes),
    admission: Admission,
    memory: ConnectionMemory,
) {
    // The socket must be registered with the runtime of the thread that serves it.
    let stream = match attach(stream) {
        Ok(stream) => stream,
        Err(error) => return tracing::warn!(%error, "failed to register a connection with the runtime"),
    };
    let tls = match accepts {
        Accepts::Plain => None,
        Accepts::Tls(tls) => Some(tls),
        Accepts::Both(tls) => {
            let first = tokio::time::timeout(head_read_max(admission.serves), speaks_tls(&stream));
            match api.shutting_down.run_until_cancelled(first).await {
                Some(Ok(Ok(speaks_tls))) => speaks_tls.then_some(tls),
                // The client disconnected or sent nothing in time, or the member is shutting down.
                _ => return,
            }
        }
    };
    let Some(tls) = tls else {
        serve(stream, routes, Connection::open(api, admission, memory, Security::None)).await;
        return;
    };
    match api.shutting_down.run_until_cancelled(tls.handshake(stream, admission.peer)).await {
        Some(Ok((stream, certificate_name))) => {
            let has_certificate = stream.get_ref().get_ref().1.peer_certificates().is_some();
            let security = Security::Tls { certificate_name, has_certificate };
            serve(stream, routes, Connection::open(api, admission, memory, security)).await;
        }
        Some(Err(error)) => tracing::debug!(%error, "TLS handshake failed"),
        None => {}
    }
}

fn head_read_max(serves: Serves) -> Duration {
    match serves {
        Serves::Everything => HEAD_READ_MAX,
        Serves::Metrics => METRICS_HEAD_READ_MAX,
    }
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Reset + Unpin + Send + 'static,
    routes: Routes,
    connection: Arc<Connection>,
) {
    let api = connection.api();
    let head_read_max = head_read_max(connection.serves());
    let (stalled, control) = (connection.stalled().clone(), connection.control().clone());
    let mut socket = WriteTimeout::new(stream, api.stall_timeout, stalled, control.clone());
    let shares = api.memory_account.shares();
    socket.read_bytes_max = shares.is_scarce().then_some(SMALL_READ_BYTES);
    socket.http2_streams_max = api.http2_streams_max;
    let stream = WriteCollector::new(Detachable {
        socket: Some(socket),
        slot: connection.body_slot().clone(),
        control,
        tasks: api.tasks.clone(),
        panics: api.metrics.front_end_panics.clone(),
    });
    let mut streams = StreamTasks::new(connection.control().clone());
    let mut builder = auto::Builder::new(streams.executor());
    builder
        .http1()
        .timer(CoarseTimer::new(head_read_max))
        .header_read_timeout(head_read_max)
        .max_buf_size(HTTP1_BUFFER_BYTES_MAX)
        // As in etcd. Some clients search for `Content-Length: ` in exactly this spelling.
        .title_case_headers(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(api.http2_streams_max)
        .max_header_list_size(HTTP2_HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(HTTP2_RESETS_MAX)
        // The limit applies to the whole lifetime of a connection, so hyper's default (1024) would eventually close
        // connections whose clients only sometimes cancel a call.
        .max_local_error_reset_streams(Some(HTTP2_ERRORS_MAX))
        .initial_stream_window_size(shares.stream_window())
        .initial_connection_window_size(
            HTTP2_CONNECTION_WINDOW_BYTES_MIN.max(api.http2_streams_max * HTTP2_WINDOW_BYTES_PER_STREAM),
        )
        .max_send_buf_size(HTTP2_SEND_BUFFER_BYTES_MAX)
        .keep_alive_interval(api.ping_interval)
        .keep_alive_timeout(api.stall_timeout)
        .enable_connect_protocol();
    let requests = service_fn(|request: Request<Incoming>| {
        let is_http2 = request.version() == Version::HTTP_2;
        if is_http2 {
            connection.control().expect_pongs();
        }
        if !connection.has_had_requests() {
            connection.set_protocol(if is_http2 { Protocol::Http2 } else { Protocol::Http1 });
        }
        middleware::respond(&routes, Arc::clone(&connection), request)
    });
    let mut serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), requests));
    let ended = tokio::select! {
        ended = streams.drive(serving.as_mut()) => ended,
        () = connection.control().closing() => {
            serving.as_mut().graceful_shutdown();
            tokio::select! {
                ended = streams.drive(serving.as_mut()) => ended,
                () = connection.control().closed() => Ok(()),
                () = connections::stays_idle(&connection), if !api.shutting_down.is_cancelled() => Ok(()),
            }
        }
    };
    // A WebSocket or a detached response keeps the socket. hyper sees the second as an error.
    connection.set_protocol(if ended.is_ok() { Protocol::WebSocket } else { Protocol::Detached });
    if let Err(error) = ended {
        tracing::debug!(error, "connection ended with an error");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[tokio::test]
    async fn sets_keepalive_but_no_timeout_for_unacknowledged_data() {
        crate::base::clock::watchdog::arm();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        prepare(&stream, Duration::from_secs(30), Duration::from_secs(120)).unwrap();
        assert!(rustix::net::sockopt::socket_keepalive(&stream).unwrap());
        assert_eq!(rustix::net::sockopt::tcp_user_timeout(&stream).unwrap(), 0);
        // The highest values that the flags accept must not cause an error.
        prepare(&stream, Duration::from_nanos(u64::MAX), Duration::from_nanos(u64::MAX)).unwrap();
    }
}
