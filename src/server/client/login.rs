//! The login of an embedded client.

use tokio::sync::Mutex;
use zeroize::Zeroizing;

use crate::{
    base::{error::ApiError, proto::etcdserverpb::AuthenticateRequest},
    service::{Caller, Services},
};

/// A user, its password, and its last token.
pub(super) struct Login {
    pub(super) name: String,
    password: Zeroizing<String>,
    /// Locked during a login, so that concurrent calls share one slow check of the password.
    caller: Mutex<Caller>,
}

impl Login {
    pub(super) fn new(name: &str, password: &str) -> Login {
        Login { name: name.to_owned(), password: password.to_owned().into(), caller: Mutex::default() }
    }

    /// Returns valid credentials. Logs in if the token has expired, or if users or roles have changed.
    pub(super) async fn caller(&self, services: &Services) -> Result<Caller, ApiError> {
        let (auth, mut caller) = (&services.auth, self.caller.lock().await);
        let is_valid = caller.token.is_some() && auth.is_known(&caller) && !auth.is_outdated(&caller);
        if !is_valid && services.core.has_authentication() {
            let request = AuthenticateRequest { name: self.name.clone(), password: self.password.to_string() };
            caller.token = match auth.authenticate(&Caller::default(), request).await {
                Err(ApiError::AuthNotEnabled) => None,
                response => Some(response?.token),
            };
        }
        Ok(caller.clone())
    }
}
