//! `revgate role bind` and `unbind`.
//!
//! A binding without roles permits nothing. It stays, because a delete could remove a role that was just granted.

use clap::{Args, builder::NonEmptyStringValueParser};

use crate::{
    base::{
        error::ApiError,
        proto::{authpb::UserAddOptions, etcdserverpb as pb},
    },
    cli::client::{Client, CommandError},
    store::auth::{
        ROOT,
        oidc::{BINDING_PREFIX, service_account_subject},
    },
};

/// The subject of OIDC tokens.
#[derive(Args, Clone, Debug)]
#[group(required = true, multiple = false)]
pub(in crate::cli) struct Subject<const LAZY: bool = true> {
    /// Service account of Kubernetes.
    #[arg(long, value_name = "NAMESPACE/NAME", value_parser = service_account_subject)]
    service_account: Option<String>,

    /// Claim `sub` of the tokens.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    subject: Option<String>,
}

impl Subject {
    fn user(self) -> String {
        format!("{BINDING_PREFIX}{}", self.service_account.or(self.subject).unwrap_or_default())
    }
}

pub(super) async fn bind(client: &Client, role: String, subject: Subject) -> Result<(), CommandError> {
    if role != ROOT {
        let _: pb::AuthRoleGetResponse =
            client.call("/v3/auth/role/get", &pb::AuthRoleGetRequest { role: role.clone() }).await?;
    }
    let (user, options) = (subject.user(), Some(UserAddOptions { no_password: true }));
    let add = pb::AuthUserAddRequest { name: user.clone(), options, ..Default::default() };
    match client.change("/v3/auth/user/add", &add).await {
        Err(error) if error.is(&ApiError::UserExists) => {}
        added => added?,
    }
    Ok(client.change("/v3/auth/user/grant", &pb::AuthUserGrantRoleRequest { user, role }).await?)
}

pub(super) async fn unbind(client: &Client, role: String, subject: Subject) -> Result<(), CommandError> {
    let name = subject.user();
    let revoke = pb::AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() };
    match client.change("/v3/auth/user/revoke", &revoke).await {
        Err(error) if error.is(&ApiError::UserNotFound) || error.is(&ApiError::RoleNotGranted) => {
            let list = client.adviser.command("user ls");
            Err(CommandError::Failed(format!("{name:?} is not bound to the role {role:?}: see `{list}`")))
        }
        revoked => Ok(revoked?),
    }
}
