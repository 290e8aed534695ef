//! TLS for outgoing connections: from the command-line client to a member, and from a member to its peers and to its
//! trace collector.
//!
//! Trusted certificate authorities come from a file. Only the command-line client falls back to those of the operating
//! system: a member must not accept every peer that has a certificate from a public authority.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, RootCertStore, crypto::aws_lc_rs, pki_types::ServerName},
};

use super::{
    pem::{authorities, certificates, private_key},
    tls::{check_pair, setup},
    tls_error::TlsError,
    tls_failure,
};

/// Protocol inside TLS. HTTP/1.1 suffices for one request at a time.
const PROTOCOL: &[u8] = b"http/1.1";

/// TLS settings of a client: the authorities that it trusts, and its own certificate.
#[derive(Clone)]
pub struct ClientTls {
    connector: TlsConnector,
    /// File with the trusted authorities; `None` for those of the system.
    ca: Option<PathBuf>,
    /// File with the client's certificate.
    cert: Option<PathBuf>,
}

impl ClientTls {
    /// Reads the trusted authorities from the file `ca`, and the client's certificate and its key from the two files of
    /// `identity`.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or does not contain valid certificates or a valid key.
    pub fn load(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        ClientTls::new(authorities(ca)?, Some(ca), identity)
    }

    /// Like [`ClientTls::load`], but trusts the authorities of the operating system.
    pub(crate) fn with_system_roots(identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let found = rustls_native_certs::load_native_certs();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(found.certs);
        if roots.is_empty() {
            let cause = found.errors.first().map(|error| format!(" ({error})")).unwrap_or_default();
            return Err(setup(format!(
                "this system has no CA certificates{cause}: name the server's CA with --cacert"
            )));
        }
        ClientTls::new(roots, None, identity)
    }

    fn new(roots: RootCertStore, ca: Option<&Path>, identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(setup)?
            .with_root_certificates(roots);
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some(paths) => {
                let (chain, key) = (certificates(paths.0)?, private_key(paths.1)?);
                check_pair(paths, &provider, &chain, &key)?;
                builder.with_client_auth_cert(chain, key).map_err(setup)?
            }
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(ClientTls {
            connector: TlsConnector::from(Arc::new(config)),
            ca: ca.map(Path::to_owned),
            cert: identity.map(|(cert, _)| cert.to_owned()),
        })
    }

    /// Explains an error of a connection, with the file that is wrong or missing. Returns `None` if TLS is not the
    /// cause. In TLS 1.3, the refusal of a client's certificate arrives with the first read after the handshake.
    pub(crate) fn explain(&self, error: &(dyn Error + 'static)) -> Option<String> {
        tls_failure::of_client(error, self.ca.as_deref(), self.cert.as_deref())
    }

    /// Selects HTTP/2 as the protocol inside TLS.
    pub(crate) fn with_http2(self) -> ClientTls {
        let mut config = ClientConfig::clone(self.connector.config());
        config.alpn_protocols = vec![b"h2".to_vec()];
        ClientTls { connector: TlsConnector::from(Arc::new(config)), ..self }
    }

    /// Completes the TLS handshake on a stream. The server's certificate must be valid for `host`, a name or an IP
    /// address.
    ///
    /// # Errors
    /// Returns an error if `host` is malformed, if the certificate is not valid for it, or if the handshake fails.
    pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        self.connector.connect(name, stream).await
    }
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}
