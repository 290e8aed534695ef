//! Opens outgoing connections: to other members, to a followed etcd, and from the command line.

use std::{io, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use hyper::Uri;
use rustix::net::sockopt;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    base::{config::FollowConfig, task::pool::spawn_blocking},
    net::{
        Dial, Socket,
        tls::{ClientTls, TlsError},
    },
};

/// Time without data after which the operating system probes a connection, and time between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of unanswered probes after which a connection is lost.
const KEEPALIVE_PROBES: u32 = 3;

/// Connects to a URL. `limit` is the time for one round trip. `load_tls` may read files, and runs only for https.
pub(crate) async fn dial(
    url: &str,
    limit: Duration,
    load_tls: impl FnOnce() -> io::Result<ClientTls> + Send + 'static,
) -> io::Result<Box<dyn Socket>> {
    let uri: Uri = url.parse().map_err(io::Error::other)?;
    let host = uri.host().ok_or_else(|| io::Error::other("the URL has no host"))?;
    let (is_tls, default_port) = match uri.scheme_str() {
        Some("http") => (false, 80),
        Some("https") => (true, 443),
        _ => return Err(io::Error::other("the URL must use http or https")),
    };
    let stream = timeout(limit, connect_tcp(&format!("{host}:{}", uri.port_u16().unwrap_or(default_port)))).await??;
    if !is_tls {
        return Ok(Box::new(stream));
    }
    let handshake = async {
        let tls = spawn_blocking(load_tls).await??;
        tls.connect_revocable(host, stream).await.map_err(|error| tls.explain(&error).map_or(error, io::Error::other))
    };
    Ok(Box::new(timeout(limit.saturating_mul(2), handshake).await??))
}

/// Connects to a host and a port. Keepalive probes end the connection if the host disappears.
pub(crate) async fn connect_tcp(authority: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(authority).await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepcnt(&stream, KEEPALIVE_PROBES)?;
    Ok(stream)
}

/// Returns the function that connects to a followed etcd. Fails if the endpoints need certificates that are invalid.
pub(crate) fn dialer(config: &FollowConfig) -> Result<Dial, TlsError> {
    if config.endpoints.iter().any(|url| url.starts_with("https://")) {
        ClientTls::for_source(config)?;
    }
    let config = config.clone();
    Ok(Arc::new(move |url| {
        let config = config.clone();
        let load_tls = move || ClientTls::for_source(&config).map_err(io::Error::other);
        // The caller limits the time.
        async move { dial(&url, Duration::MAX, load_tls).await }.boxed()
    }))
}
