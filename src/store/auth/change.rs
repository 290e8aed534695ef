//! Changes of users and roles, one method per command.
//!
//! A change that is refused has no effect. The caller must store the returned writes together with the log entry of the
//! command.
//!
//! Errors, the order of the checks, and changes without an effect (such as granting a role twice) match etcd. The
//! [`limits`] do not exist in etcd and are checked last.

use bytes::Bytes;
use prost::Message as _;

use super::{
    AuthStore, ROOT, Tokens, limits,
    permissions::range_of,
    tables::{RoleEntry, UserEntry},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            authpb::{Permission, Role, User, UserAddOptions},
            etcdserverpb as pb,
        },
    },
    store::mvcc::BucketWrite,
};

type Writes = Vec<BucketWrite>;

impl AuthStore {
    /// Enables authentication. Fails unless the user `root` exists and has the role `root`.
    pub(crate) fn enable(&self) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if tables.enabled {
            return Ok(Writes::new());
        }
        let root = tables.users.get(ROOT).ok_or(ApiError::RootUserNotExist)?;
        if !root.has_role(ROOT) {
            return Err(ApiError::RootRoleNotExist);
        }
        tables.enabled = true;
        self.bump_generation();
        Ok(vec![tables.enabled_write()])
    }

    /// Disables authentication and invalidates all tokens.
    pub(crate) fn disable(&self) -> Writes {
        let mut tables = self.tables.write();
        if !tables.enabled {
            return Writes::new();
        }
        tables.enabled = false;
        let revision = tables.revision + 1;
        tables.users.values_mut().for_each(|user| user.credentials_revision = revision);
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.drop_all();
        }
        self.bump_generation();
        vec![tables.enabled_write(), tables.next_revision()]
    }

    /// Assigns a random token to a user whose password was checked at the auth revision `checked_at`.
    pub(crate) fn assign_token(&self, user: &str, token: &str, checked_at: u64) -> Result<(), ApiError> {
        let tables = self.tables.read();
        if !tables.enabled {
            return Err(ApiError::AuthNotEnabled);
        }
        // The password may have changed since the check.
        if checked_at != tables.revision {
            return Err(ApiError::AuthOldRevision);
        }
        if !tables.users.contains_key(user) {
            return Err(ApiError::AuthFailed);
        }
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.assign(token, user);
        }
        Ok(())
    }

    /// Adds a user with a hashed password, or without a password. A password in clear text is ignored.
    pub(crate) fn user_add(&self, request: &pb::AuthUserAddRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if request.name.is_empty() {
            return Err(ApiError::UserEmpty);
        }
        if tables.users.contains_key(&request.name) {
            return Err(ApiError::UserExists);
        }
        limits::check_user_name(&request.name)?;
        let no_password = request.options.as_ref().is_some_and(|options| options.no_password);
        let password = if no_password { Vec::new() } else { hash_of(&request.hashed_password)? };
        limits::check_total(tables.total_bytes, request.name.len() + password.len())?;
        let record = User {
            name: request.name.clone().into(),
            password: password.into(),
            roles: Vec::new(),
            options: Some(UserAddOptions { no_password }),
        };
        let credentials_revision = tables.revision + 1;
        tables.users.insert(request.name.clone(), UserEntry::new(record, credentials_revision));
        self.bump_generation();
        Ok(vec![tables.user_write(&request.name), tables.next_revision()])
    }

    /// Removes a user and invalidates its tokens. Fails for `root` while authentication is on.
    pub(crate) fn user_delete(&self, request: &pb::AuthUserDeleteRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if tables.enabled && request.name == ROOT {
            return Err(ApiError::InvalidAuthManagement);
        }
        let write = tables.remove_user(&request.name)?;
        self.drop_tokens_of(&request.name);
        self.bump_generation();
        Ok(vec![write, tables.next_revision()])
    }

    /// Sets the hashed password of a user and invalidates its tokens. A user that was added without a password stays
    /// without one, as in etcd.
    pub(crate) fn user_change_password(&self, request: &pb::AuthUserChangePasswordRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        let credentials_revision = tables.revision + 1;
        let user = tables.users.get_mut(&request.name).ok_or(ApiError::UserNotFound)?;
        if !user.has_no_password() {
            user.record.password = hash_of(&request.hashed_password)?.into();
        }
        user.credentials_revision = credentials_revision;
        self.drop_tokens_of(&request.name);
        self.bump_generation();
        Ok(vec![tables.user_write(&request.name), tables.next_revision()])
    }

    /// Grants a role to a user. The role must exist, except for `root`.
    pub(crate) fn user_grant_role(&self, request: &pb::AuthUserGrantRoleRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if !tables.users.contains_key(&request.user) {
            return Err(ApiError::UserNotFound);
        }
        if request.role != ROOT && !tables.roles.contains_key(&request.role) {
            return Err(ApiError::RoleNotFound);
        }
        let total_bytes = tables.total_bytes;
        let user = tables.users.get_mut(&request.user).ok_or(ApiError::UserNotFound)?;
        let Err(index) = user.record.roles.binary_search(&request.role) else { return Ok(Writes::new()) };
        limits::check_user(user.record.roles.len(), user.record.encoded_len(), request.role.len())?;
        limits::check_total(total_bytes, request.role.len())?;
        user.record.roles.insert(index, request.role.clone());
        self.bump_generation();
        Ok(vec![tables.user_write(&request.user), tables.next_revision()])
    }

    /// Revokes a role of a user. Fails for the role `root` of the user `root` while authentication is on.
    pub(crate) fn user_revoke_role(&self, request: &pb::AuthUserRevokeRoleRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if tables.enabled && request.name == ROOT && request.role == ROOT {
            return Err(ApiError::InvalidAuthManagement);
        }
        let user = tables.users.get_mut(&request.name).ok_or(ApiError::UserNotFound)?;
        if !user.has_role(&request.role) {
            return Err(ApiError::RoleNotGranted);
        }
        user.record.roles.retain(|role| *role != request.role);
        self.bump_generation();
        Ok(vec![tables.user_write(&request.name), tables.next_revision()])
    }

    /// Adds a role without permissions.
    pub(crate) fn role_add(&self, request: &pb::AuthRoleAddRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if request.name.is_empty() {
            return Err(ApiError::RoleEmpty);
        }
        if tables.roles.contains_key(&request.name) {
            return Err(ApiError::RoleExists);
        }
        limits::check_role_name(&request.name)?;
        limits::check_total(tables.total_bytes, request.name.len())?;
        let role = Role { name: request.name.clone().into(), key_permission: Vec::new() };
        tables.roles.insert(request.name.clone(), RoleEntry::new(role));
        self.bump_generation();
        Ok(vec![tables.role_write(&request.name), tables.next_revision()])
    }

    /// Removes a role, and revokes it from all users. Fails for `root` while authentication is on.
    pub(crate) fn role_delete(&self, request: &pb::AuthRoleDeleteRequest) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        if tables.enabled && request.role == ROOT {
            return Err(ApiError::InvalidAuthManagement);
        }
        let mut writes = vec![tables.remove_role(&request.role)?];
        let mut names = Vec::new();
        for (name, user) in tables.users.iter_mut().filter(|(_, user)| user.has_role(&request.role)) {
            user.record.roles.retain(|role| *role != request.role);
            names.push(name.clone());
        }
        writes.extend(names.iter().map(|name| tables.user_write(name)));
        writes.push(tables.next_revision());
        self.bump_generation();
        Ok(writes)
    }

    /// Grants a permission to a role. Replaces an existing permission for the same range.
    pub(crate) fn role_grant_permission(
        &self,
        request: &pb::AuthRoleGrantPermissionRequest,
    ) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        let permission = request.perm.as_ref().ok_or(ApiError::PermissionNotGiven)?;
        if permission.key.is_empty() || range_of(permission).is_empty() {
            return Err(ApiError::InvalidAuthManagement);
        }
        let total_bytes = tables.total_bytes;
        let role = &mut tables.roles.get_mut(&request.name).ok_or(ApiError::RoleNotFound)?.record;
        limits::check_permission(permission)?;
        let same = |other: &Permission| other.key == permission.key && other.range_end == permission.range_end;
        match role.key_permission.iter_mut().find(|granted| same(granted)) {
            Some(granted) => granted.perm_type = permission.perm_type,
            None => {
                limits::check_role(role.key_permission.len(), role.encoded_len(), permission.encoded_len())?;
                limits::check_total(total_bytes, permission.encoded_len())?;
                let index = role.key_permission.partition_point(|other| other.key <= permission.key);
                role.key_permission.insert(index, copy_of(permission));
            }
        }
        self.bump_generation();
        Ok(vec![tables.role_write(&request.name), tables.next_revision()])
    }

    /// Revokes a permission of a role. The range in the request must be exactly the range of the permission.
    pub(crate) fn role_revoke_permission(
        &self,
        request: &pb::AuthRoleRevokePermissionRequest,
    ) -> Result<Writes, ApiError> {
        let mut tables = self.tables.write();
        let role = &mut tables.roles.get_mut(&request.role).ok_or(ApiError::RoleNotFound)?.record;
        let granted = role.key_permission.len();
        role.key_permission.retain(|other| other.key != request.key || other.range_end != request.range_end);
        if role.key_permission.len() == granted {
            return Err(ApiError::PermissionNotGranted);
        }
        self.bump_generation();
        Ok(vec![tables.role_write(&request.role), tables.next_revision()])
    }

    pub(super) fn drop_tokens_of(&self, user: &str) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.drop_user(user);
        }
    }
}

/// Copies a permission. A clone would share the buffer of the whole log entry, and keep it in memory.
fn copy_of(permission: &Permission) -> Permission {
    Permission {
        perm_type: permission.perm_type,
        key: Bytes::copy_from_slice(&permission.key),
        range_end: Bytes::copy_from_slice(&permission.range_end),
    }
}

/// Decodes the hash of a password, which is base64 as in etcd's commands.
fn hash_of(encoded: &str) -> Result<Vec<u8>, ApiError> {
    let hash = base64_simd::STANDARD.decode_to_vec(encoded);
    let hash = hash.map_err(|_| ApiError::Internal("a password must be hashed before it is proposed".into()))?;
    limits::check_password_hash(&hash)?;
    Ok(hash)
}
