//! Executes commands that assign tokens, or change users and roles.

use super::{Applied, Failure, FatalCause, ReplicatedState, header};
use crate::base::{
    error::ApiError,
    proto::{
        etcdserverpb::AuthenticateResponse,
        revgatepb::{InternalAuthenticateRequest, RequestHeader, command::Request},
    },
};

/// Assigns a token to a user whose password was checked. `index` is the log index of the command and part of the token.
pub(super) fn authenticate(
    state: &ReplicatedState,
    index: u64,
    checked: Option<&RequestHeader>,
    request: &InternalAuthenticateRequest,
) -> Result<Applied, ApiError> {
    let checked_at = checked.map_or(0, |header| header.auth_revision);
    let token = format!("{}.{index}", request.simple_token);
    state.auth.assign_token(&request.name, &token, checked_at)?;
    Ok(Applied::Authenticated(AuthenticateResponse { header: header(state.store.revision()), token }))
}

pub(super) fn change(state: &ReplicatedState, request: &Request) -> Result<Applied, Failure> {
    let auth = &state.auth;
    let writes = match request {
        Request::AuthEnable(_) => auth.enable()?,
        Request::AuthDisable(_) => auth.disable(),
        Request::AuthUserAdd(request) => auth.user_add(request)?,
        Request::AuthUserDelete(request) => auth.user_delete(request)?,
        Request::AuthUserChangePassword(request) => auth.user_change_password(request)?,
        Request::AuthUserGrantRole(request) => auth.user_grant_role(request)?,
        Request::AuthUserRevokeRole(request) => auth.user_revoke_role(request)?,
        Request::AuthRoleAdd(request) => auth.role_add(request)?,
        Request::AuthRoleDelete(request) => auth.role_delete(request)?,
        Request::AuthRoleGrantPermission(request) => auth.role_grant_permission(request)?,
        Request::AuthRoleRevokePermission(request) => auth.role_revoke_permission(request)?,
        // Queries do not go through the log.
        _ => return Err(Failure::Fatal(FatalCause::UnknownCommand)),
    };
    state.store.stage(writes);
    Ok(Applied::AuthChanged(header(state.store.revision())))
}
