//! TLS for incoming connections: certificates, handshakes with a time limit, and the name in a client's certificate.
//!
//! Certificates are reloaded when their files change. If a certificate and its key do not match, for example in the
//! middle of a rotation, the previous ones stay in use and the files are tried again later. A handshake runs in the
//! task of its connection, so a slow client does not delay other clients.
//!
//! `net::tls` decides which certificates are accepted.

mod expiry;
mod refusals;
pub(crate) mod self_signed;
mod source_address;

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use prometheus::IntGaugeVec;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, sleep, timeout_at},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{self, ServerConfig, server::NoServerSessionStorage},
    server::TlsStream,
};

use self::refusals::Refusals;
use super::reset::Reset;
use crate::{
    base::{
        config::{TlsFiles, TlsPolicy},
        metrics::Metrics,
        sync::Mutex,
        task::pool::spawn_blocking,
    },
    net::tls::{
        CHECK_INTERVAL, ClientVerifier, Port, Revocable, RevocationList, Stamp, TlsError, Trust, certificate, identity,
        pem::authorities, protocols, setup, stamp,
    },
};

/// Longest time for a handshake. etcd had no limit, so clients could block it (GHSA-6vch-q96h-7gc3).
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Longest time for the handshake of a peer. The peer port has few connections, so they must become free sooner.
const PEER_HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Time between two checks of the files without a handshake.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Response to a request without TLS. Its body ends with the connection.
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port uses TLS: use https:// instead of http://\n";
/// Largest part of a request without TLS that is read before the connection is closed, in bytes.
const DISCARDED_BYTES_MAX: u64 = 64 * 1024;
/// Protocols inside TLS, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Certificates of a server. Reloaded when their files change.
#[derive(Debug)]
pub(crate) struct Tls {
    rules: Rules,
    loaded: Mutex<Loaded>,
    refusals: Refusals,
    expiries: IntGaugeVec,
}

/// The inputs of a server's configuration.
#[derive(Debug)]
struct Rules {
    files: TlsFiles,
    policy: TlsPolicy,
    port: Port,
    revocations: Option<Arc<RevocationList>>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    stamps: Stamps,
    /// Versions of the files that failed to load, so that each failure is logged only once.
    refused: Option<Stamps>,
    checked_at: Instant,
}

type Stamps = Vec<Option<Stamp>>;

impl Tls {
    /// Reads the certificates and the key.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or is invalid, or if the certificate and the key do not match.
    pub(crate) fn load(
        files: TlsFiles,
        policy: TlsPolicy,
        revocations: Option<Arc<RevocationList>>,
        port: Port,
        metrics: &Metrics,
    ) -> Result<Tls, TlsError> {
        let rules = Rules { files, policy, port, revocations };
        let stamps = stamps(&rules.files);
        let config = Arc::new(server_config(&rules)?);
        let loaded = Mutex::new(Loaded { config, stamps, refused: None, checked_at: Instant::now() });
        let expiries = metrics.certificate_expiry.clone();
        let tls = Tls { refusals: Refusals::new(rules.port, metrics), expiries, rules, loaded };
        tls.publish(expiry::of_listener(&tls.rules.files, tls.rules.port));
        tls.publish(expiry::of_dial_identity(&tls.rules.files, &tls.rules.policy));
        Ok(tls)
    }

    fn publish(&self, expiries: impl IntoIterator<Item = expiry::Expiry>) {
        expiries.into_iter().for_each(|(name, at)| self.expiries.with_label_values(&[name]).set(at));
    }

    /// Reloads changed files until the task is stopped. Otherwise, a port with lasting connections would report the
    /// expiry of a certificate that has been replaced.
    pub(crate) async fn follow_files(self: Arc<Self>) {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            let tls = Arc::clone(&self);
            let check = move || {
                tls.reload_if_changed();
                tls.publish(expiry::of_dial_identity(&tls.rules.files, &tls.rules.policy));
            };
            if let Err(error) = spawn_blocking(check).await {
                tracing::error!(%error, "failed to check the TLS certificates for changes");
            }
        }
    }

    /// Completes the TLS handshake with a client at `address`. Also returns the user that its certificate logs in.
    /// Logs and counts failures.
    pub(crate) async fn handshake<Io>(
        self: &Arc<Self>,
        mut io: Io,
        address: SocketAddr,
    ) -> io::Result<(Revocable<TlsStream<Io>>, Option<String>)>
    where
        Io: AsyncRead + AsyncWrite + Unpin,
    {
        let deadline = Instant::now()
            + match self.rules.port {
                Port::Client => HANDSHAKE_MAX,
                Port::Peer => PEER_HANDSHAKE_MAX,
            };
        // A probe that only opens the port begins no handshake, and does not count as a failure.
        let first = timeout_at(deadline, io.read_u8()).await??;
        let accepted = timeout_at(deadline, self.accept(first, io, address)).await;
        let accepted = accepted.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = accepted.inspect_err(|error| self.refusals.record(address, error, &self.rules.files))?;
        let stream =
            Revocable::new(stream, self.rules.revocations.clone(), |stream| stream.get_ref().1.peer_certificates());
        let leaf = leaf(stream.get_ref()).filter(|_| !self.rules.policy.ignores_common_name);
        let name = leaf.and_then(common_name);
        Ok((stream, name))
    }

    /// Completes a handshake whose `first` byte has been read. A client that sends HTTP without TLS gets a response
    /// that it can display.
    async fn accept<Io>(self: &Arc<Self>, first: u8, mut io: Io, address: SocketAddr) -> io::Result<TlsStream<Io>>
    where
        Io: AsyncRead + AsyncWrite + Unpin,
    {
        // An HTTP method begins with a capital letter, and a TLS record never does.
        if first.is_ascii_uppercase() {
            io.write_all(USE_HTTPS).await?;
            io.shutdown().await?;
            // Closing a socket with unread bytes resets the connection, which can discard the response.
            let _ = tokio::io::copy(&mut io.take(DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await;
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the client sent HTTP without TLS"));
        }
        if let Some(list) = self.rules.revocations.clone() {
            // As in etcd, a revocation applies to the very next handshake.
            spawn_blocking(move || list.reload_if_changed()).await?;
        }
        let acceptor = TlsAcceptor::from(self.current().await);
        let mut buffered = Ok(0);
        let handshake = acceptor.accept_with(io, |connection| buffered = connection.read_tls(&mut &[first][..]));
        buffered?;
        let stream = handshake.await?;
        if let Some(leaf) = leaf(&stream).filter(|_| self.rules.policy.checks_source_address) {
            let checked = source_address::check(leaf, address.ip()).await;
            checked.map_err(|problem| io::Error::other(rustls::Error::from(problem)))?;
        }
        Ok(stream)
    }

    async fn current(self: &Arc<Self>) -> Arc<ServerConfig> {
        if self.is_check_due() {
            let tls = Arc::clone(self);
            // If the check panics, the loaded certificates stay in use.
            if let Err(error) = spawn_blocking(move || tls.reload_if_changed()).await {
                tracing::error!(%error, "failed to check the TLS certificates for changes");
            }
        }
        Arc::clone(&self.loaded.lock().config)
    }

    fn is_check_due(&self) -> bool {
        let mut loaded = self.loaded.lock();
        let due = loaded.checked_at.elapsed() >= CHECK_INTERVAL;
        if due {
            loaded.checked_at = Instant::now();
        }
        due
    }

    /// Reloads the files if they have changed.
    pub(crate) fn reload_if_changed(&self) {
        // Read the stamps before the files, so that the next check detects changes that happen while the files are
        // read.
        let found = stamps(&self.rules.files);
        if self.loaded.lock().stamps == found {
            return;
        }
        let read = server_config(&self.rules);
        if read.is_ok() {
            self.publish(expiry::of_listener(&self.rules.files, self.rules.port));
        }
        let mut loaded = self.loaded.lock();
        match read {
            Ok(config) => {
                tracing::info!(cert = %self.rules.files.cert.display(), "reloaded TLS certificates");
                *loaded =
                    Loaded { config: Arc::new(config), stamps: found, refused: None, checked_at: loaded.checked_at };
            }
            Err(error) if loaded.refused.as_ref() != Some(&found) => {
                tracing::warn!(%error, "failed to reload TLS certificates, keeping the previous ones");
                loaded.refused = Some(found);
            }
            Err(_) => {}
        }
    }
}

fn leaf<Io>(stream: &TlsStream<Io>) -> Option<&[u8]> {
    Some(stream.get_ref().1.peer_certificates()?.first()?)
}

fn stamps(files: &TlsFiles) -> Stamps {
    [Some(&files.cert), Some(&files.key), files.trusted_ca.as_ref()]
        .into_iter()
        .flatten()
        .map(|path| stamp(path))
        .collect()
}

fn server_config(Rules { files, policy, port, revocations }: &Rules) -> Result<ServerConfig, TlsError> {
    let identity = identity(&files.cert, &files.key)?;
    let (provider, versions) = protocols(files.min_version, policy);
    let algorithms = provider.signature_verification_algorithms;
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&versions).map_err(setup)?;
    let builder = match &files.trusted_ca {
        None => builder.with_no_client_auth(),
        Some(path) => builder.with_client_cert_verifier(Arc::new(ClientVerifier {
            trust: Trust { authorities: authorities(path)?, revocations: revocations.clone() },
            algorithms,
            port: *port,
            allowed_names: policy.allowed_names.clone(),
            allowed_hosts: policy.allowed_hosts.clone(),
        })),
    };
    let mut config = builder.with_cert_resolver(identity);
    config.alpn_protocols = PROTOCOLS.iter().map(|protocol| protocol.to_vec()).collect();
    if files.trusted_ca.is_some() {
        // A resumed session skips the verifier, so it would outlive the expiry or the revocation of its certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    Ok(config)
}

/// Returns the common name in the subject of a certificate.
pub(crate) fn common_name(der: &[u8]) -> Option<String> {
    certificate::common_name(&certificate::parse(der).ok()?)
}

impl<Io: Reset> Reset for TlsStream<Io> {
    fn reset_on_close(&self) {
        self.get_ref().0.reset_on_close();
    }
}

impl<S: Reset> Reset for Revocable<S> {
    fn reset_on_close(&self) {
        self.get_ref().reset_on_close();
    }
}
