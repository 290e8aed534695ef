//! Users, roles, and authentication with passwords.
//!
//! Passwords are never written to the log. They are hashed or checked before a command is proposed, on a limited number
//! of separate threads, so that other requests are not delayed. Queries about users and roles wait for a read index and
//! then read the local state.

mod declared;
mod passwords;
mod root;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use zeroize::Zeroizing;

use futures_util::{StreamExt as _, stream::FuturesUnordered};

use self::passwords::{Passwords, UNKNOWN_USER};
use crate::{
    base::{
        error::ApiError,
        memory::{Use, costs},
        proto::{
            etcdserverpb as pb,
            peerpb::{control_request, control_response},
            revgatepb::{InternalAuthenticateRequest, command::Request},
        },
    },
    cluster::node::{
        Caller, Core, WorkKind,
        audit::{self, AuditedChange},
        command, wrong_outcome,
    },
    features::oidc::IssuerKeys,
    store::{
        apply::Applied,
        auth::{self, AuthStore, Identity, Tokens},
    },
};

/// Time after which a member that has not applied a login asks the others for its token.
const CATCH_UP_WAIT: std::time::Duration = std::time::Duration::from_millis(200);
/// Number of CPU cores per concurrent password job. At least one job can always run.
const CORES_PER_JOB: usize = 2;
/// Maximum number of attempts to issue a token. An attempt fails if users or roles change after the password was
/// checked.
const TOKEN_ATTEMPTS_MAX: usize = 16;

/// The service for users, roles and tokens. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct AuthService {
    core: Core,
    passwords: Passwords,
    issuer_keys: Option<IssuerKeys>,
}

impl AuthService {
    pub(super) fn new(core: Core, bcrypt_cost: u32, issuer_keys: Option<IssuerKeys>) -> AuthService {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let passwords = Passwords::new(bcrypt_cost, core.request_timeout, (cores / CORES_PER_JOB).max(1));
        AuthService { core, passwords, issuer_keys }
    }

    /// Enables authentication.
    pub(crate) async fn enable(
        &self,
        caller: &Caller,
        request: pb::AuthEnableRequest,
    ) -> Result<pb::AuthEnableResponse, ApiError> {
        let header = self.change(caller, Request::AuthEnable(request)).await?;
        Ok(pb::AuthEnableResponse { header })
    }

    /// Disables authentication.
    pub(crate) async fn disable(
        &self,
        caller: &Caller,
        request: pb::AuthDisableRequest,
    ) -> Result<pb::AuthDisableResponse, ApiError> {
        let header = self.change(caller, Request::AuthDisable(request)).await?;
        Ok(pb::AuthDisableResponse { header })
    }

    /// Returns the status of authentication. Needs no permission, but a token in the request must be valid, as in etcd.
    pub(crate) async fn status(
        &self,
        caller: &Caller,
        _request: pb::AuthStatusRequest,
    ) -> Result<pb::AuthStatusResponse, ApiError> {
        let auth = &self.core.confirm(WorkKind::Login).await?.auth;
        self.core.identify(caller)?;
        Ok(pb::AuthStatusResponse { header: self.core.current_header(), ..auth.status() })
    }

    /// Returns the lifetime of a token, which starts again at each use, or `None` if tokens expire at a fixed time.
    pub(crate) fn token_ttl(&self) -> Option<Duration> {
        self.core.admit(WorkKind::Identify).ok()?.auth.token_ttl()
    }

    /// Returns true if the token of the caller is valid.
    pub(crate) fn is_known(&self, caller: &Caller) -> bool {
        self.core.identify(caller).is_ok()
    }

    /// Returns true if users or roles have changed since the caller's token was signed. Only a new login helps.
    pub(crate) fn is_outdated(&self, caller: &Caller) -> bool {
        matches!(self.core.permissions(caller), Err(ApiError::AuthOldRevision))
    }

    /// Gives the OIDC issuer a moment to supply the key of a token, if this member lacks it.
    pub(crate) async fn wait_for_key(&self, token: &str) {
        if let Some(keys) = &self.issuer_keys
            && self.core.has_authentication()
            && self.core.is_oidc(token)
        {
            Box::pin(keys.wait_for_key(token)).await;
        }
    }

    /// Returns true if another member may have issued the token, and this member cannot check it yet.
    pub(crate) fn needs_lookup(&self, token: &str) -> bool {
        let is_ahead = auth::token_index(token).is_some_and(|index| index > self.core.consensus.status().applied);
        is_ahead
            || self.core.admit(WorkKind::Identify).and_then(|state| state.auth.identify(Some(token), None)).is_err()
    }

    /// Waits until this member has applied all logins. If the token is still unknown, for example after a restart, asks
    /// the other members for it. If that fails, the token stays invalid. A member that lags asks after 200 ms.
    pub(crate) async fn look_up(&self, token: &str) {
        let Ok(state) = self.core.admit(WorkKind::Identify) else { return };
        if self.core.consensus.status().leader == 0 {
            return;
        }
        let is_known = || state.auth.identify(Some(token), None).is_ok();
        let is_missing = || auth::token_index(token).is_some() && !self.core.is_oidc(token) && !is_known();
        let ask_early = async {
            tokio::time::sleep(CATCH_UP_WAIT).await;
            is_known() || (is_missing() && self.ask_for_token(token).await)
        };
        tokio::select! {
            biased;
            caught_up = self.core.confirm(WorkKind::Login) => {
                if caught_up.is_ok() && is_missing() {
                    self.ask_for_token(token).await;
                }
            }
            true = ask_early => {}
        }
    }

    /// Asks the other voters for a token. Returns true if this member now accepts it.
    async fn ask_for_token(&self, token: &str) -> bool {
        let (consensus, Ok(state)) = (&self.core.consensus, self.core.admit(WorkKind::Identify)) else { return false };
        let others = state.members.voters().into_iter().filter(|id| *id != state.members.local_id());
        let mut responses: FuturesUnordered<_> =
            others.map(|id| consensus.ask(id, control_request::Request::Token(token.to_owned()))).collect();
        while let Some(response) = responses.next().await {
            // The token is assigned only if both members have the same auth revision.
            if let Some(control_response::Response::Token(found)) = response
                && state.auth.assign_token(&found.user, token, found.auth_revision).is_ok()
            {
                return true;
            }
        }
        false
    }

    /// Issues a token for a user name and a password. Clears the password from memory after the check. The transport
    /// must clear the copies that it made while reading the request.
    pub(crate) async fn authenticate(
        &self,
        _caller: &Caller,
        mut request: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, ApiError> {
        let password = Arc::new(Zeroizing::new(std::mem::take(&mut request.password)));
        let store = &self.core.confirm(WorkKind::Login).await?.auth;
        // No password is as long as a token, so a local user of this name keeps its own.
        if request.name == auth::oidc::LOGIN_NAME
            && password.len() > auth::PASSWORD_BYTES_MAX
            && store.is_enabled()
            && self.core.is_oidc(password.trim())
        {
            return self.log_in_with_token(password.trim()).await;
        }
        let mut matching_hash = None;
        for _ in 0..TOKEN_ATTEMPTS_MAX {
            let credentials = match store.credentials(&request.name) {
                Ok(credentials) => credentials,
                Err(ApiError::AuthNotEnabled) => return Err(ApiError::AuthNotEnabled),
                // Check the password anyway. Otherwise, the response time would reveal which users exist.
                Err(refusal) => {
                    self.passwords.check(password, Bytes::new(), Arc::clone(store)).await?;
                    audit::login_failed(&request.name, &refusal);
                    return Err(refusal);
                }
            };
            let auth::Credentials { hash, revision } = credentials;
            if matching_hash.as_ref() != Some(&hash) {
                if !self.passwords.check(Arc::clone(&password), hash.clone(), Arc::clone(store)).await? {
                    audit::login_failed(&request.name, &ApiError::AuthFailed);
                    return Err(ApiError::AuthFailed);
                }
                matching_hash = Some(hash);
            }
            match self.token(Identity { user: request.name.clone(), revision }).await {
                // Users or roles have changed since the check, and the password may have changed too. Try again.
                Err(ApiError::AuthOldRevision) => {}
                outcome => return outcome,
            }
        }
        Err(ApiError::AuthOldRevision)
    }

    /// Returns a valid OIDC token unchanged. A random token would outlive it.
    async fn log_in_with_token(&self, token: &str) -> Result<pb::AuthenticateResponse, ApiError> {
        self.wait_for_key(token).await;
        match self.core.identify(&Caller::new(Some(token.into()), None)) {
            Ok(_) => Ok(pb::AuthenticateResponse { header: self.core.current_header(), token: token.into() }),
            // After this error, clients would repeat the login.
            Err(ApiError::InvalidAuthToken) => Err(ApiError::AuthFailed),
            Err(error) => Err(error),
        }
    }

    async fn token(&self, identity: Identity) -> Result<pb::AuthenticateResponse, ApiError> {
        let store = Arc::clone(&self.core.admit(WorkKind::Login)?.auth);
        if let Tokens::Jwt(_) = store.tokens() {
            let sign = move || match store.tokens() {
                Tokens::Jwt(tokens) => tokens.sign(&identity.user, identity.revision),
                Tokens::Simple(_) => Err(ApiError::VerifyOnlyKey),
            };
            let token = self.passwords.run(UNKNOWN_USER, sign).await?;
            return Ok(pb::AuthenticateResponse { header: self.core.current_header(), token });
        }
        let simple_token = auth::new_token_prefix()?;
        let name = identity.user.clone();
        let request = InternalAuthenticateRequest { name, password: String::new(), simple_token };
        let applied =
            self.core.commit(WorkKind::Login, command(Some(identity), Request::Authenticate(request))).await?;
        let Applied::Authenticated(mut response) = applied else { return Err(wrong_outcome("authenticate")) };
        self.core.complete(&mut response.header);
        Ok(response)
    }

    /// Adds a user and hashes its password. A hash in the request is ignored, as in etcd.
    pub(crate) async fn user_add(
        &self,
        caller: &Caller,
        mut request: pb::AuthUserAddRequest,
    ) -> Result<pb::AuthUserAddResponse, ApiError> {
        self.core.require_admin(caller)?;
        auth::check_user_name(&request.name)?;
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        request.hashed_password.clear();
        if !request.options.as_ref().is_some_and(|options| options.no_password) {
            request.hashed_password = self.passwords.hash(password).await?;
        }
        let header = self.change(caller, Request::AuthUserAdd(request)).await?;
        Ok(pb::AuthUserAddResponse { header })
    }

    /// Returns the roles of a user. Every user may query its own roles.
    pub(crate) async fn user_get(
        &self,
        caller: &Caller,
        request: pb::AuthUserGetRequest,
    ) -> Result<pb::AuthUserGetResponse, ApiError> {
        let mut name = request.name;
        // A client with a token or a certificate may not know its name.
        let is_own = |_: &AuthStore, user: &str| {
            if name.is_empty() {
                name = user.into();
            }
            name == user
        };
        let store = self.check_query(caller, is_own).await?;
        Ok(pb::AuthUserGetResponse { header: self.core.current_header(), roles: store.roles_of(&name)? })
    }

    /// Returns the maximum memory of a response with the names of all users or roles, in bytes.
    pub(crate) fn names_memory(&self) -> u64 {
        costs::list_bytes(0, self.core.memory().used(Use::Users))
    }

    /// Returns the names of all users.
    pub(crate) async fn user_list(
        &self,
        caller: &Caller,
        _request: pb::AuthUserListRequest,
    ) -> Result<pb::AuthUserListResponse, ApiError> {
        let store = self.check_query(caller, |_, _| false).await?;
        Ok(pb::AuthUserListResponse { header: self.core.current_header(), users: store.user_names() })
    }

    /// Removes a user.
    pub(crate) async fn user_delete(
        &self,
        caller: &Caller,
        request: pb::AuthUserDeleteRequest,
    ) -> Result<pb::AuthUserDeleteResponse, ApiError> {
        let header = self.change(caller, Request::AuthUserDelete(request)).await?;
        Ok(pb::AuthUserDeleteResponse { header })
    }

    /// Sets a user's password.
    pub(crate) async fn user_change_password(
        &self,
        caller: &Caller,
        mut request: pb::AuthUserChangePasswordRequest,
    ) -> Result<pb::AuthUserChangePasswordResponse, ApiError> {
        self.core.require_admin(caller)?;
        let password = Zeroizing::new(std::mem::take(&mut request.password));
        request.hashed_password = self.passwords.hash(password).await?;
        let header = self.change(caller, Request::AuthUserChangePassword(request)).await?;
        Ok(pb::AuthUserChangePasswordResponse { header })
    }

    /// Grants a role to a user.
    pub(crate) async fn user_grant_role(
        &self,
        caller: &Caller,
        request: pb::AuthUserGrantRoleRequest,
    ) -> Result<pb::AuthUserGrantRoleResponse, ApiError> {
        let header = self.change(caller, Request::AuthUserGrantRole(request)).await?;
        Ok(pb::AuthUserGrantRoleResponse { header })
    }

    /// Revokes a role from a user.
    pub(crate) async fn user_revoke_role(
        &self,
        caller: &Caller,
        request: pb::AuthUserRevokeRoleRequest,
    ) -> Result<pb::AuthUserRevokeRoleResponse, ApiError> {
        let header = self.change(caller, Request::AuthUserRevokeRole(request)).await?;
        Ok(pb::AuthUserRevokeRoleResponse { header })
    }

    /// Adds a role.
    pub(crate) async fn role_add(
        &self,
        caller: &Caller,
        request: pb::AuthRoleAddRequest,
    ) -> Result<pb::AuthRoleAddResponse, ApiError> {
        auth::check_role_name(&request.name)?;
        let header = self.change(caller, Request::AuthRoleAdd(request)).await?;
        Ok(pb::AuthRoleAddResponse { header })
    }

    /// Returns the permissions of a role. Every user may query the roles that it has.
    pub(crate) async fn role_get(
        &self,
        caller: &Caller,
        request: pb::AuthRoleGetRequest,
    ) -> Result<pb::AuthRoleGetResponse, ApiError> {
        let store = self.check_query(caller, |store, user| store.has_role(user, &request.role)).await?;
        Ok(pb::AuthRoleGetResponse { header: self.core.current_header(), perm: store.permissions_of(&request.role)? })
    }

    /// Returns the names of all roles.
    pub(crate) async fn role_list(
        &self,
        caller: &Caller,
        _request: pb::AuthRoleListRequest,
    ) -> Result<pb::AuthRoleListResponse, ApiError> {
        let store = self.check_query(caller, |_, _| false).await?;
        Ok(pb::AuthRoleListResponse { header: self.core.current_header(), roles: store.role_names() })
    }

    /// Removes a role.
    pub(crate) async fn role_delete(
        &self,
        caller: &Caller,
        request: pb::AuthRoleDeleteRequest,
    ) -> Result<pb::AuthRoleDeleteResponse, ApiError> {
        let header = self.change(caller, Request::AuthRoleDelete(request)).await?;
        Ok(pb::AuthRoleDeleteResponse { header })
    }

    /// Grants a permission to a role.
    pub(crate) async fn role_grant_permission(
        &self,
        caller: &Caller,
        request: pb::AuthRoleGrantPermissionRequest,
    ) -> Result<pb::AuthRoleGrantPermissionResponse, ApiError> {
        request.perm.as_ref().map_or(Ok(()), auth::check_permission)?;
        let header = self.change(caller, Request::AuthRoleGrantPermission(request)).await?;
        Ok(pb::AuthRoleGrantPermissionResponse { header })
    }

    /// Revokes a permission from a role.
    pub(crate) async fn role_revoke_permission(
        &self,
        caller: &Caller,
        request: pb::AuthRoleRevokePermissionRequest,
    ) -> Result<pb::AuthRoleRevokePermissionResponse, ApiError> {
        let header = self.change(caller, Request::AuthRoleRevokePermission(request)).await?;
        Ok(pb::AuthRoleRevokePermissionResponse { header })
    }

    /// Proposes a change of users or roles and returns the response header.
    async fn change(&self, caller: &Caller, request: Request) -> Result<Option<pb::ResponseHeader>, ApiError> {
        let change = AuditedChange::of_auth(&self.core, caller, &request);
        let mut applied = self.core.propose(caller, request).await;
        if self.core.members.follow.is_active() {
            // The gate refuses the change before its permission is checked, but etcd reports a missing permission.
            applied = applied.map_err(|refusal| self.core.require_admin(caller).err().unwrap_or(refusal));
        }
        change.end(None, applied.as_ref().err());
        let Applied::AuthChanged(mut header) = applied?.response else {
            return Err(wrong_outcome("change of users or roles"));
        };
        self.core.complete(&mut header);
        Ok(header)
    }

    /// Waits for a read index, then checks that the caller may read users and roles. Admins always may, other users
    /// only if `is_permitted` returns true for their name.
    async fn check_query(
        &self,
        caller: &Caller,
        is_permitted: impl FnOnce(&AuthStore, &str) -> bool,
    ) -> Result<&AuthStore, ApiError> {
        let store = &self.core.confirm(WorkKind::ReadUsers).await?.auth;
        let Identity { user, .. } = self.core.identify(caller)?;
        match store.check_admin(&user) {
            Err(ApiError::PermissionDenied) if is_permitted(store, &user) => store.check_user(&user)?,
            outcome => outcome?,
        }
        Ok(store)
    }
}
