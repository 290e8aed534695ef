//! Linearizable reads, for which a member that follows also waits for the revision of etcd.

use std::{future::pending, time::Duration};

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::REPORT_INTERVAL;
use crate::{error::ApiError, service::core::Core};

impl Core {
    /// Waits until a local read of keys sees every write that was acknowledged before this call, here or by a followed
    /// etcd.
    pub(in crate::service) async fn ensure_linearizable(&self) -> Result<(), ApiError> {
        if !self.follows() {
            self.consensus.ensure_linearizable().await?;
            // The read index may have brought the news.
            if !self.follows() {
                return Ok(());
            }
        }
        // Boxed to keep the future of a request small.
        Box::pin(self.catch_up_with_source()).await
    }

    async fn catch_up_with_source(&self) -> Result<(), ApiError> {
        let from_source = async {
            tokio::select! {
                result = self.reach_source_revision() => result,
                () = self.taken_over() => Ok(()),
            }
        };
        // A frozen etcd still responds. Only the read index shows whether the cluster has taken over.
        match tokio::join!(self.consensus.ensure_linearizable(), from_source) {
            (own, _) if !self.follows() => own,
            (own, from_source) => own.and(from_source),
        }
    }

    async fn reach_source_revision(&self) -> Result<(), ApiError> {
        self.check_whole()?;
        let (link, deadline) = (self.link_for_client()?, Instant::now() + self.request_timeout);
        // Long enough for an election of etcd, or for the next endpoint.
        timeout(link.probe_timeout, link.session()).await.map_err(|_| ApiError::NoLeader)?;
        let before = self.state.store.revision();
        let revision =
            timeout_at(deadline, link.revision(&self.state.members)).await.map_err(|_| ApiError::NoLeader)?;
        if revision < before && self.follows() {
            // etcd was restored. The leader is about to stop the following.
            return Err(ApiError::NoLeader);
        }
        timeout_at(deadline, self.reach(revision)).await.map_err(|_| ApiError::TimeoutWaitApplied)?
    }

    /// Waits until the store has a revision of etcd. Fails if the following stops first.
    pub(super) async fn reach(&self, revision: i64) -> Result<(), ApiError> {
        let mut steps = self.state.members.follow.subscribe();
        while self.state.store.revision() < revision {
            if self.follows() {
                self.link()?;
            }
            steps.changed().await.map_err(|_| ApiError::Stopped)?;
        }
        Ok(())
    }

    /// Waits until the cluster has taken over.
    pub(super) async fn taken_over(&self) {
        drop(self.state.members.follow.subscribe().wait_for(|_| !self.follows()).await);
    }

    /// Waits until this member has been unable to ask etcd for `limit` without interruption.
    pub(in crate::service) async fn sourceless(&self, limit: Duration) {
        let mut seen = Instant::now();
        while self.follows() {
            if !self.lacks_source() {
                seen = Instant::now();
            } else if seen.elapsed() >= limit {
                return;
            }
            sleep(limit.max(REPORT_INTERVAL) / 3).await;
        }
        pending().await
    }
}
