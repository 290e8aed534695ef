//! The public keys of an OIDC issuer, from a JSON Web Key Set.

use std::ops::RangeInclusive;

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, ParsedPublicKey};
use base64_simd::URL_SAFE_NO_PAD;
use jsonwebtoken::{DecodingKey, jwk::Jwk};
use serde::Deserialize;
use serde_json::Value;

use super::jwt_keys::{Method, VerifyingKey};

/// A token without the id of its key is tried with this many keys at most.
const TRIED_KEYS_MAX: usize = 8;
/// Number of unusable keys that a set names.
const NAMED_KEYS_MAX: usize = 8;
/// Sizes of the modulus that the library accepts, in bytes.
const RSA_BYTES: RangeInclusive<usize> = 256..=1_024;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeySet {
    pub(crate) issuer: String,
    /// True for the keys of the API server. It accepts several names of its issuer, but publishes only one.
    pub(crate) has_other_names: bool,
    keys: Vec<Value>,
    /// The ids of skipped keys, each with the reason.
    pub(crate) unusable: Vec<String>,
}

impl KeySet {
    /// Reads a set, and skips the keys that can verify no token.
    pub(crate) fn parse(issuer: &str, json: &str) -> Result<KeySet, String> {
        // The error of a typed parser could quote a secret that the file contains by mistake.
        let set: Value = serde_json::from_str(json).map_err(|error| format!("the keys are no JSON: {error}"))?;
        let (mut keys, mut unusable) = (Vec::new(), Vec::new());
        for (place, key) in set["keys"].as_array().ok_or("the JSON lacks the list `keys`")?.iter().enumerate() {
            match normalized(key) {
                Ok(key) => keys.push(key),
                Err(reason) if unusable.len() < NAMED_KEYS_MAX => unusable.push(match key["kid"].as_str() {
                    Some(id) => format!("key \"{:.120}\" {reason}", id.escape_debug().to_string()),
                    None => format!("key number {} {reason}", place + 1),
                }),
                Err(_) => {}
            }
        }
        Ok(KeySet { issuer: issuer.into(), has_other_names: false, keys, unusable })
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn with_other_names(self, has_other_names: bool) -> KeySet {
        KeySet { has_other_names, ..self }
    }

    /// Returns whether a signature is valid, or `None` if a key that the set lacks may have made it.
    pub(super) fn verifies(&self, header: &Value, message: &str, signature: &str) -> Option<bool> {
        let (id, algorithm) = (&header["kid"], header["alg"].as_str()?);
        let fitting = || self.keys.iter().filter(|key| algorithms(key).any(|name| name == algorithm));
        let named = fitting().filter(|key| id.is_null() || key["kid"] == *id);
        let nameless = fitting().filter(|key| !id.is_null() && key["kid"].is_null());
        let verifies = |key| read(key, algorithm).is_some_and(|key| key.verifies(message.as_bytes(), signature));
        let is_valid = named.clone().chain(nameless).take(TRIED_KEYS_MAX).any(verifies);
        (is_valid || named.count() > 0).then_some(is_valid)
    }
}

/// Returns a key with its numbers in the form of RFC 7518, or the reason why it is unusable.
///
/// Issuers also publish numbers with padding, in plain base64, or with a leading zero too many or too few.
fn normalized(key: &Value) -> Result<Value, String> {
    let algorithm = algorithms(key).next().ok_or("is not for signatures with RSA, ECDSA or Ed25519")?;
    let (names, size): (&[&str], usize) = match algorithm {
        "ES256" => (&["x", "y"], 32),
        "ES384" => (&["x", "y"], 48),
        "ES512" => (&["x", "y"], 66),
        "EdDSA" => (&["x"], 32),
        _ => (&["n", "e"], 0),
    };
    // The library refuses a key because of fields that no signature needs.
    let kept =
        ["kty", "crv", "alg", "kid"].into_iter().filter(|name| key[name].as_str().is_some_and(|it| !it.is_empty()));
    let mut result = Value::Object(kept.map(|name| (name.into(), key[name].clone())).collect());
    for name in names {
        let text = key[name].as_str().unwrap_or_default().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let bytes = URL_SAFE_NO_PAD.decode_to_vec(text).unwrap_or_default();
        let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
        if digits.is_empty() || (size > 0 && digits.len() > size) {
            return Err(format!("has no valid `{name}`"));
        }
        if *name == "n" && !RSA_BYTES.contains(&digits.len()) {
            return Err(format!("has {} bits, but RSA needs 2,048 to 8,192", 8 * digits.len()));
        }
        let padded = [&vec![0; size.saturating_sub(digits.len())], digits].concat();
        result[name] = URL_SAFE_NO_PAD.encode_to_string(padded).into();
    }
    read(&result, algorithm).map(|_| result).ok_or_else(|| "is no valid public key".into())
}

/// Returns the asymmetric algorithms that a key allows.
fn algorithms(key: &Value) -> impl Iterator<Item = &'static str> {
    let names: &[&str] = match (key["kty"].as_str(), key["crv"].as_str()) {
        _ if key.get("use").is_some_and(|purpose| purpose != "sig") => &[],
        _ if key["key_ops"].as_array().is_some_and(|allowed| allowed.iter().all(|name| name != "verify")) => &[],
        (Some("RSA"), _) => &["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"],
        (Some("EC"), Some("P-256")) => &["ES256"],
        (Some("EC"), Some("P-384")) => &["ES384"],
        (Some("EC"), Some("P-521")) => &["ES512"],
        (Some("OKP"), Some("Ed25519")) => &["EdDSA"],
        _ => &[],
    };
    names.iter().copied().filter(|name| key.get("alg").is_none_or(|only| only == name))
}

fn read(key: &Value, algorithm: &str) -> Option<VerifyingKey> {
    Some(match Method::parse(algorithm)? {
        Method::Library(algorithm) => {
            VerifyingKey::Library(algorithm, DecodingKey::from_jwk(&Jwk::deserialize(key).ok()?).ok()?)
        }
        Method::Es512 => {
            let coordinate = |name: &str| URL_SAFE_NO_PAD.decode_to_vec(key[name].as_str()?).ok();
            // The first byte marks an uncompressed point.
            let point = [vec![4], coordinate("x")?, coordinate("y")?].concat();
            VerifyingKey::Es512(ParsedPublicKey::new(&ECDSA_P521_SHA512_FIXED, point).ok()?)
        }
    })
}
