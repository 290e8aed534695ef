//! Usage of folders, and the quotas of prefixes.

mod growth;
mod metrics;
mod monitor;
mod retention;
mod scan;

use std::sync::Arc;

use bytes::Bytes;

use self::scan::{COMPARED_CHILDREN_MAX, FolderUsage};
pub(crate) use self::{
    monitor::{Monitor, UsageReport, run},
    retention::Retention,
};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{QuotaSetRequest, command::Request},
        sort,
    },
    cluster::node::{Caller, Core, UnaryResponse, WorkKind, audit::AuditedChange},
    store::{
        auth::KeyPermissions,
        mvcc::{KeyRange, prefix_end},
        usage::{Quota, Scope, Usage},
    },
};

/// Maximum number of its own folders for which a tenant sees a quota.
const OWN_CHILDREN_MAX: usize = 1_000;

/// A quota, and how much of it is used.
#[derive(Clone, Debug)]
pub(crate) struct QuotaStatus {
    pub(crate) prefix: Bytes,
    pub(crate) quota: Quota,
    /// The prefix or its fullest child, with its usage; `None` if a quota for each child has no children.
    pub(crate) used: Option<(Bytes, Usage)>,
    /// Number of writes beyond the quota that this member has seen; `None` for a tenant, because it counts others too.
    pub(crate) violations: Option<u64>,
    /// False if the quota has too many children to compare all.
    pub(crate) is_complete: bool,
}

/// The service for usage and quotas. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct UsageService {
    pub(crate) core: Core,
    pub(crate) monitor: Arc<Monitor>,
}

impl UsageService {
    /// Returns the usage of a folder, with its `limit` largest children.
    pub(crate) async fn folder(
        &self,
        caller: &Caller,
        (prefix, limit): (&[u8], usize),
        serializable: bool,
    ) -> Result<FolderUsage, ApiError> {
        let state = self.core.read(serializable).await?;
        let permissions = self.core.permissions(caller)?;
        permissions.check_read(&range_of(prefix))?;
        let usage = scan::folder(&state.store, prefix, limit).await;
        self.core.check_unchanged(caller, &permissions)?;
        Ok(usage)
    }

    /// Returns the quotas whose prefix starts with `prefix`, as far as the caller may read their keys.
    pub(crate) async fn quotas(
        &self,
        caller: &Caller,
        prefix: &[u8],
        serializable: bool,
    ) -> Result<Vec<QuotaStatus>, ApiError> {
        let state = self.core.read(serializable).await?;
        let permissions = self.core.permissions(caller)?;
        let (mut list, mut budget) = (Vec::new(), COMPARED_CHILDREN_MAX);
        for rule in self.core.members.quotas.list(prefix) {
            if permissions.check_read(&range_of(&rule.prefix)).is_ok() {
                let (used, is_complete) = scan::fullest(state, (&rule.prefix, rule.quota()), &mut budget).await;
                let (prefix, quota, violations) = (rule.prefix.clone(), *rule.quota(), Some(rule.violations()));
                list.push(QuotaStatus { prefix, quota, used, violations, is_complete });
            }
        }
        for (prefix, quota, child) in self.own_children(&permissions, prefix) {
            let usage = scan::usage_of(&state.store, &child).await;
            list.push(QuotaStatus { prefix, quota, used: Some((child, usage)), violations: None, is_complete: true });
        }
        self.core.check_unchanged(caller, &permissions)?;
        Ok(list)
    }

    /// Returns the quotas for each child of which a tenant may read only some children, once for each of these.
    fn own_children(&self, permissions: &KeyPermissions, prefix: &[u8]) -> Vec<(Bytes, Quota, Bytes)> {
        let may_read = |prefix: &[u8]| permissions.check_read(&range_of(prefix)).is_ok();
        let keys = sort::set(permissions.first_readable_keys().take(OWN_CHILDREN_MAX).chain([prefix]));
        let children = keys.into_iter().filter(|key| key.starts_with(prefix) && may_read(key)).filter_map(|key| {
            let rule = self.core.members.quotas.of_child(key).filter(|rule| !may_read(&rule.prefix))?;
            Some((rule.prefix.clone(), *rule.quota(), Bytes::copy_from_slice(key)))
        });
        children.collect()
    }

    /// Sets the quota of a prefix.
    pub(crate) async fn set_quota(
        &self,
        caller: &Caller,
        prefix: Bytes,
        quota: Quota,
    ) -> Result<UnaryResponse<QuotaStatus>, ApiError> {
        let state = self.core.enter(WorkKind::ChangeQuotas).await?;
        let changed = self.change(caller, prefix.clone(), Some(quota)).await?;
        let (used, is_complete) = scan::fullest(state, (&prefix, &quota), &mut { COMPARED_CHILDREN_MAX }).await;
        Ok(changed.map(|()| QuotaStatus { prefix, quota, used, violations: Some(0), is_complete }))
    }

    /// Sets the quota of a prefix, or removes it for `None`. A removal fails if the prefix has no quota.
    pub(crate) async fn change(
        &self,
        caller: &Caller,
        prefix: Bytes,
        quota: Option<Quota>,
    ) -> Result<UnaryResponse<()>, ApiError> {
        // The permissions and the quotas of this member may be outdated.
        self.core.confirm(WorkKind::ChangeQuotas).await?;
        self.core.require_admin(caller)?;
        match quota {
            Some(quota) => quota.validate(&prefix).map_err(ApiError::Malformed)?,
            None if self.core.members.quotas.list(&prefix).iter().any(|rule| rule.prefix == prefix) => {}
            None => return Err(ApiError::NoSuchPath(": the prefix has no quota".into())),
        }
        let change = AuditedChange::of_quota(&self.core, caller, &prefix, quota.is_some());
        let request = Request::QuotaSet(QuotaSetRequest { prefix, limits: quota.map(Quota::into) });
        let outcome = Box::pin(self.core.propose(caller, request)).await;
        change.end(None, outcome.as_ref().err());
        Ok(outcome?.map(drop))
    }

    /// Returns true if the caller may change quotas.
    pub(crate) fn may_change_quotas(&self, caller: &Caller) -> bool {
        self.core.require_admin(caller).is_ok()
    }

    /// Returns true if the caller may write all keys of a scope.
    pub(crate) fn may_write(&self, caller: &Caller, scope: Scope<'_>) -> bool {
        let range = || match scope {
            Scope::Key(key) => KeyRange::Single(Bytes::copy_from_slice(key)),
            Scope::Prefix(prefix) => range_of(prefix),
        };
        self.core
            .permissions(caller)
            .is_ok_and(|granted| granted.is_unlimited() || granted.check_write(&range()).is_ok())
    }

    /// Returns the recent writes and the growth. The report names keys and users, so it is for `root`.
    pub(crate) fn report(&self, caller: &Caller) -> Result<UsageReport, ApiError> {
        if self.core.has_authentication() {
            self.core.require_admin(caller)
        } else {
            self.core.require_observer(caller)
        }?;
        Ok(self.monitor.report(&self.core))
    }

    /// Returns the metrics of prefixes in Prometheus' text format. Only `root` gets their names, and
    /// other clients get an empty text. `lacks_names` hides the names even while authentication is disabled.
    pub(crate) fn metrics(&self, caller: &Caller, lacks_names: bool) -> Result<Vec<u8>, prometheus::Error> {
        if self.core.require_observer(caller).is_err() {
            return Ok(Vec::new());
        }
        let has_names = self.core.settings.publishes_prefixes || !(lacks_names || self.core.hides_names_from(caller));
        metrics::render(&self.monitor.report(&self.core), has_names)
    }
}

fn range_of(prefix: &[u8]) -> KeyRange {
    let zero_byte = Bytes::from_static(b"\0");
    let first = if prefix.is_empty() { zero_byte.clone() } else { Bytes::copy_from_slice(prefix) };
    KeyRange::new(first, prefix_end(prefix).unwrap_or(zero_byte))
}
