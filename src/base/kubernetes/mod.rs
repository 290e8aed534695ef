//! Decodes the objects that the API server of Kubernetes stores, into the JSON that it would return for them.
//!
//! The formats are protobuf, JSON and CBOR, each plain or compressed. Any input is safe: its size, its depth and the
//! memory of the result are limited. The data of Secrets is hidden unless the caller asks for it.
//! `docs/internals/kubernetes-objects.md` describes the table of fields.

mod cbor;
mod frame;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod json;
mod limits;
mod protobuf;
mod scalars;
mod schema;
mod secrets;
#[cfg(test)]
mod tests;
mod wire;
mod yaml;

use std::collections::HashSet;

use memchr::memmem;
use serde_json::Value;

use self::limits::Budget;
pub(crate) use self::{
    frame::plain_bytes,
    limits::{DECODED_VALUE_BYTES_MAX, DecodeError, memory_bytes_max},
    yaml::to_yaml,
};

const ENCRYPTED_PREFIX: &[u8] = b"k8s:enc:";
const PROVIDER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DecodeOptions {
    /// Revision to show as `metadata.resourceVersion`, which is not stored. 0 adds none.
    pub(crate) mod_revision: i64,
    pub(crate) show_secrets: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Decoded {
    Object(Value),
    /// A value that the API server encrypted, with a provider such as `aescbc` or `kms`.
    Encrypted {
        provider: String,
    },
    /// A value that is not an object of Kubernetes.
    Other,
}

/// Returns true if a value begins like an object in a format other than JSON.
pub(crate) fn is_binary_object(value: &[u8]) -> bool {
    [protobuf::PREFIX, cbor::PREFIX, frame::PREFIX].iter().any(|prefix| value.starts_with(prefix))
}

/// Decodes a stored value. The keys of the result are sorted.
pub(crate) fn decode(value: &[u8], options: DecodeOptions) -> Result<Decoded, DecodeError> {
    if !value.starts_with(frame::PREFIX) {
        return decode_plain(value, options);
    }
    match decode_plain(&frame::unpack(value)?, options)? {
        // The caller would print the bytes of another value, and those of a nested frame may be a Secret.
        Decoded::Other => Err(DecodeError::Damaged("its compression frame contains no object")),
        decoded => Ok(decoded),
    }
}

fn decode_plain(value: &[u8], options: DecodeOptions) -> Result<Decoded, DecodeError> {
    if let Some(rest) = value.strip_prefix(ENCRYPTED_PREFIX) {
        let name = rest.iter().take(PROVIDER_BYTES_MAX).take_while(|byte| byte.is_ascii_alphanumeric());
        let provider: String = name.copied().map(char::from).collect();
        return Ok(Decoded::Encrypted { provider: if provider.is_empty() { "unknown".to_owned() } else { provider } });
    }
    let is_protobuf = value.starts_with(protobuf::PREFIX);
    let is_cbor = value.starts_with(cbor::PREFIX);
    if !is_protobuf && !is_cbor && !value.trim_ascii_start().starts_with(b"{") {
        return Ok(Decoded::Other);
    }
    let mut budget = Budget::for_value(value.len());
    let result = if value.len() > DECODED_VALUE_BYTES_MAX {
        Err(DecodeError::TooLarge)
    } else if is_protobuf {
        protobuf::decode(value, options.show_secrets, &mut budget)
    } else if is_cbor {
        cbor::decode(value, 0, &mut budget)
    } else {
        json::decode(value, 0, &mut budget)
    };
    let mut object = match result {
        Ok(object) if object["apiVersion"].is_string() && object["kind"].is_string() => object,
        // Other programs store JSON and CBOR too. Their values must not fail because of these limits.
        Err(error) if is_protobuf || mentions_a_kind(value) => return Err(error),
        _ => return Ok(Decoded::Other),
    };
    if !options.show_secrets {
        secrets::hide(&mut object, &mut budget)?;
    }
    if let Some(Value::Object(metadata)) = object.get_mut("metadata")
        && options.mod_revision != 0
    {
        metadata.insert("resourceVersion".to_owned(), options.mod_revision.to_string().into());
    }
    object.sort_all_objects();
    Ok(Decoded::Object(object))
}

fn mentions_a_kind(value: &[u8]) -> bool {
    memmem::find(value, b"apiVersion").is_some() && memmem::find(value, b"kind").is_some()
}

/// Returns the manager in `managedFields` that has probably written an object.
///
/// Times do not suffice: they have whole seconds, and the entry of a scaling has none. The subresource that has changed
/// since the previous version therefore counts first.
pub(crate) fn last_manager<'a>(object: &'a Value, previous: Option<&Value>) -> Option<&'a str> {
    let entries = object["metadata"]["managedFields"].as_array()?;
    if previous.is_none() && entries.iter().any(|entry| entry["subresource"] == "scale") {
        return None;
    }
    let has_changed = |path| previous.is_some_and(|previous| previous.pointer(path) != object.pointer(path));
    let subresource =
        if has_changed("/spec/replicas") { Some("scale") } else { has_changed("/status").then_some("status") };
    let earlier = previous.and_then(|previous| previous["metadata"]["managedFields"].as_array());
    let earlier = HashSet::<_>::from_iter(earlier.into_iter().flatten().map(Value::to_string));
    let rank = |entry: &&'a Value| {
        let is_concerned = subresource.is_some_and(|name| entry["subresource"] == name);
        // Times are in UTC and have a fixed width, so their texts sort in the order of time.
        (is_concerned, entry["time"].as_str(), !earlier.contains(&entry.to_string()))
    };
    entries.iter().filter(|entry| entry["manager"].is_string()).max_by_key(rank)?["manager"].as_str()
}
