//! Selects the TLS library's algorithm for the signature on a certificate or in a handshake.
//!
//! The library's own selection parses the whole certificate, and fails on those of X.509 version 1.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved,
    client::danger::HandshakeSignatureValid,
    crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key},
    pki_types::SignatureVerificationAlgorithm,
};
use x509_parser::{
    asn1_rs::{Any, Oid},
    oid_registry as oids,
    prelude::{AlgorithmIdentifier, FromDer as _, SubjectPublicKeyInfo},
};
use x509_validator::{CryptoError, SignatureVerifier};

use super::certificate;

/// Maximum number of signatures that are checked in the search for one path. The other side chooses the certificates.
const CHECKS_MAX: usize = 32;
/// Types of keys that etcd accepts. The TLS library knows more.
const KEY_TYPES: [Oid<'static>; 3] =
    [oids::OID_PKCS1_RSAENCRYPTION, oids::OID_KEY_TYPE_EC_PUBLIC_KEY, oids::OID_SIG_ED25519];
/// Sizes of RSA keys that the TLS library accepts, in bits.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2048..=8192;

/// Verifies the signatures during one search for a path.
#[derive(Debug)]
pub(super) struct PathSignatures {
    algorithms: WebPkiSupportedAlgorithms,
    checks: AtomicUsize,
    met_unsupported: AtomicBool,
}

impl PathSignatures {
    pub(super) fn new(algorithms: WebPkiSupportedAlgorithms) -> PathSignatures {
        PathSignatures { algorithms, checks: AtomicUsize::new(0), met_unsupported: AtomicBool::new(false) }
    }

    /// Returns true if a signature failed because its algorithm or its key is not supported.
    pub(super) fn met_unsupported(&self) -> bool {
        self.met_unsupported.load(Relaxed)
    }
}

impl SignatureVerifier for PathSignatures {
    fn verify_signature(
        &self,
        algorithm: &AlgorithmIdentifier<'_>,
        key: &SubjectPublicKeyInfo<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), CryptoError> {
        if self.checks.fetch_add(1, Relaxed) >= CHECKS_MAX {
            return Err(CryptoError::VerificationFailed);
        }
        let mut named =
            self.algorithms.all.iter().filter(|known| is_same(&known.signature_alg_id(), algorithm)).peekable();
        if named.peek().is_none() || !is_supported(self.algorithms, key) {
            self.met_unsupported.store(true, Relaxed);
            return Err(CryptoError::VerificationFailed);
        }
        verifies(named, key, message, signature).then_some(()).ok_or(CryptoError::VerificationFailed)
    }
}

/// Returns true if both etcd and the TLS library can verify signatures with the key.
pub(super) fn is_supported(algorithms: WebPkiSupportedAlgorithms, key: &SubjectPublicKeyInfo<'_>) -> bool {
    let kind = &key.algorithm.algorithm;
    KEY_TYPES.contains(kind)
        && algorithms.all.iter().any(|known| is_same(&known.public_key_alg_id(), &key.algorithm))
        && (*kind != oids::OID_PKCS1_RSAENCRYPTION || key.parsed().is_ok_and(|key| RSA_BITS.contains(&key.key_size())))
}

/// Verifies the signature of a TLS 1.2 handshake.
pub(super) fn verify_tls12(
    algorithms: WebPkiSupportedAlgorithms,
    message: &[u8],
    der: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if verifies(candidates.iter(), certificate::parse(der)?.public_key(), message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Verifies the signature of a TLS 1.3 handshake.
pub(super) fn verify_tls13(
    algorithms: WebPkiSupportedAlgorithms,
    message: &[u8],
    der: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    verify_tls13_signature_with_raw_key(message, &certificate::parse(der)?.public_key().raw.into(), signed, &algorithms)
}

/// Verifies a signature with the first of the candidates that is for the type of the key.
fn verifies<'a>(
    mut candidates: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    candidates
        .find(|known| is_same(&known.public_key_alg_id(), &key.algorithm))
        .is_some_and(|known| known.verify_signature(&key.subject_public_key.data, message, signature).is_ok())
}

/// Compares an algorithm identifier in the library's form, which is DER without the outer sequence, with a parsed one.
fn is_same(encoded: &[u8], parsed: &AlgorithmIdentifier<'_>) -> bool {
    Oid::from_der(encoded).is_ok_and(|(parameters, oid)| {
        oid == parsed.algorithm && Any::from_der(parameters).ok().map(|(_, any)| any) == parsed.parameters
    })
}
