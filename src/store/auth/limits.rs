//! Limits of the users and roles that a member stores.
//!
//! The apply loop checks every limit. A committed command is applied again after a crash and must have the same outcome
//! each time, so the limits are constants, not settings. The `service` module also checks the limits that need no state
//! before a command is proposed.
//!
//! Existing records that exceed a limit, from an older version or from etcd, are still loaded. They can be read,
//! reduced and deleted.

use crate::{
    base::{error::ApiError, proto::authpb::Permission},
    store::bolt,
};

/// Maximum length of the name of a user or a role, in bytes. Names are keys of the backend file.
pub(crate) const NAME_BYTES_MAX: usize = 1024;
/// Maximum length of a password hash, in bytes. A bcrypt hash has 60.
pub(super) const PASSWORD_HASH_BYTES_MAX: usize = 256;
/// Maximum length of the key and of the range end of a permission, in bytes.
pub(super) const PERMISSION_KEY_BYTES_MAX: usize = 32 * 1024;
pub(crate) const ROLES_PER_USER_MAX: usize = 1_000;
pub(crate) const PERMISSIONS_PER_ROLE_MAX: usize = 10_000;
/// Maximum size of the record of a user or a role, in bytes. Each change writes the whole record.
pub(crate) const RECORD_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of all users and roles together, in bytes. Each item counts with an additional [`ITEM_OVERHEAD_BYTES`].
pub(crate) const TOTAL_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Memory overhead of each user, role, granted role and granted permission, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 256;
/// Maximum size of the field number and the length that precede a list item in a record, in bytes.
const FIELD_HEAD_BYTES_MAX: usize = 6;

const _: () = assert!(NAME_BYTES_MAX <= bolt::KEY_BYTES_MAX && RECORD_BYTES_MAX <= bolt::VALUE_BYTES_MAX);

/// Checks the name of a user that is to be added.
pub(crate) fn check_user_name(name: &str) -> Result<(), ApiError> {
    check("the name of the user", "bytes", name.len(), NAME_BYTES_MAX)
}

/// Checks the name of a role that is to be added.
pub(crate) fn check_role_name(name: &str) -> Result<(), ApiError> {
    check("the name of the role", "bytes", name.len(), NAME_BYTES_MAX)
}

/// Checks the keys of a permission that is to be granted.
pub(crate) fn check_permission(permission: &Permission) -> Result<(), ApiError> {
    check("the key of the permission", "bytes", permission.key.len(), PERMISSION_KEY_BYTES_MAX)?;
    check("the range end of the permission", "bytes", permission.range_end.len(), PERMISSION_KEY_BYTES_MAX)
}

pub(super) fn check_password_hash(hash: &[u8]) -> Result<(), ApiError> {
    check("the hash of the password", "bytes", hash.len(), PASSWORD_HASH_BYTES_MAX)
}

/// Checks that a role of `added_bytes` can be added to a user with `roles` roles and a record of `record_bytes`.
pub(super) fn check_user(roles: usize, record_bytes: usize, added_bytes: usize) -> Result<(), ApiError> {
    check("the list of the user's roles", "entries", roles + 1, ROLES_PER_USER_MAX)?;
    check("the record of the user", "bytes", record_bytes + added_bytes + FIELD_HEAD_BYTES_MAX, RECORD_BYTES_MAX)
}

/// Checks that a permission of `added_bytes` can be added to a role with `permissions` permissions and a record of
/// `record_bytes`.
pub(super) fn check_role(permissions: usize, record_bytes: usize, added_bytes: usize) -> Result<(), ApiError> {
    check("the list of the role's permissions", "entries", permissions + 1, PERMISSIONS_PER_ROLE_MAX)?;
    check("the record of the role", "bytes", record_bytes + added_bytes + FIELD_HEAD_BYTES_MAX, RECORD_BYTES_MAX)
}

/// Checks that an item of `added_bytes` can be added if all users and roles take `total_bytes`.
pub(super) fn check_total(total_bytes: usize, added_bytes: usize) -> Result<(), ApiError> {
    let bytes = total_bytes + added_bytes + FIELD_HEAD_BYTES_MAX + ITEM_OVERHEAD_BYTES;
    check("the total of all users and roles", "bytes", bytes, TOTAL_BYTES_MAX)
}

/// Returns the size that a record of `record_bytes` with `items` list items adds to the total.
pub(crate) fn counted_bytes(record_bytes: usize, items: usize) -> usize {
    record_bytes + (1 + items) * ITEM_OVERHEAD_BYTES
}

fn check(item: &str, unit: &str, size: usize, size_max: usize) -> Result<(), ApiError> {
    if size <= size_max {
        return Ok(());
    }
    Err(ApiError::LimitExceeded(format!("{item} would have {size} {unit}, and at most {size_max} are allowed")))
}
