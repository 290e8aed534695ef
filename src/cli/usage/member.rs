//! Parts of the member's responses that several commands read.

use base64_simd::STANDARD;
use serde::{Deserialize, Serialize};

use crate::cli::client::{ClientError, CommandError};

/// Size of a folder or a key.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(super) struct StoredSize {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    /// `None` if the size is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) history_bytes: Option<u64>,
}

impl StoredSize {
    /// Returns the bytes of the live keys and of the history.
    pub(super) fn stored_bytes(self) -> u64 {
        self.bytes.saturating_add(self.history_bytes.unwrap_or(0))
    }

    pub(super) fn include(&mut self, other: StoredSize) {
        self.keys = self.keys.saturating_add(other.keys);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.history_bytes = self.history_bytes.into_iter().chain(other.history_bytes).reduce(u64::saturating_add);
    }
}

/// A folder or a key with its size.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct NamedSize {
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    name64: Option<String>,
    #[serde(flatten)]
    pub(super) size: StoredSize,
}

impl NamedSize {
    pub(super) fn new(name: Vec<u8>, size: StoredSize) -> NamedSize {
        match String::from_utf8(name) {
            Ok(name) => NamedSize { name: Some(name), name64: None, size },
            Err(error) => NamedSize { name: None, name64: Some(STANDARD.encode_to_string(error.as_bytes())), size },
        }
    }

    pub(super) fn name(&self) -> Vec<u8> {
        name_bytes(self.name.as_deref(), self.name64.as_deref())
    }
}

/// Returns a name that the member has sent as text or as base64. Invalid base64 is returned unchanged.
pub(super) fn name_bytes(text: Option<&str>, base64: Option<&str>) -> Vec<u8> {
    match base64 {
        Some(base64) => STANDARD.decode_to_vec(base64).unwrap_or_else(|_| base64.as_bytes().to_vec()),
        None => text.unwrap_or_default().as_bytes().to_vec(),
    }
}

/// Explains the error of a member that does not know the route that a command needs.
pub(super) fn explained(command: &str, error: ClientError) -> CommandError {
    if !matches!(error, ClientError::Refused { status: 404, .. }) {
        return error.into();
    }
    CommandError::Failed(format!(
        "the member does not support revgate {command}: it is an etcd, or --endpoint is not its client URL. \
         To see what fills a snapshot of it, run: revgate inspect FILE"
    ))
}
