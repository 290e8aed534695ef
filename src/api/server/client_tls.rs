//! TLS for outgoing connections: from the command-line client to a member, and from a member to its peers and to its
//! trace collector.
//!
//! Trusted certificate authorities always come from a file. Those of the operating system are not used, because they
//! seldom sign a member's certificate.

use std::{io, path::Path, sync::Arc};

use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{ClientConfig, crypto::ring, pki_types::ServerName},
};

use crate::api::server::tls::{TlsError, authorities, certificates, private_key, setup};

/// Protocol inside TLS. HTTP/1.1 suffices for one request at a time.
const PROTOCOL: &[u8] = b"http/1.1";

/// TLS settings of a client: the authorities that it trusts, and its own certificate.
#[derive(Clone)]
pub struct ClientTls {
    connector: TlsConnector,
}

impl ClientTls {
    /// Reads the trusted authorities from the file `ca`, and the client's certificate and its key from the two files of
    /// `identity`.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or does not contain valid certificates or a valid key.
    pub fn load(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(setup)?
            .with_root_certificates(authorities(ca)?);
        let mut config = match identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                builder.with_client_auth_cert(certificates(cert)?, private_key(key)?).map_err(setup)?
            }
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(ClientTls { connector: TlsConnector::from(Arc::new(config)) })
    }

    /// Selects HTTP/2 as the protocol inside TLS.
    pub(crate) fn with_http2(self) -> ClientTls {
        let mut config = ClientConfig::clone(self.connector.config());
        config.alpn_protocols = vec![b"h2".to_vec()];
        ClientTls { connector: TlsConnector::from(Arc::new(config)) }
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
