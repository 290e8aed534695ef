//! Idempotency keys, and the option that sets one.

use aws_lc_rs::{
    digest::{SHA256, digest},
    rand,
};
use base64_simd::URL_SAFE_NO_PAD;
use clap::Args;

use crate::cli::client::CommandError;

/// Maximum size of a key that a member accepts, in bytes.
const KEY_BYTES_MAX: usize = 255;

/// The option of the commands that make one write.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct KeyFlag<const LAZY: bool = true> {
    /// Write only once, even if the command runs again with this text within 10 minutes. The default is a random text.
    #[arg(long, value_name = "TEXT", value_parser = parse)]
    idempotency_key: Option<String>,
}

impl KeyFlag {
    /// Returns the key of the caller, or else a new one.
    pub(in crate::cli) fn key(&self) -> Result<IdempotencyKey, CommandError> {
        match &self.idempotency_key {
            Some(text) => Ok(IdempotencyKey { text: text.clone(), part: 0, is_given: true }),
            None => IdempotencyKey::generate(),
        }
    }
}

fn parse(text: &str) -> Result<String, String> {
    // HTTP drops the spaces around the value of a header.
    if text.is_empty() || text.len() > KEY_BYTES_MAX || text.trim() != text || text.contains(char::is_control) {
        return Err(format!("use 1 to {KEY_BYTES_MAX} bytes, without control characters and surrounding spaces"));
    }
    Ok(text.to_owned())
}

/// The name under which the members record the result of a write.
#[derive(Clone, Debug)]
pub(in crate::cli) struct IdempotencyKey {
    /// The value for `--idempotency-key`.
    pub(super) text: String,
    /// Index of the write among those of its command.
    part: usize,
    /// True if the caller has chosen the key, and therefore relies on it.
    pub(super) is_given: bool,
}

impl IdempotencyKey {
    pub(in crate::cli) fn generate() -> Result<IdempotencyKey, CommandError> {
        // `fastrand` has only 64 bits of state, and seeds them from the clock.
        let mut bytes = [0; 16];
        rand::fill(&mut bytes).map_err(|_| CommandError::Failed("failed to generate an idempotency key".into()))?;
        Ok(IdempotencyKey { text: format!("{:032x}", u128::from_be_bytes(bytes)), part: 0, is_given: false })
    }

    /// Returns the key for one of the writes of a command. A second run derives the same keys.
    pub(in crate::cli) fn part(&self, part: usize) -> IdempotencyKey {
        IdempotencyKey { part, ..self.clone() }
    }

    /// Returns the value of the header.
    pub(super) fn header(&self) -> String {
        match self.part {
            0 => self.text.clone(),
            // A suffix alone could exceed the size limit, or give another key of the caller.
            part => format!("{}.{part}", URL_SAFE_NO_PAD.encode_to_string(digest(&SHA256, self.text.as_bytes()))),
        }
    }
}
