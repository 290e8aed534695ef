//! Authentication and authorization: users, roles, permissions and tokens.
//!
//! Users, roles and the on/off switch are replicated. The `apply` module makes every change in log order, and stores
//! the writes that the change returns. Tokens are not replicated: random tokens are kept in this member's memory,
//! signed tokens contain all their data.
//!
//! `Debug` output never contains a password or its hash. Every change of users or roles increments the auth revision,
//! so that older checks can be recognized as outdated. The size of the stored data is limited by `limits`.
//!
//! This module does not know which permissions a request needs; `apply` decides that.

mod change;
mod import;
mod jwks;
mod jwt;
mod jwt_keys;
pub(crate) mod limits;
pub(crate) mod oidc;
mod password;
mod permissions;
mod simple_tokens;
mod tables;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

#[cfg(test)]
pub(crate) use self::limits::NAME_BYTES_MAX;
pub(crate) use self::{import::stored_users, jwks::KeySet};
pub(crate) use self::{
    jwt::JwtTokens,
    limits::{check_permission, check_role_name, check_user_name},
    password::{PASSWORD_BYTES_MAX, check_password, hash_password},
    permissions::KeyPermissions,
    simple_tokens::{SimpleTokens, new_token_prefix, token_index},
    tables::check_record,
};
use self::{
    oidc::{BINDING_PREFIX, OidcTokens, Refusal},
    tables::{RoleEntry, Tables, UserEntry},
};
use crate::base::{
    error::ApiError,
    proto::{
        authpb::{Permission, permission::Type},
        etcdserverpb::AuthStatusResponse,
    },
    sync::RwLock,
};

/// Name of the administrator and of the administrator's role. Authentication can only be enabled if this user has this
/// role.
pub(crate) const ROOT: &str = "root";

/// Tokens that clients get for their password and send with later requests.
#[derive(Debug)]
pub(crate) enum Tokens {
    /// Random tokens.
    Simple(SimpleTokens),
    /// Signed tokens (JWT).
    Jwt(Box<JwtTokens>),
}

/// The user that sent a request, and the auth revision at which it was identified. While authentication is off, the
/// user name is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Identity {
    /// Name of the user. Empty for an anonymous client.
    pub(crate) user: String,
    /// Auth revision at which the user was identified.
    pub(crate) revision: u64,
}

/// The password hash of a user.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Credentials {
    /// Hash made by bcrypt.
    pub(crate) hash: Bytes,
    /// Auth revision at which the hash was read.
    pub(crate) revision: u64,
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Credentials").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// The store of users, roles and tokens. It is shared between threads: the apply loop changes it, requests read it.
pub(crate) struct AuthStore {
    tables: RwLock<Tables>,
    tokens: Tokens,
    oidc: Option<Arc<OidcTokens>>,
    /// Counter of all changes that may affect permissions, including enabling and disabling authentication.
    generation: AtomicU64,
}

impl AuthStore {
    /// Creates a store without users and roles, with authentication off.
    pub(crate) fn new(tokens: Tokens) -> AuthStore {
        AuthStore { tables: RwLock::new(Tables::default()), tokens, oidc: None, generation: AtomicU64::new(0) }
    }

    /// Also accepts the tokens of an OIDC issuer.
    pub(crate) fn with_oidc(self, oidc: Option<OidcTokens>) -> AuthStore {
        AuthStore { oidc: oidc.map(Arc::new), ..self }
    }

    /// Returns the memory of the users and roles, in bytes.
    pub(crate) fn stored_bytes(&self) -> usize {
        // The tables have spare capacity.
        self.tables.read().total_bytes / 8 * 9
    }

    /// Limits the memory of the tokens, and returns it. Both are in bytes.
    pub(crate) fn limit_tokens(&self, bytes_max: usize) -> usize {
        let verified_bytes = self.oidc.as_ref().map_or(0, |oidc| oidc.limit(bytes_max / 2));
        let Tokens::Simple(tokens) = &self.tokens else { return verified_bytes };
        verified_bytes + tokens.limit(bytes_max - verified_bytes.min(bytes_max / 2))
    }

    pub(crate) fn oidc(&self) -> Option<&Arc<OidcTokens>> {
        self.oidc.as_ref()
    }

    /// Returns the verifier of the OIDC issuer, if the token is meant for it.
    pub(crate) fn oidc_for(&self, token: &str) -> Option<&OidcTokens> {
        // A random token has one dot.
        let oidc = self.oidc.as_deref().filter(|_| token.matches('.').nth(1).is_some())?;
        (matches!(self.tokens, Tokens::Simple(_)) || oidc.is_addressed_by(token)).then_some(oidc)
    }

    fn identify_binding(&self, oidc: &OidcTokens, token: &str) -> Result<Identity, Refusal> {
        let (user, tables) = (oidc.user_of(token)?, self.tables.read());
        let is_bound =
            tables.users.get(&user).is_some_and(|user| user.has_no_password() && !user.record.roles.is_empty());
        is_bound.then(|| oidc.note_accepted()).ok_or(Refusal::Unbound)?;
        Ok(Identity { user, revision: tables.revision })
    }

    /// Replaces the contents with those of the buckets `auth`, `authUsers` and `authRoles`. Users whose password is
    /// unchanged keep their watches and signed tokens.
    ///
    /// # Errors
    /// Fails if a record cannot be read. The error names the record, and the store is unchanged.
    pub(crate) fn restore(
        &self,
        auth: &[(Bytes, Bytes)],
        users: &[(Bytes, Bytes)],
        roles: &[(Bytes, Bytes)],
    ) -> Result<(), String> {
        let mut restored = Tables::restore(auth, users, roles)?;
        let mut tables = self.tables.write();
        // Each password hash has a random salt, so an equal hash proves that the user was not replaced.
        for (name, user) in restored.users.iter_mut().filter(|(_, user)| !user.record.password.is_empty()) {
            if let Some(before) = tables.users.get(name).filter(|before| before.record.password == user.record.password)
            {
                user.credentials_revision = before.credentials_revision;
            }
        }
        if let Tokens::Simple(tokens) = &self.tokens
            && restored.revision != tables.revision
        {
            tokens.drop_all();
        }
        *tables = restored;
        self.bump_generation();
        Ok(())
    }

    /// Returns true if authentication is on.
    pub(crate) fn is_enabled(&self) -> bool {
        self.tables.read().enabled
    }

    /// Returns the auth revision. It starts at 1, and is incremented on every change of users or roles.
    pub(crate) fn revision(&self) -> u64 {
        self.tables.read().revision
    }

    /// Returns the lifetime of a token, which starts again at each use, or `None` if tokens expire at a fixed time.
    pub(crate) fn token_ttl(&self) -> Option<Duration> {
        match &self.tokens {
            Tokens::Simple(tokens) => Some(tokens.ttl()),
            Tokens::Jwt(_) => None,
        }
    }

    /// Returns a counter that is incremented whenever permissions may have changed. The call takes no lock.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the auth revision and whether authentication is on. The header of the response is not set.
    pub(crate) fn status(&self) -> AuthStatusResponse {
        let tables = self.tables.read();
        AuthStatusResponse { header: None, enabled: tables.enabled, auth_revision: tables.revision }
    }

    /// Returns the identity of a client from its token or, without a token, from the name in its certificate.
    ///
    /// A client with neither gets an empty identity. The permission checks decide later whether that is enough. While
    /// authentication is off, tokens are not checked.
    pub(crate) fn identify(&self, token: Option<&str>, certificate_name: Option<&str>) -> Result<Identity, ApiError> {
        let tables = self.tables.read();
        if !tables.enabled {
            return Ok(Identity::default());
        }
        if let Some(token) = token
            && let Some(oidc) = self.oidc_for(token)
        {
            // Apply must not wait for the check of a signature.
            drop(tables);
            return self.identify_binding(oidc, token).map_err(|reason| oidc.refuse(token, reason));
        }
        let identity = match (token, certificate_name, &self.tokens) {
            (Some(token), _, Tokens::Simple(tokens)) => {
                let user = tokens.user_of(token).ok_or(ApiError::InvalidAuthToken)?;
                Ok(Identity { user, revision: tables.revision })
            }
            (Some(token), _, Tokens::Jwt(tokens)) => {
                let identity = tokens.identify(token)?;
                // A password change invalidates not only random tokens, but also signed ones.
                match tables.users.get(&identity.user) {
                    Some(user) if user.credentials_revision <= identity.revision => Ok(identity),
                    _ => Err(ApiError::InvalidAuthToken),
                }
            }
            (None, Some(name), _) => Ok(Identity { user: name.to_owned(), revision: tables.revision }),
            (None, None, _) => Ok(Identity::default()),
        }?;
        // Only the issuer can vouch for a binding.
        let is_binding = identity.user.starts_with(BINDING_PREFIX)
            && tables.users.get(&identity.user).is_none_or(UserEntry::has_no_password);
        if is_binding { Err(ApiError::PermissionDenied) } else { Ok(identity) }
    }

    /// Returns the permissions of a user on keys.
    ///
    /// # Errors
    /// While authentication is on, fails if the identity is empty, if users or roles have changed since the user was
    /// identified, or if the user does not exist.
    pub(crate) fn permissions(&self, identity: &Identity) -> Result<KeyPermissions, ApiError> {
        let tables = self.tables.read();
        let user = find_user(&tables, &identity.user, identity.revision)?.filter(|user| !user.has_role(ROOT));
        // The backend file may contain users with roles that do not exist. Such roles permit nothing.
        let roles = |user: &UserEntry| {
            let roles = user.record.roles.iter().filter_map(|role| tables.roles.get(role));
            roles.map(RoleEntry::permissions).collect()
        };
        // The counter matches these permissions, because every change needs the lock that is still held here.
        Ok(KeyPermissions { roles: user.map(roles), generation: self.generation() })
    }

    /// Returns the current permissions of a user, no matter when it was identified.
    pub(crate) fn current_permissions(&self, user: &str) -> Result<KeyPermissions, ApiError> {
        self.permissions(&Identity { user: user.to_owned(), revision: u64::MAX })
    }

    /// Returns the current permissions of the user of an open watch. Fails if the password was changed, or the user was
    /// replaced, after `identity` was determined.
    pub(crate) fn watch_permissions(&self, identity: &Identity) -> Result<KeyPermissions, ApiError> {
        let tables = self.tables.read();
        let user = tables.users.get(&identity.user).filter(|_| tables.enabled);
        if user.is_some_and(|user| user.credentials_revision > identity.revision) {
            return Err(ApiError::InvalidAuthToken);
        }
        drop(tables);
        self.current_permissions(&identity.user)
    }

    /// Checks that a user has the role `root`, no matter when it was identified.
    pub(crate) fn check_admin(&self, user: &str) -> Result<(), ApiError> {
        match find_user(&self.tables.read(), user, u64::MAX)? {
            Some(user) if !user.has_role(ROOT) => Err(ApiError::PermissionDenied),
            _ => Ok(()),
        }
    }

    /// Checks that a user exists.
    pub(crate) fn check_user(&self, user: &str) -> Result<(), ApiError> {
        find_user(&self.tables.read(), user, u64::MAX).map(drop)
    }

    /// Returns true if a user has a role.
    pub(crate) fn has_role(&self, user: &str, role: &str) -> bool {
        self.tables.read().users.get(user).is_some_and(|user| user.has_role(role))
    }

    /// Returns the roles of a user, sorted by name.
    pub(crate) fn roles_of(&self, user: &str) -> Result<Vec<String>, ApiError> {
        self.tables.read().users.get(user).map(|user| user.record.roles.clone()).ok_or(ApiError::UserNotFound)
    }

    /// Returns the names of all users, sorted.
    pub(crate) fn user_names(&self) -> Vec<String> {
        self.tables.read().users.keys().cloned().collect()
    }

    /// Returns the names of all roles, sorted.
    pub(crate) fn role_names(&self) -> Vec<String> {
        self.tables.read().roles.keys().cloned().collect()
    }

    /// Returns the permissions of a role. The role `root` always permits everything, which is shown in the same form as
    /// in etcd.
    pub(crate) fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, ApiError> {
        let tables = self.tables.read();
        let entry = tables.roles.get(role).ok_or(ApiError::RoleNotFound)?;
        if role == ROOT {
            let (perm_type, range_end) = (Type::Readwrite as i32, Bytes::from_static(&[0]));
            return Ok(vec![Permission { perm_type, range_end, ..Default::default() }]);
        }
        Ok(entry.record.key_permission.clone())
    }

    /// Returns the hash of a user's password. An unknown user causes the same error as a wrong password.
    pub(crate) fn credentials(&self, user: &str) -> Result<Credentials, ApiError> {
        let tables = self.tables.read();
        if !tables.enabled {
            return Err(ApiError::AuthNotEnabled);
        }
        let user = tables.users.get(user).ok_or(ApiError::AuthFailed)?;
        if user.has_no_password() {
            return Err(ApiError::NoPasswordUser);
        }
        Ok(Credentials { hash: user.record.password.clone(), revision: tables.revision })
    }

    /// Returns the highest cost of all password hashes, but at least `cost_min`. Reads the hash of every user.
    pub(crate) fn password_cost_max(&self, cost_min: u32) -> u32 {
        let tables = self.tables.read();
        let costs = tables.users.values().filter_map(|user| password::cost_of(&user.record.password));
        costs.fold(cost_min, u32::max)
    }

    /// Returns the tokens.
    pub(crate) fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    fn bump_generation(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

/// Returns a user that was identified at the auth revision `revision`, or `None` while authentication is off.
fn find_user<'s>(tables: &'s Tables, user: &str, revision: u64) -> Result<Option<&'s UserEntry>, ApiError> {
    if !tables.enabled {
        return Ok(None);
    }
    if user.is_empty() {
        return Err(ApiError::CredentialsMissing);
    }
    if revision < tables.revision {
        return Err(ApiError::AuthOldRevision);
    }
    tables.users.get(user).map(Some).ok_or(ApiError::PermissionDenied)
}

impl std::fmt::Debug for AuthStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let AuthStatusResponse { enabled, auth_revision, .. } = self.status();
        f.debug_struct("AuthStore").field("enabled", &enabled).field("revision", &auth_revision).finish_non_exhaustive()
    }
}
