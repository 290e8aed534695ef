//! The public keys of an OIDC issuer, from a JSON Web Key Set.

use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED, ParsedPublicKey};
use base64_simd::URL_SAFE_NO_PAD;
use jsonwebtoken::{DecodingKey, jwk::Jwk};
use serde::Deserialize;
use serde_json::Value;

use super::jwt_keys::{Method, VerifyingKey};

/// A token without the id of its key is tried with this many keys at most.
const TRIED_KEYS_MAX: usize = 8;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeySet {
    pub(crate) issuer: String,
    keys: Vec<Value>,
}

impl KeySet {
    /// Reads a set, and skips the keys that can verify no token.
    pub(crate) fn parse(issuer: &str, json: &str) -> Result<KeySet, String> {
        // The error of a typed parser could quote a secret that the file contains by mistake.
        let set: Value = serde_json::from_str(json).map_err(|error| format!("the keys are no JSON: {error}"))?;
        let keys = set["keys"].as_array().ok_or("the JSON lacks the list `keys`")?.iter();
        let keys = keys.filter(|key| algorithms(key).next().and_then(|name| read(key, name)).is_some());
        Ok(KeySet { issuer: issuer.into(), keys: keys.cloned().collect() })
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    /// Returns whether a signature is valid, or `None` if no key fits the header of its token.
    pub(super) fn verifies(&self, header: &Value, message: &str, signature: &str) -> Option<bool> {
        let (id, algorithm) = (&header["kid"], header["alg"].as_str()?);
        let fits = |key: &&Value| (id.is_null() || key["kid"] == *id) && algorithms(key).any(|name| name == algorithm);
        let keys = self.keys.iter().filter(fits).take(TRIED_KEYS_MAX).filter_map(|key| read(key, algorithm));
        keys.map(|key| key.verifies(message.as_bytes(), signature)).max()
    }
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
