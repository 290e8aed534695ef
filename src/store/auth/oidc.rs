//! Tokens of an OIDC issuer, such as those of a service account.
//!
//! A binding is a user without a password whose name contains the subject. Members verify tokens before the log, with
//! keys in memory, so apply sees only that name.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use base64_simd::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::jwks::KeySet;
use crate::base::{
    clock::Clock,
    error::ApiError,
    sync::{Mutex, RwLock},
};

/// Start of the name of a binding. `default` labels the issuer, so that bindings survive a change of its URL.
pub(crate) const BINDING_PREFIX: &str = "oidc:default:sub:";
/// The name whose password may be a token.
pub(crate) const LOGIN_NAME: &str = "oidc";
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Largest difference between the clocks of the issuer and of this member, in seconds.
const CLOCK_SKEW_SECS: f64 = 60.0;
/// Maximum size of the verified tokens under any memory limit.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// Memory of a verified token in addition to its text, in bytes.
const ENTRY_BYTES: usize = 192;
/// Shortest time between two log lines with the same reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Refusals without a success in between are reported if they have gone on for this long, and until they are this old.
const REPORTED_REFUSALS: Range<Duration> = Duration::from_secs(10)..Duration::from_secs(300);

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
    /// The keys of each configured issuer; `None` until they are loaded.
    keys: Arc<[Option<Arc<KeySet>>]>,
    verified: HashMap<Box<str>, Verified>,
    verified_bytes: usize,
}

/// The refusals since the last accepted token.
#[derive(Default)]
struct Refusals {
    logged_at: BTreeMap<Refusal, Duration>,
    /// `None` if no token was ever accepted.
    first_at: Option<Duration>,
    /// The time of the last one, and the description of the last logged one.
    last: (Duration, String),
}

/// Verifies the tokens of one issuer, which may have several names.
pub(crate) struct OidcTokens {
    clock: Arc<dyn Clock>,
    audience: String,
    trust: RwLock<Trust>,
    refusals: Mutex<Refusals>,
    /// True if a token was accepted after the last refusal.
    has_accepted: AtomicBool,
    /// Size of the verified tokens at which the cache begins again, in bytes.
    cache_bytes_max: AtomicUsize,
}

impl OidcTokens {
    pub(crate) fn new(clock: Arc<dyn Clock>, audience: String, issuers: usize) -> OidcTokens {
        let trust = RwLock::new(Trust { keys: vec![None; issuers].into(), ..Trust::default() });
        OidcTokens {
            clock,
            audience,
            trust,
            refusals: Mutex::default(),
            has_accepted: false.into(),
            cache_bytes_max: CACHE_BYTES_MAX.into(),
        }
    }

    /// Limits the cache of verified tokens, and returns its memory. Both are in bytes.
    pub(super) fn limit(&self, bytes_max: usize) -> usize {
        self.cache_bytes_max.store(bytes_max.min(CACHE_BYTES_MAX), Ordering::Relaxed);
        let trust = self.trust.read();
        trust.verified_bytes + trust.verified.len() * ENTRY_BYTES
    }

    /// Replaces the keys of the issuer at a place of the list. Returns true if they have changed.
    pub(crate) fn set_keys(&self, place: usize, keys: KeySet) -> bool {
        let mut trust = self.trust.write();
        let is_new = trust.keys[place].as_deref() != Some(&keys);
        if is_new {
            let mut all = trust.keys.to_vec();
            all[place] = Some(Arc::new(keys));
            *trust = Trust { keys: all.into(), ..Trust::default() };
        }
        is_new
    }

    /// Names the keys that verify no token.
    pub(crate) fn unusable_keys(&self) -> Vec<String> {
        self.trust.read().keys.iter().flatten().flat_map(|keys| keys.unusable.clone()).collect()
    }

    /// Describes a recent refusal, if all tokens are refused.
    pub(crate) fn lasting_refusal(&self) -> Option<String> {
        let refusals = self.refusals.lock();
        let (last_at, description) = &refusals.last;
        let is_lasting = refusals.first_at.is_none_or(|first_at| *last_at >= first_at + REPORTED_REFUSALS.start);
        let is_recent = !description.is_empty() && self.clock.monotonic() < *last_at + REPORTED_REFUSALS.end;
        (is_lasting && is_recent && !self.has_accepted.load(Ordering::Relaxed)).then(|| description.clone())
    }

    #[cfg(test)]
    pub(super) fn cached_bytes(&self) -> usize {
        self.trust.read().verified.keys().map(|token| token.len()).sum()
    }

    pub(super) fn note_accepted(&self) {
        // A store would make all threads compete for the cache line.
        if !self.has_accepted.load(Ordering::Relaxed) {
            self.has_accepted.store(true, Ordering::Relaxed);
        }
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
                let is_named = |keys: &Option<Arc<KeySet>>| match keys {
                    Some(keys) if claims["iss"] == keys.issuer => true,
                    keys => keys.as_ref().is_none_or(|keys| keys.has_other_names) && self.is_audience(&claims),
                };
                claims["username"].is_null() || trust.keys.iter().any(is_named)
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
        // A token whose audience is its issuer is meant for the API server.
        let issuer = claims["iss"].as_str().filter(|issuer| *issuer != self.audience);
        let is_named = |set: &&Arc<KeySet>| issuer.is_some_and(|issuer| set.has_other_names || issuer == set.issuer);
        let sets = Vec::from_iter(keys.iter().flatten().filter(is_named));
        let or_no_keys = |reason| if keys.contains(&None) { Refusal::NoKeys } else { reason };
        sets.first().ok_or(or_no_keys(Refusal::Issuer))?;
        let subject = claims["sub"].as_str().filter(|subject| !subject.is_empty());
        let times = claims.get("nbf").map_or(Some(0.0), Value::as_f64).zip(claims["exp"].as_f64());
        let (subject, (start, end)) = subject.zip(times).ok_or(Refusal::Incomplete)?;
        let is_valid = sets.iter().filter_map(|set| set.verifies(&header, message, signature)).max();
        is_valid.ok_or(or_no_keys(Refusal::UnknownKey))?.then_some(()).ok_or(Refusal::Signature)?;

        let verified = Verified {
            user: format!("{BINDING_PREFIX}{subject}"),
            lifetime: start - CLOCK_SKEW_SECS..end + CLOCK_SKEW_SECS,
        };
        let mut trust = self.trust.write();
        // The key may have been withdrawn in the meantime.
        if Arc::ptr_eq(&trust.keys, &keys) {
            if trust.verified_bytes + token.len() > self.cache_bytes_max.load(Ordering::Relaxed) {
                *trust = Trust { keys, ..Trust::default() };
            }
            trust.verified_bytes += token.len();
            trust.verified.insert(token.into(), verified.clone());
        }
        Ok(verified)
    }

    /// Logs why a token is refused, and returns the error for its client.
    pub(super) fn refuse(&self, token: &str, reason: Refusal) -> ApiError {
        let (now, mut refusals) = (self.clock.monotonic(), self.refusals.lock());
        if self.has_accepted.swap(false, Ordering::Relaxed) {
            refusals.first_at = Some(now);
        }
        refusals.last.0 = now;
        if refusals.logged_at.get(&reason).is_none_or(|at| *at + LOG_INTERVAL <= now) {
            refusals.logged_at.insert(reason, now);
            let (header, claims) = Parsed::new(token).map(|parsed| (parsed.header, parsed.claims)).unwrap_or_default();
            let [issuer, audience, subject, key_id] = [&claims["iss"], &claims["aud"], &claims["sub"], &header["kid"]]
                .map(|value| format!("{:.120}", value.to_string().trim_matches('"')));
            refusals.last.1 =
                format!("{reason}; it names the issuer {issuer}, the audience {audience} and the key {key_id}");
            drop(refusals);
            tracing::warn!(%reason, issuer, audience, subject, key_id, "refused a token");
        }
        match reason {
            Refusal::NoKeys => ApiError::NoIssuerKeys,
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
