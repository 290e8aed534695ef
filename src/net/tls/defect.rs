//! Kinds of failed handshakes, and the defects of certificates that the TLS library has no error for.

use std::sync::Arc;

use thiserror::Error;
use tokio_rustls::rustls::{CertificateError, OtherError};

/// Kind of a failed handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reason {
    NoCertificate,
    UnknownAuthority,
    Expired,
    Revoked,
    NotAllowed,
    InvalidCertificate,
    RefusedByClient,
    Timeout,
    Protocol,
}

/// Label of each reason in the metric, in the order of the variants.
pub(crate) const LABELS: [&str; 9] = [
    "no_certificate",
    "unknown_authority",
    "expired",
    "revoked",
    "not_allowed",
    "invalid_certificate",
    "refused_by_client",
    "timeout",
    "protocol",
];

/// A reason to refuse a certificate.
#[derive(Debug, Error)]
#[error("{text}")]
pub(crate) struct Defect {
    pub(crate) reason: Reason,
    /// Continuation of a sentence that begins with "the certificate".
    text: String,
}

impl Defect {
    pub(crate) fn error(reason: Reason, text: impl Into<String>) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(Defect { reason, text: text.into() })))
    }

    pub(crate) fn invalid(text: impl Into<String>) -> CertificateError {
        Defect::error(Reason::InvalidCertificate, text)
    }

    /// Returns the defect inside an error of the TLS library.
    pub(crate) fn of(error: &CertificateError) -> Option<&Defect> {
        match error {
            CertificateError::Other(OtherError(other)) => other.downcast_ref(),
            _ => None,
        }
    }
}
