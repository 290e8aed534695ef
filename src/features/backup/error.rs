//! Errors of the backup. The texts say what to do.

use std::{io, path::PathBuf};

use thiserror::Error;

use crate::store::{bolt::BoltError, mvcc::MvccError};

#[derive(Debug, Error)]
pub(crate) enum BackupError {
    /// The bucket has refused a request, or has not responded.
    #[error("failed to {action} {url}: {reason}")]
    Bucket { action: &'static str, url: String, reason: String },
    #[error("failed to read {url}: allow s3:GetObject for this folder")]
    Denied { url: String },
    /// An object is damaged or missing. Other objects may have its changes.
    #[error("{url} {what}")]
    Damaged { url: String, what: String },
    /// No given identity decrypts an object.
    #[error("{url} is encrypted{}", match .has_identity {
        true => " for another key, or its header is damaged: check the file of --identity",
        false => ": name the file with the private key, with --identity",
    })]
    Encrypted { url: String, has_identity: bool },
    /// The backup cannot serve the request. The text says why.
    #[error("{0}")]
    Refused(String),
    #[error("failed to {action} {}: {source}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    #[error(transparent)]
    Store(#[from] MvccError),
}

impl From<BoltError> for BackupError {
    fn from(error: BoltError) -> BackupError {
        BackupError::Store(error.into())
    }
}
