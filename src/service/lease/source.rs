//! Questions about leases while the cluster follows. Only etcd knows which leases exist, and when they end.
//!
//! Each function returns `None` if the cluster has taken over meanwhile. A frozen etcd still responds, but its responses
//! no longer count.

use super::LeaseService;
use crate::{
    apply,
    error::ApiError,
    proto::peerpb::LeaseResponse,
    service::core::caller::Caller,
    source::{Session, SourceError},
};

impl LeaseService {
    /// Renews the leases that the caller may renew. Returns the TTL of each, or 0 if it has ended.
    pub(super) async fn renew_on_source(
        &self,
        caller: &Caller,
        ids: &[i64],
    ) -> Result<Option<Vec<Result<i64, ApiError>>>, ApiError> {
        self.core.catch_up_for_permissions(caller).await?;
        self.core.check_not_read_only()?;
        let (permissions, lessor) = (self.core.permissions(caller)?, &self.core.state.lessor);
        let checked =
            Vec::from_iter(ids.iter().map(|&id| apply::authorize_lease_write(&permissions, lessor, id).map(|()| id)));
        let permitted = &Vec::from_iter(checked.iter().flatten().copied());
        let Some(ttls) = self.ask_source(|session| async move { session.renew(permitted).await }).await? else {
            return Ok(None);
        };
        self.core.metrics.lease_renewed.inc_by(ttls.iter().filter(|ttl| **ttl > 0).count() as u64);
        let mut ttls = ttls.into_iter();
        Ok(Some(checked.into_iter().map(|checked| checked.map(|_| ttls.next().unwrap_or(0))).collect()))
    }

    pub(super) async fn time_to_live_on_source(&self, id: i64) -> Result<Option<LeaseResponse>, ApiError> {
        let lease = self.ask_source(|session| async move { session.time_to_live(id).await }).await?;
        Ok(lease.map(|lease| LeaseResponse {
            found: lease.ttl >= 0,
            remaining_secs: lease.ttl,
            granted_secs: lease.granted_ttl,
        }))
    }

    pub(super) async fn ids_on_source(&self) -> Result<Option<Vec<i64>>, ApiError> {
        self.ask_source(|session| async move { session.lease_ids().await }).await
    }

    async fn ask_source<T, F>(&self, call: impl Fn(Session) -> F) -> Result<Option<T>, ApiError>
    where
        F: Future<Output = Result<T, SourceError>>,
    {
        let outcome = self.core.on_source(call).await;
        // A takeover after this read index restarts all leases, so it cannot shorten a renewal.
        self.core.consensus.ensure_linearizable().await?;
        if self.core.follows() { outcome } else { Ok(None) }
    }
}
