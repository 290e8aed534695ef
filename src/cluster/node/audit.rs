//! Log lines for failed logins, and for changes of users, roles, members and quotas, with their author.
//!
//! The member that received the request writes the line. The author is missing while authentication is disabled.

use super::{Caller, Core};
use crate::base::{error::ApiError, proto::revgatepb::command::Request};

/// Maximum length of an unverified name in the log, in characters.
const LOGGED_NAME_CHARS_MAX: usize = 100;

/// A change that is about to be made. Dropping it logs the change, so a client cannot hide one by disconnecting.
#[derive(Debug)]
pub(crate) struct AuditedChange {
    action: &'static str,
    author: Option<String>,
    user: Option<String>,
    role: Option<String>,
    member: Option<u64>,
    prefix: Option<String>,
    error: Option<ApiError>,
}

impl AuditedChange {
    /// Identifies the author before the change, which may end the author's login.
    pub(crate) fn begin(core: &Core, caller: &Caller, action: &'static str) -> AuditedChange {
        let author = core.identify(caller).ok().map(|identity| identity.user).filter(|user| !user.is_empty());
        AuditedChange {
            action,
            author,
            user: None,
            role: None,
            member: None,
            prefix: None,
            error: Some(ApiError::Canceled),
        }
    }

    pub(crate) fn of_auth(core: &Core, caller: &Caller, request: &Request) -> AuditedChange {
        let (action, user, role) = match request {
            Request::AuthEnable(_) => ("enable authentication", None, None),
            Request::AuthDisable(_) => ("disable authentication", None, None),
            Request::AuthUserAdd(add) => ("add user", Some(&add.name), None),
            Request::AuthUserDelete(delete) => ("delete user", Some(&delete.name), None),
            Request::AuthUserChangePassword(change) => ("change password", Some(&change.name), None),
            Request::AuthUserGrantRole(grant) => ("grant role", Some(&grant.user), Some(&grant.role)),
            Request::AuthUserRevokeRole(revoke) => ("revoke role", Some(&revoke.name), Some(&revoke.role)),
            Request::AuthRoleAdd(add) => ("add role", None, Some(&add.name)),
            Request::AuthRoleDelete(delete) => ("delete role", None, Some(&delete.role)),
            Request::AuthRoleGrantPermission(grant) => ("grant permission", None, Some(&grant.name)),
            Request::AuthRoleRevokePermission(revoke) => ("revoke permission", None, Some(&revoke.role)),
            _ => ("other", None, None),
        };
        let mut change = AuditedChange::begin(core, caller, action);
        (change.user, change.role) = (user.map(|name| shorten(name)), role.map(|name| shorten(name)));
        change
    }

    pub(crate) fn of_quota(core: &Core, caller: &Caller, prefix: &[u8], is_set: bool) -> AuditedChange {
        let mut change = AuditedChange::begin(core, caller, if is_set { "set quota" } else { "remove quota" });
        change.prefix = Some(shorten(&String::from_utf8_lossy(prefix)));
        change
    }

    /// Logs the change, unless it was refused. `member` is the id of the member that it concerns.
    pub(crate) fn end(mut self, member: Option<u64>, error: Option<&ApiError>) {
        (self.member, self.error) = (member, error.cloned());
    }
}

impl Drop for AuditedChange {
    fn drop(&mut self) {
        let AuditedChange { action, author, user, role, member, prefix, error } = &*self;
        let member = member.map(|id| format!("{id:x}"));
        match error {
            None => tracing::info!(action, author, user, role, member, prefix, "administrator made a change"),
            Some(error) if error.is_refusal() => {}
            Some(error) => {
                tracing::warn!(action, author, user, role, member, prefix, %error, "administrator may have made a change");
            }
        }
    }
}

/// Logs a login whose name or password is wrong.
pub(crate) fn login_failed(name: &str, error: &ApiError) {
    tracing::warn!(user = shorten(name), %error, "login failed");
}

fn shorten(name: &str) -> String {
    name.chars().take(LOGGED_NAME_CHARS_MAX).collect()
}
