//! Makes roles and their bindings equal to the values of the Helm chart.
//!
//! An empty role `helm:NAME` proves that the chart has created the role `NAME`. No other role is changed or deleted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::Deserialize;

use super::AuthService;
use crate::{
    base::{
        error::ApiError,
        proto::{
            authpb::{Permission, UserAddOptions, permission::Type},
            etcdserverpb as pb,
            revgatepb::command::Request,
        },
        sort,
    },
    cluster::node::{Caller, WorkKind},
    store::{
        auth::{
            AuthStore, ROOT,
            oidc::{BINDING_PREFIX, service_account_subject},
        },
        mvcc::prefix_end,
    },
};

const MARKER_PREFIX: &str = "helm:";

/// An item of the chart's value `auth.serviceAccounts.roles`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct DeclaredRole {
    read: BTreeSet<String>,
    read_write: BTreeSet<String>,
    accounts: BTreeSet<String>,
}

impl DeclaredRole {
    fn permissions(&self) -> Vec<Permission> {
        let permission = |name: &String| {
            let kind = if self.read_write.contains(name) { Type::Readwrite } else { Type::Read };
            let range_end = prefix_end(name.as_bytes()).filter(|_| name.ends_with('/')).unwrap_or_default();
            Permission { perm_type: kind.into(), key: Bytes::from(name.clone()), range_end }
        };
        self.read.union(&self.read_write).map(permission).collect()
    }
}

impl AuthService {
    /// Applies the declared roles. Equal values change nothing, and a repeated call completes an interrupted one.
    pub(in crate::service) async fn declare_roles(&self, json: &str) -> Result<(), ApiError> {
        let declared: BTreeMap<String, Option<DeclaredRole>> =
            serde_json::from_str(json).map_err(|error| ApiError::Malformed(error.to_string()))?;
        // Helm can keep a deleted entry as null.
        let declared = declared.into_iter().filter_map(|(name, role)| Some((name, role?))).collect();
        let store = &self.core.confirm(WorkKind::ChangeUsers).await?.auth;
        for change in plan(store, &declared).map_err(ApiError::Malformed)? {
            self.change(&Caller::root(), change).await?;
        }
        Ok(())
    }
}

/// Returns the changes in an order in which no account gets a permission that it has neither before nor after.
fn plan(store: &AuthStore, declared: &BTreeMap<String, DeclaredRole>) -> Result<Vec<Request>, String> {
    let (roles, mut users) = (sort::set(store.role_names()), sort::set(store.user_names()));
    let mut changes = Vec::new();
    for (name, role) in declared {
        let marker = format!("{MARKER_PREFIX}{name}");
        if name == ROOT || name.starts_with(MARKER_PREFIX) || (roles.contains(name) && !roles.contains(&marker)) {
            return Err(format!("the role {name} is not one of the chart: delete it, or choose another name"));
        }
        let missing = [marker, name.clone()].into_iter().filter(|name| !roles.contains(name));
        changes.extend(missing.map(|name| Request::AuthRoleAdd(pb::AuthRoleAddRequest { name })));

        let user = |account: &String| Ok(format!("{BINDING_PREFIX}{}", service_account_subject(account)?));
        let bound: BTreeSet<String> = role.accounts.iter().map(user).collect::<Result<_, String>>()?;
        for user in
            users.difference(&bound).filter(|user| user.starts_with(BINDING_PREFIX) && store.has_role(user, name))
        {
            changes.push(Request::AuthUserRevokeRole(pb::AuthUserRevokeRoleRequest {
                name: user.clone(),
                role: name.clone(),
            }));
        }

        let (old, new) = (store.permissions_of(name).unwrap_or_default(), role.permissions());
        for permission in new.iter().filter(|permission| !old.contains(permission)) {
            changes.push(Request::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
                name: name.clone(),
                perm: Some(permission.clone()),
            }));
        }
        for Permission { key, range_end, .. } in old {
            if !new.iter().any(|kept| kept.key == key && kept.range_end == range_end) {
                changes.push(Request::AuthRoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
                    role: name.clone(),
                    key,
                    range_end,
                }));
            }
        }

        for user in bound.into_iter().filter(|user| !store.has_role(user, name)) {
            if users.insert(user.clone()) {
                let options = Some(UserAddOptions { no_password: true });
                changes.push(Request::AuthUserAdd(pb::AuthUserAddRequest {
                    name: user.clone(),
                    options,
                    ..Default::default()
                }));
            }
            changes.push(Request::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user, role: name.clone() }));
        }
    }
    for marker in roles.iter().filter(|role| store.permissions_of(role).is_ok_and(|all| all.is_empty())) {
        if let Some(name) = marker.strip_prefix(MARKER_PREFIX).filter(|name| !declared.contains_key(*name)) {
            let dropped = [name, marker].into_iter().filter(|role| roles.contains(*role));
            changes
                .extend(dropped.map(|role| Request::AuthRoleDelete(pb::AuthRoleDeleteRequest { role: role.into() })));
        }
    }
    Ok(changes)
}
