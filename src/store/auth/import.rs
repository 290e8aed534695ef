//! Replaces users and roles with those of a followed etcd. Users whose password is unchanged keep their tokens.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{
    AuthStore, ROOT, Tokens,
    tables::{RoleEntry, Tables, UserEntry},
};
use crate::{
    base::proto::{
        authpb::{Role, User},
        revgatepb::ImportedUsers,
    },
    store::mvcc::BucketWrite,
};

/// The records that an import changes, by name. `None` removes a record.
struct Difference {
    users: BTreeMap<String, Option<User>>,
    roles: BTreeMap<String, Option<Role>>,
}

/// Returns the users and roles in the buckets `auth`, `authUsers` and `authRoles`.
pub(crate) fn stored_users([auth, users, roles]: &[Vec<(Bytes, Bytes)>; 3]) -> Result<ImportedUsers, String> {
    let tables = Tables::restore(auth, users, roles)?;
    Ok(ImportedUsers {
        is_enabled: tables.enabled,
        auth_revision: tables.revision,
        has_passwords: true,
        users: tables.users.into_values().map(|user| user.record).collect(),
        roles: tables.roles.into_values().map(|role| role.record).collect(),
    })
}

impl AuthStore {
    /// Returns an import that changes nothing. It has no passwords.
    pub(crate) fn export(&self) -> ImportedUsers {
        let tables = self.tables.read();
        let without_password = |user: &UserEntry| User { password: Bytes::new(), ..user.record.clone() };
        ImportedUsers {
            is_enabled: tables.enabled,
            auth_revision: tables.revision,
            has_passwords: false,
            users: tables.users.values().map(without_password).collect(),
            roles: tables.roles.values().map(|role| role.record.clone()).collect(),
        }
    }

    /// Returns true if a user has the same hash of a password on both sides. The salt makes each hash unique.
    pub(crate) fn shares_password(&self, imported: &ImportedUsers) -> bool {
        let tables = self.tables.read();
        let own = |user: &User| Some(&tables.users.get(str::from_utf8(&user.name).ok()?)?.record.password);
        imported.users.iter().any(|user| !user.password.is_empty() && own(user) == Some(&user.password))
    }

    /// Returns true if an import would change anything.
    pub(crate) fn differs_from(&self, imported: &ImportedUsers) -> bool {
        let tables = self.tables.read();
        let Difference { users, roles } = difference(&tables, imported);
        !users.is_empty() || !roles.is_empty() || tables.enabled != imported.is_enabled
    }

    /// Replaces all users and roles. The auth revision grows even without a change, so that an import that was prepared
    /// earlier is refused.
    pub(crate) fn import(&self, imported: &ImportedUsers) -> Vec<BucketWrite> {
        let mut tables = self.tables.write();
        let Difference { users, roles } = difference(&tables, imported);
        let revision = imported.auth_revision.max(tables.revision + 1);
        let mut writes = vec![tables.set_revision(revision)];
        for (name, record) in users {
            let kept = tables.users.get(&name).zip(record.as_ref());
            let kept =
                kept.filter(|(old, new)| old.record.password == new.password).map(|(old, _)| old.credentials_revision);
            if kept.is_none() {
                self.drop_tokens_of(&name);
            }
            // The write below replaces this one.
            drop(tables.remove_user(&name));
            tables.users.extend(record.map(|record| (name.clone(), UserEntry::new(record, kept.unwrap_or(revision)))));
            writes.push(tables.user_write(&name));
        }
        for (name, record) in roles {
            drop(tables.remove_role(&name));
            tables.roles.extend(record.map(|record| (name.clone(), RoleEntry::new(record))));
            writes.push(tables.role_write(&name));
        }
        if tables.enabled != imported.is_enabled {
            tables.enabled = imported.is_enabled;
            tables.users.values_mut().for_each(|user| user.credentials_revision = revision);
            if let Tokens::Simple(tokens) = &self.tokens {
                tokens.drop_all();
            }
            writes.push(tables.enabled_write());
        }
        self.bump_generation();
        writes
    }
}

fn difference(tables: &Tables, imported: &ImportedUsers) -> Difference {
    let mut users: BTreeMap<_, _> = tables.users.keys().map(|name| (name.clone(), None)).collect();
    for (name, user) in imported.users.iter().filter_map(|user| Some((str::from_utf8(&user.name).ok()?, user))) {
        let old = tables.users.get(name).map(|old| &old.record);
        let new = match old.filter(|_| !imported.has_passwords) {
            Some(old) => User { roles: user.roles.clone(), ..old.clone() },
            None => unshared(user),
        };
        _ = if old == Some(&new) { users.remove(name) } else { users.insert(name.into(), Some(new)) };
    }
    let mut roles: BTreeMap<_, _> = tables.roles.keys().map(|name| (name.clone(), None)).collect();
    for (name, role) in imported.roles.iter().filter_map(|role| Some((str::from_utf8(&role.name).ok()?, role))) {
        let old = tables.roles.get(name).map(|old| &old.record);
        // etcd's API shows a permission for `root` that is not stored.
        let is_same = old.is_some_and(|old| old == role || (name == ROOT && !imported.has_passwords));
        _ = if is_same { roles.remove(name) } else { roles.insert(name.into(), Some(unshared(role))) };
    }
    Difference { users, roles }
}

/// Copies a record. A clone would share the buffer of the whole log entry, and keep it in memory.
fn unshared<T: prost::Message + Default + Clone>(record: &T) -> T {
    T::decode(&record.encode_to_vec()[..]).unwrap_or_else(|_| record.clone())
}
