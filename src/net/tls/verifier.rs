//! Decides during a handshake if the certificate of the other side is accepted.

use std::{iter, sync::Arc};

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use x509_parser::prelude::X509Certificate;

use super::{
    Port, certificate,
    defect::{Defect, Reason},
    path::{Authorities, Purpose},
    revocation::RevocationList,
    signatures,
};

/// Trusted and revoked certificates.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(crate) authorities: Authorities,
    pub(crate) revocations: Option<Arc<RevocationList>>,
}

impl Trust {
    /// Returns the parsed leaf, if the certificates are valid and none of them is revoked.
    fn check<'a>(
        &self,
        (leaf, others): (&'a CertificateDer<'_>, &'a [CertificateDer<'_>]),
        purpose: Purpose,
        algorithms: WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Result<X509Certificate<'a>, CertificateError> {
        let leaf = certificate::parse(leaf)?;
        let others = others.iter().map(|der| certificate::parse(der)).collect::<Result<Vec<_>, _>>()?;
        self.authorities.validate((&leaf, &others), purpose, algorithms, now)?;
        if let Some(revocations) = &self.revocations {
            revocations.check(iter::once(&leaf).chain(&others))?;
        }
        Ok(leaf)
    }
}

/// Checks a certificate against lists of common names and of hosts. An empty list allows all.
fn check_allowed(
    leaf: &X509Certificate<'_>,
    (names, hosts): (&[String], &[String]),
    port: Port,
) -> Result<(), CertificateError> {
    let list = if !names.is_empty() && !certificate::common_name(leaf).is_some_and(|name| names.contains(&name)) {
        "cn"
    } else if !hosts.is_empty() && !hosts.iter().any(|host| certificate::is_valid_for(leaf, host)) {
        "hostname"
    } else {
        return Ok(());
    };
    let (owner, port) = (certificate::describe(leaf), port.name());
    Err(Defect::error(Reason::NotAllowed, format!("{owner} has no name in --{port}-cert-allowed-{list}")))
}

/// Verifier of the clients or the peers that connect to a port.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    pub(crate) trust: Trust,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    pub(crate) port: Port,
    pub(crate) allowed_names: Vec<String>,
    pub(crate) allowed_hosts: Vec<String>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.trust.authorities.subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let leaf = self.trust.check((leaf, others), Purpose::Client, self.algorithms, now)?;
        check_allowed(&leaf, (&self.allowed_names, &self.allowed_hosts), self.port)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signatures::verify_tls12(self.algorithms, message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signatures::verify_tls13(self.algorithms, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifier of the server at the other end of an outgoing connection.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    /// `None` accepts every certificate, as `--peer-auto-tls` requires.
    pub(crate) trust: Option<Trust>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// The lists that apply to peers; empty for other servers.
    pub(crate) allowed_names: Vec<String>,
    pub(crate) allowed_hosts: Vec<String>,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(trust) = &self.trust {
            let leaf = trust.check((leaf, others), Purpose::Server, self.algorithms, now)?;
            if !certificate::is_valid_for(&leaf, &host.to_str()) {
                let presented = certificate::names(&leaf).iter().map(ToString::to_string).collect();
                return Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into());
            }
            check_allowed(&leaf, (&self.allowed_names, &self.allowed_hosts), Port::Peer)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signatures::verify_tls12(self.algorithms, message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        signatures::verify_tls13(self.algorithms, message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
