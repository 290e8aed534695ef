//! `revgate user`, `revgate role` and `revgate auth`.

use std::ffi::OsString;

use base64_simd::STANDARD;
use clap::{Subcommand, ValueEnum};
use serde_json::json;

use super::bindings::{Subject, bind, unbind};
use crate::{
    base::proto::{
        authpb::{self, UserAddOptions},
        etcdserverpb as pb,
    },
    cli::{
        client::{Client, CommandError, read_password, read_piped_password},
        keys::{Target, columns, hint_at_folder, shown, write_json},
        output::{terminal, write},
    },
};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum UserAction<const LAZY: bool = true> {
    /// List users, or the roles of a user.
    Ls { name: Option<String> },
    /// Create a user. The password is read from the terminal, or from the first line of standard input.
    Add {
        name: String,
        /// Allow the user to log in only with a client certificate.
        #[arg(long)]
        no_password: bool,
    },
    /// Change the password of a user. It is read from the terminal, or from the first line of standard input.
    Password { name: String },
    /// Delete a user.
    Del { name: String },
    /// Give a role to a user.
    Grant { name: String, role: String },
    /// Take a role from a user.
    Revoke { name: String, role: String },
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum RoleAction<const LAZY: bool = true> {
    /// List roles, or the permissions of a role.
    Ls { name: Option<String> },
    /// Create a role.
    Add { name: String },
    /// Delete a role.
    Del { name: String },
    /// Allow a role to use a key, or a folder if the name ends in a slash.
    Grant {
        name: String,
        permission: Permission,
        #[arg(value_name = "KEY")]
        target: OsString,
        /// Accept an empty name, which stands for all keys of the store.
        #[arg(long)]
        all_keys: bool,
    },
    /// Take the permission for a key or a folder from a role.
    Revoke {
        name: String,
        #[arg(value_name = "KEY")]
        target: OsString,
    },
    /// Give a role to a service account, or to another subject of the OIDC issuer.
    Bind {
        name: String,
        #[command(flatten)]
        subject: Subject,
    },
    /// Take a role from a service account or a subject.
    Unbind {
        name: String,
        #[command(flatten)]
        subject: Subject,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum AuthAction<const LAZY: bool = true> {
    /// Show if clients have to log in.
    Ls,
    /// Require clients to log in. This needs a user root with the role root.
    Enable,
    /// Stop requiring clients to log in. Every client can then read and change all data.
    Disable,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "lower")]
pub(in crate::cli) enum Permission {
    Read = authpb::permission::Type::Read as isize,
    Write = authpb::permission::Type::Write as isize,
    ReadWrite = authpb::permission::Type::Readwrite as isize,
}

pub(super) async fn run_user(client: &Client, action: UserAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        UserAction::Ls { name: None } => {
            let all: pb::AuthUserListResponse = client.call("/v3/auth/user/list", &pb::AuthUserListRequest {}).await?;
            list("user", &all.users, is_json)?;
        }
        UserAction::Ls { name: Some(name) } => {
            let user: pb::AuthUserGetResponse =
                client.call("/v3/auth/user/get", &pb::AuthUserGetRequest { name }).await?;
            list("role", &user.roles, is_json)?;
        }
        UserAction::Add { name, no_password } => {
            let password = if no_password { String::new() } else { new_password(&name)? };
            let options = no_password.then_some(UserAddOptions { no_password });
            let request = pb::AuthUserAddRequest { name, password, options, ..Default::default() };
            client.change("/v3/auth/user/add", &request).await?;
        }
        UserAction::Password { name } => {
            let request =
                pb::AuthUserChangePasswordRequest { password: new_password(&name)?, name, ..Default::default() };
            client.change("/v3/auth/user/changepw", &request).await?;
        }
        UserAction::Del { name } => client.change("/v3/auth/user/delete", &pb::AuthUserDeleteRequest { name }).await?,
        UserAction::Grant { name, role } => {
            client.change("/v3/auth/user/grant", &pb::AuthUserGrantRoleRequest { user: name, role }).await?;
        }
        UserAction::Revoke { name, role } => {
            client.change("/v3/auth/user/revoke", &pb::AuthUserRevokeRoleRequest { name, role }).await?;
        }
    }
    Ok(())
}

pub(super) async fn run_role(client: &Client, action: RoleAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        RoleAction::Ls { name: None } => {
            let all: pb::AuthRoleListResponse = client.call("/v3/auth/role/list", &pb::AuthRoleListRequest {}).await?;
            list("role", &all.roles, is_json)?;
        }
        RoleAction::Ls { name: Some(role) } => {
            let role: pb::AuthRoleGetResponse =
                client.call("/v3/auth/role/get", &pb::AuthRoleGetRequest { role }).await?;
            list_permissions(&role.perm, is_json)?;
        }
        RoleAction::Add { name } => client.change("/v3/auth/role/add", &pb::AuthRoleAddRequest { name }).await?,
        RoleAction::Bind { name, subject } => bind(client, name, subject).await?,
        RoleAction::Unbind { name, subject } => unbind(client, name, subject).await?,
        RoleAction::Del { name } => {
            client.change("/v3/auth/role/delete", &pb::AuthRoleDeleteRequest { role: name }).await?
        }
        RoleAction::Grant { name, permission, target, all_keys } => {
            Target::new(&target).check_named(all_keys)?;
            hint_at_folder(client, &Target::new(&target)).await;
            let (key, range_end) = Target::new(&target).range();
            let perm = Some(authpb::Permission { perm_type: permission as i32, key, range_end });
            client.change("/v3/auth/role/grant", &pb::AuthRoleGrantPermissionRequest { name, perm }).await?;
        }
        RoleAction::Revoke { name: role, target } => {
            let (key, range_end) = Target::new(&target).range();
            client
                .change("/v3/auth/role/revoke", &pb::AuthRoleRevokePermissionRequest { role, key, range_end })
                .await?;
        }
    }
    Ok(())
}

pub(super) async fn run_auth(client: &Client, action: AuthAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        AuthAction::Ls => {
            let pb::AuthStatusResponse { enabled, .. } =
                client.call("/v3/auth/status", &pb::AuthStatusRequest {}).await?;
            if is_json {
                return Ok(write_json(&json!({ "enabled": enabled }))?);
            }
            Ok(write(if enabled { b"enabled\n" } else { b"disabled\n" })?)
        }
        AuthAction::Enable => Ok(client.change("/v3/auth/enable", &pb::AuthEnableRequest {}).await?),
        AuthAction::Disable => Ok(client.change("/v3/auth/disable", &pb::AuthDisableRequest {}).await?),
    }
}

fn list(kind: &str, names: &[String], is_json: bool) -> Result<(), CommandError> {
    for name in names {
        if is_json { write_json(&json!({ kind: name })) } else { write((terminal::field(name) + "\n").as_bytes()) }?;
    }
    Ok(())
}

fn list_permissions(permissions: &[authpb::Permission], is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for permission @ authpb::Permission { key, range_end, .. } in permissions {
        let kind = permission.perm_type().as_str_name().to_lowercase();
        if is_json {
            let [key, range_end] = [key, range_end].map(|bytes| STANDARD.encode_to_string(bytes));
            write_json(&json!({ "permission": kind, "key64": key, "range_end64": range_end }))?;
        } else {
            rows.push([kind, range_name(key, range_end)]);
        }
    }
    Ok(write(columns(["PERMISSION", "KEY"], rows).as_bytes())?)
}

/// Formats a range: a key or a folder by its name, and any other range by its start and end.
fn range_name(key: &[u8], range_end: &[u8]) -> String {
    let (all_keys, all_end) = Target::all().range();
    if range_end.is_empty() || Target::of(key).range().1 == range_end {
        shown(key)
    } else if (key, range_end) == (&all_keys[..], &all_end[..]) {
        "(all keys)".to_owned()
    } else {
        format!("{} … {}", shown(key), shown(range_end))
    }
}

/// Asks for a new password on a terminal, or reads it from standard input.
fn new_password(name: &str) -> Result<String, CommandError> {
    if let Some(password) = read_password(&format!("New password of {name}: ")).map_err(CommandError::Failed)? {
        if password.is_empty() {
            return Err(CommandError::Failed("the password is empty, nothing was changed".into()));
        }
        let repeated = read_password("Again: ").map_err(CommandError::Failed)?;
        let differs = || CommandError::Failed("the passwords differ, nothing was changed".into());
        return (repeated.as_ref() == Some(&password)).then_some(password).ok_or_else(differs);
    }
    read_piped_password().map_err(CommandError::Failed)
}
