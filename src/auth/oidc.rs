//! Tokens of an OIDC issuer, such as those of a service account.
//!
//! A binding is a user without a password whose name contains the subject. Members verify tokens before the log, with
//! keys in memory, so apply sees only that name.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use base64_simd::URL_SAFE_NO_PAD;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use super::jwks::KeySet;
use crate::{clock::Clock, error::ApiError};

/// Start of the name of a binding. `default` labels the issuer, so that bindings survive a change of its URL.
pub(crate) const BINDING_PREFIX: &str = "oidc:default:sub:";
/// The name whose password may be a token.
pub(crate) const LOGIN_NAME: &str = "oidc";
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Largest difference between the clocks of the issuer and of this member, in seconds.
const CLOCK_SKEW_SECS: f64 = 60.0;
/// Size of the verified tokens at which the cache begins again.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// Shortest time between two log lines with the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the subject of the service account `NAMESPACE/NAME`.
pub(crate) fn service_account_subject(account: &str) -> Result<String, String> {
    let is_name = |name: &str| {
        !name.is_empty() && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.'))
    };
    match account.split_once('/') {
        Some((namespace, name)) if is_name(namespace) && is_name(name) => {
            Ok(format!("system:serviceaccount:{namespace}:{name}"))
        }
        _ => Err(format!("{account:?} is no service account: write NAMESPACE/NAME in lower case")),
    }
}

/// The reason why a token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(super) enum Refusal {
    #[error("it is no JWT of up to 16 KiB")]
    Malformed,
    #[error("this member has no keys of the issuer yet")]
    NoKeys,
    #[error("its issuer differs from --oidc-issuer")]
    Issuer,
    #[error("its audience lacks --oidc-audience")]
    Audience,
    #[error("it lacks a valid subject or expiry")]
    Incomplete,
    #[error("the issuer has no key with its id and algorithm")]
    UnknownKey,
    #[error("its signature is wrong")]
    Signature,
    #[error("it has expired, or a clock is wrong")]
    Expired,
    #[error("it is not valid yet, or a clock is wrong")]
    Early,
    #[error("its subject has no binding: see `revgate role bind`")]
    Unbound,
}

/// A token whose signature is not verified.
struct Parsed<'a> {
    header: Value,
    claims: Value,
    message: &'a str,
    signature: &'a str,
}

impl Parsed<'_> {
    fn new(token: &str) -> Option<Parsed<'_>> {
        let (message, signature) = token.rsplit_once('.').filter(|_| token.len() <= TOKEN_BYTES_MAX)?;
        let (header, claims) = message.split_once('.')?;
        let decode = |part: &str| serde_json::from_slice(&URL_SAFE_NO_PAD.decode_to_vec(part).ok()?).ok();
        Some(Parsed { header: decode(header)?, claims: decode(claims)?, message, signature })
    }
}

#[derive(Clone)]
struct Verified {
    user: String,
    /// Unix times at which the token is accepted.
    lifetime: Range<f64>,
}

/// The keys, and the tokens that they have verified.
#[derive(Default)]
struct Trust {
    keys: Option<Arc<KeySet>>,
    verified: HashMap<Box<str>, Verified>,
    verified_bytes: usize,
}

/// Verifies the tokens of one issuer.
pub(crate) struct OidcTokens {
    clock: Arc<dyn Clock>,
    audience: String,
    trust: RwLock<Trust>,
    logged_at: Mutex<BTreeMap<Refusal, Duration>>,
}

impl OidcTokens {
    pub(crate) fn new(clock: Arc<dyn Clock>, audience: String) -> OidcTokens {
        OidcTokens { clock, audience, trust: RwLock::default(), logged_at: Mutex::default() }
    }

    /// Replaces the keys. Returns true if they have changed.
    pub(crate) fn set_keys(&self, keys: KeySet) -> bool {
        let mut trust = self.trust.write();
        let is_new = trust.keys.as_deref() != Some(&keys);
        if is_new {
            *trust = Trust { keys: Some(Arc::new(keys)), ..Trust::default() };
        }
        is_new
    }

    /// Returns true if only newer keys could verify the token.
    pub(crate) fn lacks_key(&self, token: &str) -> bool {
        matches!(self.verify(token), Err(Refusal::NoKeys | Refusal::UnknownKey))
    }

    /// Returns true if the token is no longer accepted after `time`.
    pub(crate) fn ends_within(&self, token: &str, time: Duration) -> bool {
        self.verify(token).is_ok_and(|token| token.lifetime.end <= (self.clock.unix_time() + time).as_secs_f64())
    }

    /// Returns true if a JWT is meant for this verifier, and not for that of `--auth-token`.
    pub(super) fn is_addressed_by(&self, token: &str) -> bool {
        let trust = self.trust.read();
        trust.verified.contains_key(token)
            || Parsed::new(token).is_some_and(|Parsed { claims, .. }| {
                claims["username"].is_null()
                    || trust
                        .keys
                        .as_ref()
                        .map_or_else(|| self.is_audience(&claims), |keys| claims["iss"] == keys.issuer)
            })
    }

    /// Returns the name of the binding of a valid token. Does not check that the binding exists.
    pub(super) fn user_of(&self, token: &str) -> Result<String, Refusal> {
        let Verified { user, lifetime } = self.verify(token)?;
        match self.clock.unix_time().as_secs_f64() {
            now if lifetime.contains(&now) => Ok(user),
            now if now < lifetime.start => Err(Refusal::Early),
            _ => Err(Refusal::Expired),
        }
    }

    fn is_audience(&self, claims: &Value) -> bool {
        let listed = claims["aud"].as_array().map_or(std::slice::from_ref(&claims["aud"]), Vec::as_slice);
        listed.iter().any(|audience| *audience == self.audience)
    }

    fn verify(&self, token: &str) -> Result<Verified, Refusal> {
        let keys = {
            let trust = self.trust.read();
            if let Some(verified) = trust.verified.get(token) {
                return Ok(verified.clone());
            }
            trust.keys.clone()
        };
        // `crit` lists extensions that a verifier must understand.
        let parsed = Parsed::new(token).filter(|parsed| parsed.header.get("crit").is_none());
        let Parsed { header, claims, message, signature } = parsed.ok_or(Refusal::Malformed)?;
        self.is_audience(&claims).then_some(()).ok_or(Refusal::Audience)?;
        let keys = keys.ok_or(Refusal::NoKeys)?;
        (claims["iss"] == keys.issuer).then_some(()).ok_or(Refusal::Issuer)?;
        let subject = claims["sub"].as_str().filter(|subject| !subject.is_empty());
        let times = claims.get("nbf").map_or(Some(0.0), Value::as_f64).zip(claims["exp"].as_f64());
        let (subject, (start, end)) = subject.zip(times).ok_or(Refusal::Incomplete)?;
        keys.verifies(&header, message, signature)
            .ok_or(Refusal::UnknownKey)?
            .then_some(())
            .ok_or(Refusal::Signature)?;

        let verified = Verified {
            user: format!("{BINDING_PREFIX}{subject}"),
            lifetime: start - CLOCK_SKEW_SECS..end + CLOCK_SKEW_SECS,
        };
        let mut trust = self.trust.write();
        // The key may have been withdrawn in the meantime.
        if trust.keys.as_ref().is_some_and(|current| Arc::ptr_eq(current, &keys)) {
            if trust.verified_bytes + token.len() > CACHE_BYTES_MAX {
                *trust = Trust { keys: Some(keys), ..Trust::default() };
            }
            trust.verified_bytes += token.len();
            trust.verified.insert(token.into(), verified.clone());
        }
        Ok(verified)
    }

    /// Logs why a token is refused, and returns the error for its client.
    pub(super) fn refuse(&self, token: &str, reason: Refusal) -> ApiError {
        let (now, mut logged_at) = (self.clock.monotonic(), self.logged_at.lock());
        if logged_at.get(&reason).is_none_or(|at| *at + LOG_INTERVAL <= now) {
            logged_at.insert(reason, now);
            drop(logged_at);
            let claims = Parsed::new(token).map(|parsed| parsed.claims).unwrap_or_default();
            let [issuer, audience, subject] =
                ["iss", "aud", "sub"].map(|name| format!("{:.120}", claims[name].to_string().trim_matches('"')));
            tracing::warn!(%reason, issuer, audience, subject, "refused a token");
        }
        match reason {
            Refusal::NoKeys => ApiError::no_issuer_keys(),
            Refusal::Unbound => ApiError::PermissionDenied,
            _ => ApiError::InvalidAuthToken,
        }
    }
}

impl fmt::Debug for OidcTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OidcTokens").field("audience", &self.audience).finish_non_exhaustive()
    }
}
