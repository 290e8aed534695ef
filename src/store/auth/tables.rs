//! Tables of users and roles, and their format in the backend file. The buckets `authUsers` and `authRoles` hold
//! records by name. The bucket `auth` holds the auth revision and whether authentication is on.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use prost::Message as _;

use super::{limits, permissions::RolePermissions};
use crate::{
    base::{
        error::ApiError,
        proto::authpb::{Role, User},
    },
    store::mvcc::{BucketWrite, buckets},
};

const REVISION_FIRST: u64 = 1;

const ENABLED_KEY: &[u8] = b"authEnabled";
const REVISION_KEY: &[u8] = b"authRevision";

/// A user. Its permissions are those of its roles, which are stored by name.
pub(super) struct UserEntry {
    pub(super) record: User,
    /// Bytes that this entry adds to [`Tables::total_bytes`].
    pub(super) counted_bytes: usize,
    /// Auth revision of the last password change, or a later one. Signed tokens of earlier revisions are invalid.
    pub(super) credentials_revision: u64,
}

impl UserEntry {
    pub(super) fn new(record: User, credentials_revision: u64) -> UserEntry {
        UserEntry { record, counted_bytes: 0, credentials_revision }
    }

    pub(super) fn has_role(&self, role: &str) -> bool {
        self.record.roles.iter().any(|granted| granted == role)
    }

    pub(super) fn has_no_password(&self) -> bool {
        self.record.options.as_ref().is_some_and(|options| options.no_password)
    }
}

pub(super) struct RoleEntry {
    pub(super) record: Role,
    /// Bytes that this entry adds to [`Tables::total_bytes`].
    pub(super) counted_bytes: usize,
    /// Merged permissions. They are computed on first use, so that a series of grants does not merge a large role each
    /// time.
    permissions: OnceLock<Arc<RolePermissions>>,
}

impl RoleEntry {
    pub(super) fn new(record: Role) -> RoleEntry {
        RoleEntry { record, counted_bytes: 0, permissions: OnceLock::new() }
    }

    pub(super) fn permissions(&self) -> Arc<RolePermissions> {
        Arc::clone(self.permissions.get_or_init(|| Arc::new(RolePermissions::new(&self.record.key_permission))))
    }
}

pub(super) struct Tables {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, UserEntry>,
    pub(super) roles: BTreeMap<String, RoleEntry>,
    /// Size of all users and roles, as [`limits::check_total`] counts it.
    pub(super) total_bytes: usize,
}

impl Default for Tables {
    fn default() -> Tables {
        Tables {
            enabled: false,
            revision: REVISION_FIRST,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            total_bytes: 0,
        }
    }
}

impl Tables {
    pub(super) fn restore(
        auth: &[(Bytes, Bytes)],
        users: &[(Bytes, Bytes)],
        roles: &[(Bytes, Bytes)],
    ) -> Result<Tables, String> {
        let mut tables = Tables::default();
        for (key, value) in auth {
            match key.as_ref() {
                ENABLED_KEY => tables.enabled = value.as_ref() == [1],
                REVISION_KEY => {
                    let revision = <[u8; 8]>::try_from(value.as_ref());
                    tables.revision =
                        revision.map(u64::from_be_bytes).map_err(|_| "the auth revision is not 8 bytes long")?;
                }
                _ => {}
            }
        }
        for (key, value) in roles {
            let role = Role::decode(value.clone()).map_err(|error| damaged("role", key, &error.to_string()))?;
            let mut entry = RoleEntry::new(role);
            count(&mut tables.total_bytes, &mut entry.counted_bytes, value.len(), entry.record.key_permission.len());
            tables.roles.insert(name("role", key, &entry.record.name)?, entry);
        }
        for (key, value) in users {
            let record = User::decode(value.clone()).map_err(|error| damaged("user", key, &error.to_string()))?;
            // The revision of the last password change is not stored. The current revision is used instead, because it
            // cannot be earlier.
            let mut entry = UserEntry::new(record, tables.revision);
            count(&mut tables.total_bytes, &mut entry.counted_bytes, value.len(), entry.record.roles.len());
            tables.users.insert(name("user", key, &entry.record.name)?, entry);
        }
        Ok(tables)
    }

    /// Increments the auth revision. Returns the write that stores it.
    pub(super) fn next_revision(&mut self) -> BucketWrite {
        self.set_revision(self.revision + 1)
    }

    /// Sets the auth revision. Returns the write that stores it.
    pub(super) fn set_revision(&mut self, revision: u64) -> BucketWrite {
        self.revision = revision;
        let value = Some(Bytes::copy_from_slice(&self.revision.to_be_bytes()));
        BucketWrite { bucket: buckets::AUTH, key: Bytes::from_static(REVISION_KEY), value }
    }

    /// Returns the write that stores whether authentication is on.
    pub(super) fn enabled_write(&self) -> BucketWrite {
        let value = Some(Bytes::copy_from_slice(&[u8::from(self.enabled)]));
        BucketWrite { bucket: buckets::AUTH, key: Bytes::from_static(ENABLED_KEY), value }
    }

    /// Removes a user. Returns the write that deletes its record.
    pub(super) fn remove_user(&mut self, name: &str) -> Result<BucketWrite, ApiError> {
        let removed = self.users.remove(name).ok_or(ApiError::UserNotFound)?;
        self.total_bytes -= removed.counted_bytes;
        Ok(bucket_write(buckets::AUTH_USERS, name, None))
    }

    /// Removes a role. Returns the write that deletes its record.
    pub(super) fn remove_role(&mut self, name: &str) -> Result<BucketWrite, ApiError> {
        let removed = self.roles.remove(name).ok_or(ApiError::RoleNotFound)?;
        self.total_bytes -= removed.counted_bytes;
        Ok(bucket_write(buckets::AUTH_ROLES, name, None))
    }

    /// Returns the write that stores a user. Must be called after each change of its record.
    pub(super) fn user_write(&mut self, name: &str) -> BucketWrite {
        let value = self.users.get_mut(name).map(|user| {
            let value = user.record.encode_to_vec();
            count(&mut self.total_bytes, &mut user.counted_bytes, value.len(), user.record.roles.len());
            value
        });
        bucket_write(buckets::AUTH_USERS, name, value)
    }

    /// Returns the write that stores a role. Must be called after each change of its record.
    pub(super) fn role_write(&mut self, name: &str) -> BucketWrite {
        let value = self.roles.get_mut(name).map(|role| {
            let value = role.record.encode_to_vec();
            count(&mut self.total_bytes, &mut role.counted_bytes, value.len(), role.record.key_permission.len());
            role.permissions = OnceLock::new();
            value
        });
        bucket_write(buckets::AUTH_ROLES, name, value)
    }
}

/// Updates the total after the size of a record has changed.
fn count(total_bytes: &mut usize, counted_bytes: &mut usize, record_bytes: usize, items: usize) {
    *total_bytes -= *counted_bytes;
    *counted_bytes = limits::counted_bytes(record_bytes, items);
    *total_bytes += *counted_bytes;
}

fn bucket_write(bucket: &'static [u8], name: &str, value: Option<Vec<u8>>) -> BucketWrite {
    BucketWrite { bucket, key: Bytes::copy_from_slice(name.as_bytes()), value: value.map(Bytes::from) }
}

/// Checks a stored key-value pair of the buckets `auth`, `authUsers` and `authRoles`. Accepts pairs of other buckets.
///
/// # Errors
/// Returns a description of the problem.
pub(crate) fn check_record(bucket: &[u8], key: &[u8], value: &[u8]) -> Result<(), String> {
    let (stored, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
    match bucket {
        buckets::AUTH if key == ENABLED_KEY && !matches!(value.as_ref(), [0 | 1]) => {
            Err("`authEnabled` is neither 0 nor 1".to_owned())
        }
        buckets::AUTH => Tables::restore(&[(stored, value)], &[], &[]).map(drop),
        buckets::AUTH_USERS => Tables::restore(&[], &[(stored, value)], &[]).map(drop),
        buckets::AUTH_ROLES => Tables::restore(&[], &[], &[(stored, value)]).map(drop),
        _ => Ok(()),
    }
}

fn damaged(kind: &str, key: &[u8], problem: &str) -> String {
    format!("the record of {kind} {:?} is damaged: {problem}", String::from_utf8_lossy(key))
}

/// Returns the name of a record. Fails if the record is stored under another name.
fn name(kind: &str, key: &Bytes, recorded: &[u8]) -> Result<String, String> {
    if key != recorded {
        return Err(damaged(kind, key, "the name in it is different"));
    }
    String::from_utf8(key.to_vec()).map_err(|_| damaged(kind, key, "its name is not valid UTF-8"))
}
