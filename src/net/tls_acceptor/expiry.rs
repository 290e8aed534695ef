//! Determines when the certificates of a member expire, for the metric and for the status of the cluster.

use std::path::Path;

use tokio_rustls::rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::{
    base::config::{TlsFiles, TlsPolicy},
    net::tls::{Port, pem::certificates},
};

/// Maximum number of issuers that are followed from a certificate.
const ISSUERS_MAX: usize = 8;

/// Label of a certificate in the metric, and the Unix time at which it expires.
pub(super) type Expiry = (String, i64);

/// Returns the expiry of the certificate of a listener, and that of its trusted authorities.
pub(super) fn of_listener(files: &TlsFiles, port: Port) -> Vec<Expiry> {
    let authorities = read(files.trusted_ca.as_deref());
    let own = of_chain(&read(Some(&files.cert)), &authorities);
    // During a rotation, the file holds the old authority beside the new one.
    let newest = parsed(&authorities).iter().map(not_after).max();
    let expiries = [(port.name().to_owned(), own), (format!("{}_ca", port.name()), newest)];
    expiries.into_iter().filter_map(|(name, at)| Some((name, at?))).collect()
}

/// Returns the expiry of the separate certificate for calls to peers.
pub(super) fn of_dial_identity(files: &TlsFiles, policy: &TlsPolicy) -> Option<Expiry> {
    let (cert, _) = policy.dial_identity.as_ref()?;
    Some(("peer_client".into(), of_chain(&read(Some(cert)), &read(files.trusted_ca.as_deref()))?))
}

/// Returns the first time at which the first certificate of a chain, or one of its known issuers, expires.
fn of_chain(chain: &[CertificateDer<'_>], authorities: &[CertificateDer<'_>]) -> Option<i64> {
    let (chain, authorities) = (parsed(chain), parsed(authorities));
    let mut current = chain.first()?;
    let mut expiry = not_after(current);
    for _ in 0..ISSUERS_MAX {
        let issuers = chain.iter().chain(&authorities).filter(|other| other.subject() == current.issuer());
        let Some(issuer) = issuers.max_by_key(|issuer| not_after(issuer)) else { break };
        expiry = expiry.min(not_after(issuer));
        current = issuer;
    }
    Some(expiry)
}

/// Returns the certificates in a file. Loading the file for a connection reports its errors.
fn read(path: Option<&Path>) -> Vec<CertificateDer<'static>> {
    path.and_then(|path| certificates(path).ok()).unwrap_or_default()
}

fn parsed<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    certificates.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1)).collect()
}

fn not_after(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}
