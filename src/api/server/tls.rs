//! TLS for incoming connections: certificates, handshakes with a time limit, and the name in a client's certificate.
//!
//! Certificates are reloaded when their files change. If a certificate and its key do not match, for example in the
//! middle of a rotation, the previous ones stay in use and the files are tried again later. A handshake runs in the
//! task of its connection, so a slow client does not delay other clients.
//!
//! The name is read with x509-parser, because rustls verifies certificates but does not expose their fields.
//! x509-parser is maintained, and the test tools of rustls use it too.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    time::{Instant, timeout},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig, SupportedProtocolVersion,
        client::verify_server_name,
        crypto::{CryptoProvider, aws_lc_rs},
        pki_types::{CertificateDer, PrivateKeyDer, ServerName},
        server::{ParsedCertificate, WebPkiClientVerifier},
        version::{TLS12, TLS13},
    },
    server::TlsStream,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use super::{
    pem::{authorities, certificates, content, private_key},
    reset::Reset,
    tls_error::TlsError,
    tls_failure,
};
use crate::{
    config::{TlsFiles, TlsVersion},
    service::spawn_blocking,
};

/// Longest time for a handshake. etcd had no limit, so clients could block it (GHSA-6vch-q96h-7gc3).
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(10);
/// Shortest time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two warnings about failed handshakes, so that clients cannot flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Response to a request without TLS. Its body ends with the connection.
const USE_HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    this port uses TLS: use https:// instead of http://\n";
/// Largest part of a request without TLS that is read before the connection is closed, in bytes.
const DISCARDED_BYTES_MAX: u64 = 64 * 1024;
/// Protocols inside TLS, in order of preference.
const PROTOCOLS: [&[u8]; 2] = [b"h2", b"http/1.1"];

/// Certificates of a server. Reloaded when their files change.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    loaded: Mutex<Loaded>,
    /// Time of the last warning about a failed handshake.
    warned_at: Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    stamps: Stamps,
    /// Versions of the files that failed to load, so that each failure is logged only once.
    refused: Option<Stamps>,
    checked_at: Instant,
}

/// Modification time, length and inode of each file, to detect changes.
type Stamps = Vec<Option<(SystemTime, u64, u64)>>;

impl Tls {
    /// Reads the certificates and the key.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or is invalid, or if the certificate and the key do not match.
    pub fn load(files: TlsFiles) -> Result<Tls, TlsError> {
        let stamps = stamps(&files);
        let config = Arc::new(server_config(&files)?);
        let loaded = Mutex::new(Loaded { config, stamps, refused: None, checked_at: Instant::now() });
        Ok(Tls { files, loaded, warned_at: Mutex::new(None) })
    }

    /// Completes the TLS handshake on a stream. Also returns the common name in the client's certificate, if one was
    /// required.
    pub(crate) async fn handshake<Io>(self: &Arc<Self>, io: Io) -> io::Result<(TlsStream<Io>, Option<String>)>
    where
        Io: AsyncRead + AsyncWrite + Unpin,
    {
        let acceptor = TlsAcceptor::from(self.current().await);
        let accepted = timeout(HANDSHAKE_MAX, accept(&acceptor, io)).await.map_err(|_| io::ErrorKind::TimedOut)?;
        let stream = accepted.inspect_err(|error| self.warn_about(error))?;
        let certificates = stream.get_ref().1.peer_certificates();
        let name = certificates.and_then(|chain| chain.first()).and_then(common_name);
        Ok((stream, name))
    }

    /// Logs a failed handshake if a certificate is the cause.
    fn warn_about(&self, error: &io::Error) {
        let Some(cause) = tls_failure::of_server(error, &self.files.cert, self.files.trusted_ca.as_deref()) else {
            return;
        };
        let mut warned_at = self.warned_at.lock();
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            drop(warned_at);
            tracing::warn!(cause, %error, "TLS handshake failed");
        }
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
        let found = stamps(&self.files);
        if self.loaded.lock().stamps == found {
            return;
        }
        let read = server_config(&self.files);
        let mut loaded = self.loaded.lock();
        match read {
            Ok(config) => {
                tracing::info!(cert = %self.files.cert.display(), "reloaded TLS certificates");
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

/// Completes the handshake. A client that sends HTTP without TLS gets a response that it can display.
async fn accept<Io>(acceptor: &TlsAcceptor, mut io: Io) -> io::Result<TlsStream<Io>>
where
    Io: AsyncRead + AsyncWrite + Unpin,
{
    let first = io.read_u8().await?;
    // An HTTP method begins with a capital letter, and a TLS record never does.
    if first.is_ascii_uppercase() {
        io.write_all(USE_HTTPS).await?;
        io.shutdown().await?;
        // Closing a socket with unread bytes resets the connection, which can discard the response.
        tokio::io::copy(&mut io.take(DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await?;
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client sent HTTP without TLS"));
    }
    let mut buffered = Ok(0);
    let handshake = acceptor.accept_with(io, |connection| buffered = connection.read_tls(&mut &[first][..]));
    buffered?;
    handshake.await
}

fn stamps(files: &TlsFiles) -> Stamps {
    let stamp = |path: &Path| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.modified().ok()?, metadata.len(), metadata.ino()))
    };
    [Some(&files.cert), Some(&files.key), files.trusted_ca.as_ref()]
        .into_iter()
        .flatten()
        .map(|path| stamp(path))
        .collect()
}

fn server_config(files: &TlsFiles) -> Result<ServerConfig, TlsError> {
    let chain = certificates(&files.cert)?;
    let key = private_key(&files.key)?;
    let provider = Arc::new(aws_lc_rs::default_provider());
    check_pair((&files.cert, &files.key), &provider, &chain, &key)?;
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(files.min_version))
        .map_err(setup)?;
    let builder = match &files.trusted_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let authorities = Arc::new(authorities(path)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider).build().map_err(setup)?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut config = builder.with_single_cert(chain, key).map_err(setup)?;
    config.alpn_protocols = PROTOCOLS.iter().map(|protocol| protocol.to_vec()).collect();
    Ok(config)
}

fn versions(min: TlsVersion) -> Vec<&'static SupportedProtocolVersion> {
    match min {
        TlsVersion::Tls12 => vec![&TLS13, &TLS12],
        TlsVersion::Tls13 => vec![&TLS13],
    }
}

pub(crate) fn setup(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup(error.to_string())
}

/// Returns an error that names both files if the key does not match the certificate.
pub(super) fn check_pair(
    (cert_path, key_path): (&Path, &Path),
    provider: &CryptoProvider,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<(), TlsError> {
    let signing = provider.key_provider.load_private_key(key.clone_key());
    let signing = signing.map_err(|error| content(key_path, format!("invalid private key: {error}")))?;
    let public = |certificate: &CertificateDer<'_>| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some(parsed.public_key().raw.to_vec())
    };
    let certified = chain.first().and_then(public);
    let certified = certified.ok_or_else(|| content(cert_path, "the first certificate cannot be read"))?;
    match signing.public_key() {
        Some(own) if own.as_ref() != certified => {
            Err(TlsError::Mismatch { cert: cert_path.to_owned(), key: key_path.to_owned() })
        }
        _ => Ok(()),
    }
}

/// Returns the common name in the subject of a certificate. If there are several, the last one counts, as in Go.
pub(crate) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Returns true if the client's certificate is valid for a host name or an IP address.
pub(crate) fn is_client_valid_for<Io>(stream: &TlsStream<Io>, host: &str) -> bool {
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let certificate = certificate.and_then(|certificate| ParsedCertificate::try_from(certificate).ok());
    certificate
        .zip(ServerName::try_from(host).ok())
        .is_some_and(|(certificate, host)| verify_server_name(&certificate, &host).is_ok())
}

impl<Io: Reset> Reset for TlsStream<Io> {
    fn reset_on_close(&self) {
        self.get_ref().0.reset_on_close();
    }
}
