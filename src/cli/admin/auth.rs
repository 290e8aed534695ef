//! `revgate user`, `revgate role` and `revgate auth`.

use std::ffi::OsString;

use clap::{Subcommand, ValueEnum};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::cli::{
    client::{Bytes, Client, CommandError, Empty, base64, read_password, read_piped_password},
    keys::{Target, columns, shown, write, write_json},
    terminal,
};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum UserAction {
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
pub(in crate::cli) enum RoleAction {
    /// List roles, or the permissions of a role.
    Ls { name: Option<String> },
    /// Create a role.
    Add { name: String },
    /// Delete a role.
    Del { name: String },
    /// Allow a role to use a key, or a folder if the name ends in a slash. An empty name stands for all keys.
    Grant {
        name: String,
        permission: Permission,
        #[arg(value_name = "KEY")]
        target: OsString,
    },
    /// Take the permission for a key or a folder from a role.
    Revoke {
        name: String,
        #[arg(value_name = "KEY")]
        target: OsString,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum AuthAction {
    /// Show if clients have to log in.
    Ls,
    /// Require clients to log in. This needs a user root with the role root.
    Enable,
    /// Stop requiring clients to log in. Every client can then read and change all data.
    Disable,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "UPPERCASE")]
#[value(rename_all = "lower")]
pub(in crate::cli) enum Permission {
    #[default]
    Read,
    Write,
    ReadWrite,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Names {
    users: Vec<String>,
    roles: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Role {
    perm: Vec<RolePermission>,
}

#[derive(Deserialize)]
#[serde(default)]
struct RolePermission {
    #[serde(rename = "permType")]
    kind: Permission,
    key: Bytes,
    range_end: Bytes,
}

impl Default for RolePermission {
    fn default() -> RolePermission {
        RolePermission { kind: Permission::Read, key: Bytes(Vec::new()), range_end: Bytes(Vec::new()) }
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuthStatus {
    enabled: bool,
}

impl Permission {
    fn name(self) -> &'static str {
        match self {
            Permission::Read => "read",
            Permission::Write => "write",
            Permission::ReadWrite => "readwrite",
        }
    }
}

pub(super) async fn run_user(client: &Client, action: UserAction, is_json: bool) -> Result<(), CommandError> {
    let (path, body) = match action {
        UserAction::Ls { name: None } => {
            let users: Names = client.call("/v3/auth/user/list", &json!({})).await?;
            return list("user", &users.users, is_json);
        }
        UserAction::Ls { name: Some(name) } => {
            let user: Names = client.call("/v3/auth/user/get", &json!({ "name": name })).await?;
            return list("role", &user.roles, is_json);
        }
        UserAction::Add { name, no_password: true } => {
            ("/v3/auth/user/add", json!({ "name": name, "options": { "no_password": true } }))
        }
        UserAction::Add { name, .. } => {
            let password = new_password(&name)?;
            ("/v3/auth/user/add", json!({ "name": name, "password": password }))
        }
        UserAction::Password { name } => {
            let password = new_password(&name)?;
            ("/v3/auth/user/changepw", json!({ "name": name, "password": password }))
        }
        UserAction::Del { name } => ("/v3/auth/user/delete", json!({ "name": name })),
        UserAction::Grant { name, role } => ("/v3/auth/user/grant", json!({ "user": name, "role": role })),
        UserAction::Revoke { name, role } => ("/v3/auth/user/revoke", json!({ "name": name, "role": role })),
    };
    change(client, path, &body).await
}

pub(super) async fn run_role(client: &Client, action: RoleAction, is_json: bool) -> Result<(), CommandError> {
    let (path, body) = match action {
        RoleAction::Ls { name: None } => {
            let roles: Names = client.call("/v3/auth/role/list", &json!({})).await?;
            return list("role", &roles.roles, is_json);
        }
        RoleAction::Ls { name: Some(name) } => {
            let role: Role = client.call("/v3/auth/role/get", &json!({ "role": name })).await?;
            return list_permissions(&role.perm, is_json);
        }
        RoleAction::Add { name } => ("/v3/auth/role/add", json!({ "name": name })),
        RoleAction::Del { name } => ("/v3/auth/role/delete", json!({ "role": name })),
        RoleAction::Grant { name, permission, target } => {
            let mut granted = Target::new(&target).range_json();
            granted["permType"] = permission.name().to_uppercase().into();
            ("/v3/auth/role/grant", json!({ "name": name, "perm": granted }))
        }
        RoleAction::Revoke { name, target } => {
            let mut revoked = Target::new(&target).range_json();
            revoked["role"] = name.into();
            ("/v3/auth/role/revoke", revoked)
        }
    };
    change(client, path, &body).await
}

pub(super) async fn run_auth(client: &Client, action: AuthAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        AuthAction::Ls => {
            let AuthStatus { enabled } = client.call("/v3/auth/status", &json!({})).await?;
            if is_json {
                return Ok(write_json(&json!({ "enabled": enabled }))?);
            }
            Ok(write(if enabled { b"enabled\n" } else { b"disabled\n" })?)
        }
        AuthAction::Enable => change(client, "/v3/auth/enable", &json!({})).await,
        AuthAction::Disable => change(client, "/v3/auth/disable", &json!({})).await,
    }
}

async fn change(client: &Client, path: &str, body: &Value) -> Result<(), CommandError> {
    let Empty {} = client.call_once(path, body).await?;
    Ok(())
}

fn list(kind: &str, names: &[String], is_json: bool) -> Result<(), CommandError> {
    for name in names {
        if is_json { write_json(&json!({ kind: name })) } else { write((terminal::field(name) + "\n").as_bytes()) }?;
    }
    Ok(())
}

fn list_permissions(permissions: &[RolePermission], is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for RolePermission { kind, key, range_end } in permissions {
        if is_json {
            let range = json!({ "permission": kind.name(), "key64": base64(key), "range_end64": base64(range_end) });
            write_json(&range)?;
        } else {
            rows.push([kind.name().to_owned(), range_name(key, range_end)]);
        }
    }
    Ok(write(columns(["PERMISSION", "KEY"], rows).as_bytes())?)
}

/// Formats a range: a key or a folder by its name, and any other range by its start and end.
fn range_name(key: &[u8], range_end: &[u8]) -> String {
    let (all_keys, all_end) = Target::all().range();
    if range_end.is_empty() || Target::of(key).range().1 == range_end {
        shown(key)
    } else if (key, range_end) == (&all_keys, &all_end) {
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
