//! Binds the listeners for clients, for metrics and for peers.
//!
//! URLs with the same address share a socket, so that `http` and `https` can be served on one port. Each URL with port
//! 0 gets its own port.
//!
//! In etcd, `0.0.0.0` also accepts IPv6, and most of its manifests rely on that. revgate does the same only under the
//! name `etcd`, because the address would otherwise expose a member more widely than its operator has asked for.

use std::{
    fs, io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener},
    os::unix::{
        fs::FileTypeExt as _,
        net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use rustix::net::{self, AddressFamily, SocketType, sockopt};

use crate::{
    api::{ClientRequests, HttpListener, ListenSocket, Protocols, Serves},
    base::config::{ListenAddress, ListenUrl, Settings},
};

use super::error::MemberError;

/// Number of connections that can wait to be accepted, as for the sockets of the standard library.
const BACKLOG: i32 = 128;

/// A bound socket with the URLs that it serves.
#[derive(Debug)]
pub(super) struct Listener {
    socket: ListenSocket,
    urls: Vec<ListenUrl>,
    file: Option<SocketFile>,
}

/// The file of a Unix socket. Dropping this removes it.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::debug!(path = %self.0.display(), %error, "failed to remove a Unix socket");
        }
    }
}

/// Binds a listener for each address in `urls`. Errors name `flag`, the flag that configures the URLs.
pub(super) fn bind(urls: &[ListenUrl], flag: &'static str, settings: &Settings) -> Result<Vec<Listener>, MemberError> {
    let mut listeners: Vec<Listener> = Vec::new();
    for url in urls {
        let gets_own_port = matches!(url.address, ListenAddress::Tcp(address) if address.port() == 0);
        let same = listeners.iter_mut().find(|listener| listener.urls[0].address == url.address);
        match same.filter(|_| !gets_own_port) {
            Some(listener) => listener.urls.push(url.clone()),
            None => listeners.push(Listener::bind(url, settings).map_err(|source| MemberError::Listen {
                url: url.url.clone(),
                flag,
                source,
            })?),
        }
    }
    Ok(listeners)
}

impl Listener {
    fn bind(url: &ListenUrl, settings: &Settings) -> io::Result<Listener> {
        let (socket, file) = match &url.address {
            ListenAddress::Tcp(address) if address.ip() == Ipv4Addr::UNSPECIFIED => {
                (ListenSocket::Tcp(bind_wildcard(&url.url, address.port(), settings)?), None)
            }
            ListenAddress::Tcp(address) => (ListenSocket::Tcp(TcpListener::bind(address)?), None),
            ListenAddress::Unix(path) => (ListenSocket::Unix(bind_unix(path)?), Some(SocketFile(path.clone()))),
        };
        Ok(Listener { socket, urls: vec![url.clone()], file })
    }

    /// Returns the URLs with the port that the system chose.
    fn urls(&self) -> io::Result<Vec<String>> {
        let ListenSocket::Tcp(socket) = &self.socket else {
            return Ok(self.urls.iter().map(|url| url.url.clone()).collect());
        };
        let mut address = socket.local_addr()?;
        if let ListenAddress::Tcp(configured) = self.urls[0].address {
            address.set_ip(configured.ip());
        }
        let scheme = |url: &ListenUrl| if url.is_tls() { "https" } else { "http" };
        Ok(self.urls.iter().map(|url| format!("{}://{address}", scheme(url))).collect())
    }

    fn protocols(&self) -> Protocols {
        let tls_urls = self.urls.iter().filter(|url| url.is_tls()).count();
        match tls_urls {
            0 => Protocols::Plain,
            all if all == self.urls.len() => Protocols::Tls,
            _ => Protocols::Both,
        }
    }

    /// Returns the listener for the HTTP server, and the guard of its socket file. Keep the guard until the server has
    /// stopped.
    pub(super) fn into_http(self, serves: Serves, requests: ClientRequests) -> (HttpListener, Option<SocketFile>) {
        let protocols = self.protocols();
        (HttpListener { socket: self.socket, protocols, serves, requests }, self.file)
    }
}

/// Binds `0.0.0.0`, and logs which versions of IP it accepts.
fn bind_wildcard(url: &str, port: u16, settings: &Settings) -> io::Result<TcpListener> {
    let ipv4_only = || TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
    if !settings.is_named_etcd || has_ipv6_listener(settings, port) {
        return ipv4_only().inspect(|_| tracing::info!(url, "0.0.0.0 accepts only IPv4, use [::] to accept IPv6 too"));
    }
    match bind_both_versions(port) {
        Ok(socket) => {
            tracing::info!(url, "0.0.0.0 accepts IPv4 and IPv6, as in etcd");
            Ok(socket)
        }
        Err(error) => ipv4_only().inspect(|_| tracing::info!(url, %error, "0.0.0.0 accepts only IPv4, IPv6 failed")),
    }
}

/// Returns true if the settings give a port to an IPv6 address, which a socket for both versions would take away.
fn has_ipv6_listener(settings: &Settings, port: u16) -> bool {
    let Settings { listen_client_urls, listen_client_http_urls, listen_metrics_urls, peers, .. } = settings;
    let lists = [listen_client_urls, listen_metrics_urls, &peers.listen_urls, listen_client_http_urls];
    let has_port = |url: &ListenUrl| matches!(url.address, ListenAddress::Tcp(SocketAddr::V6(v6)) if v6.port() == port);
    port != 0 && lists.into_iter().flatten().any(has_port)
}

/// Binds all addresses of IPv4 and IPv6, whatever the default of the system is.
fn bind_both_versions(port: u16) -> io::Result<TcpListener> {
    let socket = net::socket(AddressFamily::INET6, SocketType::STREAM, None)?;
    rustix::io::fcntl_setfd(&socket, rustix::io::FdFlags::CLOEXEC)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Binds a Unix socket. Replaces the socket file of a killed member, but no other file.
fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    match UnixListener::bind(path) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && is_abandoned(path) => {
            fs::remove_file(path)?;
            UnixListener::bind(path)
        }
        bound => bound,
    }
}

/// Returns true if the path is a socket on which no process listens.
fn is_abandoned(path: &Path) -> bool {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    is_socket && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Returns the URLs of all listeners, with the ports that the system chose.
pub(super) fn urls(listeners: &[Listener]) -> Result<Vec<String>, MemberError> {
    let urls = listeners.iter().map(Listener::urls).collect::<io::Result<Vec<_>>>().map_err(MemberError::Http)?;
    Ok(urls.concat())
}

/// Returns the URLs that the member advertises to clients: the configured ones, or else those of the listeners. A
/// listener on all addresses is advertised as localhost, because the member does not know its own host name.
pub(super) fn advertised_urls(config: &Settings, listener_urls: &[String]) -> Vec<String> {
    if !config.advertise_client_urls.is_empty() {
        return config.advertise_client_urls.clone();
    }
    let named = |url: &String| url.replace("://0.0.0.0:", "://localhost:").replace("://[::]:", "://localhost:");
    listener_urls.iter().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bind(urls: &[ListenUrl], flag: &'static str) -> Result<Vec<Listener>, MemberError> {
        super::bind(urls, flag, &Settings::from_flags(["--name=a"]).expect("settings"))
    }

    fn unix(path: &Path, scheme: &str) -> ListenUrl {
        ListenUrl { address: ListenAddress::Unix(path.to_owned()), url: format!("{scheme}://{}", path.display()) }
    }

    #[test]
    fn urls_with_the_same_address_share_a_socket() {
        let dir = tempfile::tempdir().expect("a directory");
        let (shared, plain) = (dir.path().join("a"), dir.path().join("b"));
        let urls = [unix(&shared, "unix"), unix(&plain, "unix"), unix(&shared, "unixs")];
        let listeners = bind(&urls, "--x").expect("two sockets");
        let protocols: Vec<Protocols> = listeners.iter().map(Listener::protocols).collect();
        assert_eq!(protocols, [Protocols::Both, Protocols::Plain]);
        assert_eq!(super::urls(&listeners).expect("URLs"), [&urls[0].url[..], &urls[2].url, &urls[1].url]);
    }

    #[test]
    fn replaces_an_abandoned_socket_but_no_other_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let (socket, file) = (dir.path().join("socket"), dir.path().join("file"));
        drop(UnixListener::bind(&socket).expect("a socket"));
        let url = [unix(&socket, "unix")];
        let listeners = bind(&url, "--x").expect("the file was left behind");
        let refused = bind(&url, "--x").expect_err("a process listens there").to_string();
        assert!(refused.contains("address already in use"), "{refused}");
        drop(listeners);
        assert!(!socket.exists());
        fs::write(&file, "data").expect("a file");
        bind(&[unix(&file, "unix")], "--x").expect_err("no socket");
        assert_eq!(fs::read(&file).expect("the file"), b"data");
    }
}
