//! Basic authentication: a user name and a password in each request.
//!
//! Checking a password is slow on purpose. The server therefore keeps the token that it gets for a password, and checks
//! the password again only when the token is no longer valid.

use std::collections::HashMap;

use aws_lc_rs::{
    hmac::{self, HMAC_SHA256},
    rand::SystemRandom,
};
use base64_simd::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderMap};
use zeroize::Zeroizing;

use crate::{
    base::{error::ApiError, proto::etcdserverpb::AuthenticateRequest, sync::Mutex},
    service::{AuthService, Caller},
};

/// Maximum number of stored tokens. When it is reached, all tokens are removed.
const LOGINS_MAX: usize = 10_000;

/// The tokens of clients that send their password.
#[derive(Debug)]
pub(crate) struct Logins {
    /// Random key for the hashes. Without the key, the hashes are useless for guessing passwords.
    key: hmac::Key,
    /// Token by the hash of the user name and the password.
    tokens: Mutex<HashMap<Vec<u8>, String>>,
}

impl Logins {
    /// # Errors
    /// The system has no random numbers.
    pub(crate) fn new() -> std::io::Result<Logins> {
        let key = hmac::Key::generate(HMAC_SHA256, &SystemRandom::new());
        let key = key.map_err(|_| std::io::Error::other("the system has no random numbers"))?;
        Ok(Logins { key, tokens: Mutex::default() })
    }

    /// Obtains a token for the name and the password in `headers`, and stores it in `caller`. Does not change `caller`
    /// if the headers contain no password.
    pub(crate) async fn log_in(
        &self,
        auth: &AuthService,
        headers: &HeaderMap,
        caller: &mut Caller,
    ) -> Result<(), ApiError> {
        let Some(encoded) = headers.get(AUTHORIZATION).and_then(|value| basic_credentials(value.to_str().ok()?)) else {
            return Ok(());
        };
        let credentials = Zeroizing::new(STANDARD.decode_to_vec(encoded.trim()).map_err(|_| ApiError::AuthFailed)?);
        let (name, password) = std::str::from_utf8(&credentials)
            .ok()
            .and_then(|credentials| credentials.split_once(':'))
            .ok_or(ApiError::AuthFailed)?;
        let hash = hmac::sign(&self.key, &credentials).as_ref().to_vec();
        caller.token = self.tokens.lock().get(&hash).cloned();
        if caller.token.is_some() && auth.is_known(caller) && !auth.is_outdated(caller) {
            return Ok(());
        }
        caller.token = None;
        let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
        let token = match Box::pin(auth.authenticate(caller, request)).await {
            Ok(response) => response.token,
            // All credentials are ignored while authentication is disabled.
            Err(ApiError::AuthNotEnabled) => return Ok(()),
            Err(error) => return Err(error),
        };
        let mut tokens = self.tokens.lock();
        if tokens.len() >= LOGINS_MAX {
            tokens.clear();
        }
        // An OIDC token is large, and needs no slow check.
        if token != password.trim() {
            tokens.insert(hash, token.clone());
        }
        caller.token = Some(token);
        Ok(())
    }
}

/// Returns true if a request contains a name and a password.
pub(crate) fn has_password(headers: &HeaderMap) -> bool {
    headers.get(AUTHORIZATION).and_then(|value| basic_credentials(value.to_str().ok()?)).is_some()
}

/// Returns the credentials of the scheme `Basic`. Names of schemes are case-insensitive.
fn basic_credentials(header: &str) -> Option<&str> {
    header
        .split_once(' ')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))
        .map(|(_, credentials)| credentials)
}
