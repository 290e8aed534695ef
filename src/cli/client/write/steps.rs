//! Transactions in the format of `POST /kv`, and their results. Base64 lets them contain any bytes.

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::cli::client::ClientError;

/// Maximum number of steps, and of conditions, in a transaction on `/kv`.
pub(in crate::cli) const KV_STEPS_MAX: usize = 10_000;
/// Maximum number of operations, and of conditions, in etcd's API: the default of `--max-txn-ops`.
pub(in crate::cli) const V3_STEPS_MAX: usize = 128;

pub(in crate::cli) fn transaction(conditions: &[Value], steps: &[Value]) -> Bytes {
    json!({ "if": conditions, "do": steps }).to_string().into()
}

/// Returns the condition that a key is at a revision. A missing key is at revision 0.
pub(in crate::cli) fn is_at(key: &[u8], revision: i64) -> Value {
    json!({ "key64": STANDARD.encode_to_string(key), "revision": revision })
}

/// Returns the condition that a key or a folder has had no put and no delete after a revision.
pub(in crate::cli) fn is_unchanged(name: &[u8], revision: i64) -> Value {
    json!({ "key64": STANDARD.encode_to_string(name), "unchanged_since": revision })
}

/// Returns the step that replaces a key or a folder with the state of one at a revision. `except` has relative names.
pub(in crate::cli) fn copy(from: &[u8], to: &[u8], revision: i64, leases: &str, except: &[&str]) -> Value {
    let mut step = transfer("copy", from, to);
    step["revision"] = revision.into();
    step["leases"] = leases.into();
    if !except.is_empty() {
        step["except"] = except.into();
    }
    step
}

/// Returns the step that moves a key or a folder, and replaces the destination.
pub(in crate::cli) fn rename(from: &[u8], to: &[u8]) -> Value {
    transfer("move", from, to)
}

fn transfer(kind: &str, from: &[u8], to: &[u8]) -> Value {
    let mut step = json!({ "replace": true });
    // Text is shorter, which matters in a request with a step for each key.
    for (field, field64, name) in [(kind, "key64", from), ("to", "to64", to)] {
        let text = str::from_utf8(name);
        step[field] = text.unwrap_or_default().into();
        if text.is_err() {
            step[field64] = STANDARD.encode_to_string(name).into();
        }
    }
    step
}

/// Returns the step that writes a key. `lease` is 0 for a key without one.
pub(in crate::cli) fn put(key: &[u8], value: &[u8], lease: i64) -> Value {
    let mut step =
        json!({ "put": "", "key64": STANDARD.encode_to_string(key), "value64": STANDARD.encode_to_string(value) });
    if lease != 0 {
        step["lease"] = lease.into();
    }
    step
}

/// Returns the step that deletes a key, or a whole folder if the name ends in a slash.
pub(in crate::cli) fn delete(name: &[u8]) -> Value {
    json!({ "delete": "", "key64": STANDARD.encode_to_string(name) })
}

/// The response to a transaction whose conditions have held.
#[derive(Debug)]
pub(in crate::cli) struct Results {
    pub(in crate::cli) revision: i64,
    text: Bytes,
}

impl Results {
    pub(super) fn parse(text: Bytes) -> Result<Results, ClientError> {
        #[derive(Deserialize)]
        struct Outline {
            revision: i64,
            #[serde(rename = "results")]
            _steps: Vec<IgnoredAny>,
        }
        let Outline { revision, .. } = serde_json::from_slice(&text)?;
        Ok(Results { revision, text })
    }

    pub(in crate::cli) fn json(&self) -> &[u8] {
        self.text.trim_ascii()
    }

    pub(in crate::cli) fn first_step(&self) -> Result<Value, ClientError> {
        Ok(serde_json::from_slice::<Value>(&self.text)?["results"][0].take())
    }
}

/// A key whose condition has failed.
#[derive(Debug, Deserialize)]
pub(in crate::cli) struct Conflict {
    #[serde(default)]
    key: String,
    key64: Option<String>,
    /// Revision of the key, or 0 if it does not exist.
    pub(in crate::cli) revision: i64,
}

impl Conflict {
    pub(in crate::cli) fn key(&self) -> Vec<u8> {
        let decoded = self.key64.as_ref().and_then(|base64| STANDARD.decode_to_vec(base64).ok());
        decoded.unwrap_or_else(|| self.key.clone().into())
    }
}
