//! TLS for outgoing connections, and the rules for certificates, which the listeners of `api` apply too.

pub(crate) mod certificate;
mod connector;
pub(crate) mod defect;
mod error;
pub(crate) mod failure;
mod name_constraints;
mod path;
pub(crate) mod pem;
mod revocation;
mod signatures;
#[cfg(test)]
mod tests;
mod verifier;

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use tokio_rustls::rustls::{
    SupportedProtocolVersion,
    crypto::{CryptoProvider, aws_lc_rs},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use self::pem::{certificates, content, private_key};
pub(crate) use self::{connector::ClientTls, error::TlsError};
pub(crate) use self::{
    path::Authorities,
    revocation::{Revocable, RevocationList},
    verifier::{ClientVerifier, Trust},
};
use crate::base::config::{TlsPolicy, TlsVersion};

/// Shortest time between two checks of the files.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Kind of a listener.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Port {
    /// For clients or for metrics.
    Client,
    Peer,
}

impl Port {
    /// Returns the word for the port in flags, metrics and logs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Port::Client => "client",
            Port::Peer => "peer",
        }
    }
}

/// Modification time, length, inode and change time of a file, to detect changes. `cp -p` keeps the modification time.
pub(crate) type Stamp = (SystemTime, u64, u64, [i64; 2]);

pub(crate) fn stamp(path: &Path) -> Option<Stamp> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len(), metadata.ino(), [metadata.ctime(), metadata.ctime_nsec()]))
}

/// Returns the allowed cipher suites and versions.
pub(crate) fn protocols(
    min: TlsVersion,
    policy: &TlsPolicy,
) -> (Arc<CryptoProvider>, Vec<&'static SupportedProtocolVersion>) {
    let mut provider = aws_lc_rs::default_provider();
    if let Some(allowed) = &policy.tls12_suites {
        provider.cipher_suites.retain(|suite| suite.tls13().is_some() || allowed.contains(&suite.suite().into()));
    }
    let has_tls12 = min == TlsVersion::Tls12 && provider.cipher_suites.iter().any(|suite| suite.tls13().is_none());
    let versions = [(!policy.excludes_tls13).then_some(&TLS13), has_tls12.then_some(&TLS12)];
    (Arc::new(provider), versions.into_iter().flatten().collect())
}

pub(crate) fn setup(error: impl std::fmt::Display) -> TlsError {
    TlsError::Setup(error.to_string())
}

/// Reads a certificate chain and its key, and checks that they match. The check of the TLS library would refuse
/// certificates of X.509 version 1.
pub(crate) fn identity(cert_path: &Path, key_path: &Path) -> Result<Arc<SingleCertAndKey>, TlsError> {
    let chain = certificates(cert_path)?;
    let key = aws_lc_rs::sign::any_supported_type(&private_key(key_path)?).map_err(|_| {
        content(key_path, "invalid private key: use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519")
    })?;
    let leaf = chain.first().and_then(|der| X509Certificate::from_der(der).ok());
    let (_, leaf) = leaf.ok_or_else(|| content(cert_path, "the first certificate cannot be read"))?;
    if key.public_key().is_some_and(|own| own.as_ref() != leaf.public_key().raw) {
        return Err(TlsError::Mismatch { cert: cert_path.to_owned(), key: key_path.to_owned() });
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}
