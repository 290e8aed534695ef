//! Signed tokens (JWT). A token contains its user, auth revision and expiry, so members need not store it.
//!
//! Other services can sign tokens too. As in etcd, only `alg` counts in the header, and only `username`, `revision`,
//! `exp` and `nbf` in the claims.

use std::{sync::Arc, time::Duration};

use base64_simd::URL_SAFE_NO_PAD;
use serde_json::{Map, Value, json};

use super::{
    Identity,
    jwt_keys::{Method, SigningKey, VerifyingKey},
};
use crate::base::{clock::Clock, error::ApiError};

/// Signs and verifies tokens.
pub(crate) struct JwtTokens {
    clock: Arc<dyn Clock>,
    ttl: Duration,
    /// Name of the signature algorithm.
    algorithm: String,
    verifying: VerifyingKey,
    signing: Option<SigningKey>,
}

impl JwtTokens {
    /// Creates the signer and verifier for a JWT algorithm, such as `RS256`.
    ///
    /// Keys are PEM texts. Private keys are PKCS#8, PKCS#1 or SEC1. The public key can be a certificate. For HMAC, the
    /// given key is the secret. Without a private key, tokens can only be verified. With a private key, the public key
    /// is optional.
    ///
    /// # Errors
    /// Fails if the method is unknown, or a key is missing or invalid. The error names the key.
    pub(crate) fn new(
        clock: Arc<dyn Clock>,
        method: &str,
        public_key: Option<&[u8]>,
        private_key: Option<&[u8]>,
        ttl: Duration,
    ) -> Result<JwtTokens, String> {
        let algorithm = method.to_owned();
        let method = Method::parse(method).ok_or_else(|| format!("no known sign-method: {method:?}"))?;
        let pair = private_key.map(|key| SigningKey::read(method, key)).transpose();
        let (signing, derived) = pair.map_err(|error| format!("priv-key: {error}"))?.unzip();
        let verifying = match public_key {
            Some(key) => VerifyingKey::read(method, key).map_err(|error| format!("pub-key: {error}"))?,
            None => derived.ok_or("neither pub-key nor priv-key is given")?,
        };
        if let Some(signing) = &signing {
            let signature = signing.sign(b"probe").map_err(|error| format!("priv-key: {error}"))?;
            if !verifying.verifies(b"probe", &signature) {
                return Err("pub-key and priv-key do not belong together".to_owned());
            }
        }
        Ok(JwtTokens { clock, ttl, algorithm, verifying, signing })
    }

    /// Returns a token for a user whose password was verified at the auth revision `revision`.
    pub(crate) fn sign(&self, user: &str, revision: u64) -> Result<String, ApiError> {
        let key = self.signing.as_ref().ok_or(ApiError::VerifyOnlyKey)?;
        let exp = (self.clock.unix_time() + self.ttl).as_secs();
        let parts =
            [json!({"typ": "JWT", "alg": self.algorithm}), json!({"username": user, "revision": revision, "exp": exp})];
        let message = parts.map(|part| URL_SAFE_NO_PAD.encode_to_string(part.to_string())).join(".");
        let signature = key
            .sign(message.as_bytes())
            .map_err(|error| ApiError::Internal(format!("a token could not be signed: {error}")))?;
        Ok(format!("{message}.{signature}"))
    }

    /// Verifies a token and returns its identity. Does not check that the user still exists.
    pub(super) fn identify(&self, token: &str) -> Result<Identity, ApiError> {
        let claims = self.verified_claims(token);
        claims.and_then(|claims| identity(&claims, self.clock.unix_time())).ok_or(ApiError::InvalidAuthToken)
    }

    /// Returns the claims of a token if its signature is valid. The configured algorithm verifies it, never the one
    /// that the header names.
    fn verified_claims(&self, token: &str) -> Option<Map<String, Value>> {
        let (message, signature) = token.rsplit_once('.')?;
        if !self.verifying.verifies(message.as_bytes(), signature) {
            return None;
        }
        let (header, claims) = message.split_once('.')?;
        let decode = |part: &str| -> Option<Map<String, Value>> {
            serde_json::from_slice(&URL_SAFE_NO_PAD.decode_to_vec(part).ok()?).ok()
        };
        (decode(header)?.get("alg")?.as_str()? == self.algorithm).then(|| decode(claims))?
    }

    /// Like `identify`, for the fuzz targets.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn identify_any(&self, token: &str) -> Result<Identity, ApiError> {
        self.identify(token)
    }
}

/// Returns the identity in the claims, if they are valid at the Unix time `now`.
fn identity(claims: &Map<String, Value>, now: Duration) -> Option<Identity> {
    // etcd drops the fractions of times.
    let time = |name, default| claims.get(name).map_or(Some(default), Value::as_f64).map(f64::floor);
    if !(time("nbf", 0.0)?..time("exp", f64::INFINITY)?).contains(&now.as_secs_f64()) {
        return None;
    }
    let user = claims.get("username")?.as_str().filter(|user| !user.is_empty())?.to_owned();
    let revision = claims.get("revision")?;
    let revision = revision.as_u64().or_else(|| Some(revision.as_f64().filter(|number| *number >= 0.0)? as u64))?;
    Some(Identity { user, revision })
}

impl std::fmt::Debug for JwtTokens {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JwtTokens").field("algorithm", &self.algorithm).field("ttl", &self.ttl).finish_non_exhaustive()
    }
}
