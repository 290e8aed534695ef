//! Properties of the decoder, for its fuzz target and for tests with random input.

use serde_json::Value;

use super::{DecodeOptions, Decoded, decode, last_manager, memory_bytes_max, plain_bytes, to_yaml};

/// Decodes a value. Panics unless its JSON is within the memory bound and can be parsed, and its YAML is printable.
pub fn kubernetes_object(value: &[u8]) {
    for show_secrets in [false, true] {
        let Ok(Decoded::Object(object)) = decode(value, DecodeOptions { mod_revision: 7, show_secrets }) else {
            continue;
        };
        let json = object.to_string();
        assert!(json.len() <= memory_bytes_max(plain_bytes(value)) / 2, "{} bytes of JSON", json.len());
        serde_json::from_str::<Value>(&json).expect("a client can parse the JSON");
        let yaml = to_yaml(&object);
        assert!(!yaml.starts_with('#'), "{yaml}");
        assert!(yaml.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t')), "{yaml:?}");
        assert!(last_manager(&object, Some(&object)).is_none_or(|manager| manager.len() < json.len()));
    }
}
