//! The TLS settings of each kind of outgoing connection.
//!
//! Trusted certificate authorities come from a file, or else from the operating system. Sessions are not resumed,
//! because that would skip the check of the server's certificate.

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
    rustls::{ClientConfig, client::Resumption, pki_types::ServerName},
};

use super::{
    Authorities, Revocable, RevocationList, TlsError, Trust, failure, identity, pem::authorities, protocols, setup,
    verifier::ServerVerifier,
};
use crate::base::config::{FollowConfig, TlsFiles, TlsPolicy, TlsVersion};

/// Protocol inside TLS. HTTP/1.1 suffices for one request at a time.
const PROTOCOL: &[u8] = b"http/1.1";

/// TLS settings of a client: the authorities that it trusts, and its own certificate.
#[derive(Clone)]
pub(crate) struct ClientTls {
    connector: TlsConnector,
    /// File with the trusted authorities; `None` for those of the system.
    ca: Option<PathBuf>,
    /// File with the client's certificate.
    cert: Option<PathBuf>,
    revocations: Option<Arc<RevocationList>>,
}

impl ClientTls {
    /// Reads the trusted authorities from the file `ca`, and the client's certificate and its key from the two files of
    /// `identity`.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read or does not contain valid certificates or a valid key.
    pub(crate) fn load(ca: &Path, identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let trust = Trust { authorities: authorities(ca)?, revocations: None };
        ClientTls::new((Some(trust), Some(ca)), identity, TlsVersion::default(), &TlsPolicy::default())
    }

    /// Like [`ClientTls::load`], but trusts the authorities of the operating system.
    pub(crate) fn with_system_roots(identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let trust = Trust { authorities: system_authorities("--cacert")?, revocations: None };
        ClientTls::new((Some(trust), None), identity, TlsVersion::default(), &TlsPolicy::default())
    }

    /// Returns the settings for a connection to a peer, with HTTP/2 as the protocol inside TLS.
    pub(crate) fn for_peer(
        files: Option<&TlsFiles>,
        min_version: TlsVersion,
        policy: &TlsPolicy,
        revocations: Option<Arc<RevocationList>>,
    ) -> Result<ClientTls, TlsError> {
        revocations.iter().for_each(|list| list.reload_if_changed());
        let ca = files.and_then(|files| files.trusted_ca.as_deref());
        let authorities = match ca {
            Some(ca) => Some(authorities(ca)?),
            None if policy.self_signed_years.is_some() => None,
            None => Some(system_authorities("--peer-trusted-ca-file")?),
        };
        let trust = authorities.map(|authorities| Trust { authorities, revocations });
        let separate = policy.dial_identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let identity = separate.or(files.map(|files| (&*files.cert, &*files.key)));
        Ok(ClientTls::new((trust, ca), identity, min_version, policy)?.offering(&["h2"]))
    }

    /// Returns the settings for a connection to a followed etcd, with HTTP/2 as the protocol inside TLS.
    pub(crate) fn for_source(config: &FollowConfig) -> Result<ClientTls, TlsError> {
        let ca = config.ca.as_deref();
        let authorities = ca.map_or_else(|| system_authorities("--follow-cacert"), authorities)?;
        let identity = config.identity.as_ref().map(|(cert, key)| (&**cert, &**key));
        let trust = Some(Trust { authorities, revocations: None });
        Ok(ClientTls::new((trust, ca), identity, TlsVersion::default(), &TlsPolicy::default())?.offering(&["h2"]))
    }

    /// Returns the settings for a connection to the OIDC issuer.
    pub(crate) fn for_issuer(ca: Option<&Path>) -> Result<ClientTls, TlsError> {
        ClientTls::trusting(Some(ca.map_or_else(|| system_authorities("--oidc-ca-file"), authorities)?))
    }

    /// Returns the settings for a connection to a trace collector, with the authorities of the operating system.
    pub(crate) fn for_collector(identity: Option<(&Path, &Path)>) -> Result<ClientTls, TlsError> {
        let authorities = system_authorities("--distributed-tracing-trusted-ca-file")?;
        let trust = Some(Trust { authorities, revocations: None });
        ClientTls::new((trust, None), identity, TlsVersion::default(), &TlsPolicy::default())
    }

    /// Returns the settings of a client without a certificate. `None` accepts every server.
    pub(crate) fn trusting(authorities: Option<Authorities>) -> Result<ClientTls, TlsError> {
        let trust = authorities.map(|authorities| Trust { authorities, revocations: None });
        ClientTls::new((trust, None), None, TlsVersion::default(), &TlsPolicy::default())
    }

    /// Starts to build an HTTP client with these settings.
    pub(crate) fn http_client(&self) -> reqwest::ClientBuilder {
        let config = ClientConfig::clone(self.connector.config());
        reqwest::Client::builder().user_agent("revgate").tls_backend_preconfigured(config)
    }

    /// Checks that two files contain a certificate and its key.
    pub(crate) fn check_identity(cert: &Path, key: &Path) -> Result<(), TlsError> {
        identity(cert, key).map(drop)
    }

    fn new(
        (trust, ca): (Option<Trust>, Option<&Path>),
        own: Option<(&Path, &Path)>,
        min_version: TlsVersion,
        policy: &TlsPolicy,
    ) -> Result<ClientTls, TlsError> {
        let (provider, versions) = protocols(min_version, policy);
        let revocations = trust.as_ref().and_then(|trust| trust.revocations.clone());
        let verifier = ServerVerifier {
            trust,
            algorithms: provider.signature_verification_algorithms,
            allowed_names: policy.allowed_names.clone(),
            allowed_hosts: policy.allowed_hosts.clone(),
        };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions)
            .map_err(setup)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => builder.with_client_cert_resolver(identity(cert, key)?),
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        config.resumption = Resumption::disabled();
        Ok(ClientTls {
            connector: TlsConnector::from(Arc::new(config)),
            ca: ca.map(Path::to_owned),
            cert: own.map(|(cert, _)| cert.to_owned()),
            revocations,
        })
    }

    /// Explains an error of a connection, with the file that is wrong or missing. Returns `None` if TLS is not the
    /// cause. In TLS 1.3, the refusal of a client's certificate arrives with the first read after the handshake.
    pub(crate) fn explain(&self, error: &(dyn Error + 'static)) -> Option<String> {
        failure::of_client(error, self.ca.as_deref(), self.cert.as_deref())
    }

    /// Selects the protocols inside TLS, in order of preference.
    fn offering(self, protocols: &[&str]) -> ClientTls {
        let mut config = ClientConfig::clone(self.connector.config());
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        ClientTls { connector: TlsConnector::from(Arc::new(config)), ..self }
    }

    /// Completes the TLS handshake on a stream. The server's certificate must be valid for `host`, a name or an IP
    /// address.
    ///
    /// # Errors
    /// Returns an error if `host` is malformed, if the certificate is not valid for it, or if the handshake fails.
    pub(crate) async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        self.connector.connect(name, stream).await
    }

    /// Like [`ClientTls::connect`], but the stream fails once a certificate of the server is revoked.
    pub(crate) async fn connect_revocable(
        &self,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<Revocable<TlsStream<TcpStream>>> {
        let stream = self.connect(host, stream).await?;
        Ok(Revocable::new(stream, self.revocations.clone(), |stream| stream.get_ref().1.peer_certificates()))
    }
}

/// Returns the authorities of the operating system. `flag` is the way to name others.
fn system_authorities(flag: &str) -> Result<Authorities, TlsError> {
    let mut authorities = Authorities::default();
    let error = authorities.add_system_roots();
    if authorities.subjects().is_empty() {
        let cause = error.map(|error| format!(" ({error})")).unwrap_or_default();
        return Err(setup(format!("this system has no CA certificates{cause}: name the server's CA with {flag}")));
    }
    Ok(authorities)
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientTls").finish_non_exhaustive()
    }
}
