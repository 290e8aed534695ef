//! Leases that a member renews for as long as their client is there: those of held keys, of held locks, and of waiters.
//!
//! The ID of such a lease follows from the client's claim, so a repeated request finds the lease on any member and
//! becomes its owner. If the member crashes, the lease expires after one TTL.

use std::{convert::Infallible, future::pending, ops::ControlFlow, pin::pin, time::Duration};

use bytes::Bytes;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::LeaseService;
use crate::{
    base::{
        error::{ApiError, Code},
        proto::{
            etcdserverpb::{LeaseKeepAliveRequest, LeaseRevokeRequest},
            revgatepb::{NewLease, OwnedLease, command::Request},
        },
        sha256::Sha256,
    },
    cluster::node::{Caller, WorkKind},
};

/// Number of renewals within one TTL.
const RENEWALS_PER_TTL: u32 = 3;
/// Pause after a renewal that has failed for a temporary reason.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A lease that this member renews. The write of its key creates it.
#[derive(Clone, Debug)]
pub(crate) struct KeptLease {
    service: LeaseService,
    caller: Caller,
    pub(in crate::service) lease: NewLease,
    /// The lease expires no earlier than one TTL after this time.
    renewed_at: Instant,
}

/// The client of a lease that this member renews.
pub(crate) trait Holder: Send {
    /// The result with which the client ends the renewals.
    type Output: Send;

    /// Waits until the client has shown that it is there, at `due` or later.
    fn confirm_presence(
        &mut self,
        due: Instant,
    ) -> impl Future<Output = Result<ControlFlow<Self::Output>, ApiError>> + Send;

    /// Returns the time for which a renewal may fail.
    fn patience(&self, ttl: Duration) -> Duration;

    /// Tells the client of a renewal.
    fn renewed(&mut self, lease: &KeptLease) -> impl Future<Output = Result<(), ApiError>> + Send;
}

/// A client that is there for as long as its request is open.
struct OpenRequest;

impl Holder for OpenRequest {
    type Output = Infallible;

    async fn confirm_presence(&mut self, due: Instant) -> Result<ControlFlow<Infallible>, ApiError> {
        sleep_until(due).await;
        Ok(ControlFlow::Continue(()))
    }

    fn patience(&self, _: Duration) -> Duration {
        Duration::MAX
    }

    async fn renewed(&mut self, _: &KeptLease) -> Result<(), ApiError> {
        Ok(())
    }
}

impl LeaseService {
    /// Returns the bits of a lease ID for a claim. Other users and other subjects get other bits.
    pub(in crate::service) fn hash_claim(
        &self,
        caller: &Caller,
        subject: [&[u8]; 2],
        claim: &[u8],
    ) -> Result<i64, ApiError> {
        let user = self.core.identify(caller)?.user;
        let mut hash = Sha256::new();
        for part in [user.as_bytes(), subject[0], subject[1], claim] {
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        Ok(hash.finish()[..8].iter().fold(0, |id, byte| id << 8 | i64::from(*byte)) & i64::MAX)
    }
}

impl KeptLease {
    /// Prepares a lease. Only one that `is_owned` can be taken over, which needs extensions.
    pub(in crate::service) fn new(
        service: &LeaseService,
        caller: &Caller,
        id: i64,
        ttl_secs: i64,
        is_owned: bool,
    ) -> KeptLease {
        let ttl_secs = ttl_secs.max(service.core.settings.lease_ttl_min_secs());
        let lease = NewLease { id, ttl_secs, owner: if is_owned { fastrand::u64(1..) } else { 0 } };
        KeptLease { service: service.clone(), caller: caller.clone(), lease, renewed_at: Instant::now() }
    }

    pub(in crate::service) fn owned(&self) -> OwnedLease {
        OwnedLease { id: self.lease.id, owner: self.lease.owner }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_secs(self.lease.ttl_secs.unsigned_abs())
    }

    /// Returns true if the lease may have expired, because no renewal has succeeded for one TTL.
    pub(in crate::service) fn has_lapsed(&self) -> bool {
        self.renewed_at.elapsed() >= self.ttl()
    }

    /// Restarts the TTL. Fails with [`ApiError::LeaseNotFound`] if the lease has ended.
    pub(in crate::service) async fn renew_once(&mut self) -> Result<(), ApiError> {
        let began = Instant::now();
        if self.service.keep_alive(&self.caller, LeaseKeepAliveRequest { id: self.lease.id }).await?.ttl == 0 {
            return Err(ApiError::LeaseNotFound);
        }
        self.renewed_at = began;
        Ok(())
    }

    /// Like [`KeptLease::renew_once`], but retries while the cluster is unavailable. Fails with [`ApiError::NoLeader`]
    /// after `patience`.
    pub(crate) async fn renew(&mut self, patience: Duration) -> Result<(), ApiError> {
        let attempts = async {
            loop {
                match self.renew_once().await {
                    Err(error) if is_temporary(&error) => sleep(RETRY_PAUSE).await,
                    result => return result,
                }
            }
        };
        // Boxed, because every idle client holds the future of its renewals.
        timeout(patience, Box::pin(attempts)).await.unwrap_or(Err(ApiError::NoLeader))
    }

    /// Renews the lease after a write that may have taken it over. Returns false if the lease had expired before, in
    /// which case it is gone now, and the write can be repeated.
    pub(in crate::service) async fn renew_or_end(&mut self) -> Result<bool, ApiError> {
        match self.renew_once().await {
            Err(ApiError::LeaseNotFound) => self.end().await?,
            result => return result.map(|()| true),
        }
        // The leader's own revocation may still arrive, and must not hit the next lease with this ID.
        self.lease.owner = fastrand::u64(1..);
        Ok(false)
    }

    /// Renews the lease in time, until that fails or the lease loses `key`.
    pub(in crate::service) async fn keep(&mut self, key: Bytes) -> ApiError {
        let Err(error) = self.keep_for(key, &mut OpenRequest).await;
        error
    }

    /// Like [`KeptLease::keep`], but renews only while the holder is there, and until it has a result.
    pub(crate) async fn keep_for<H: Holder>(&mut self, key: Bytes, holder: &mut H) -> Result<H::Output, ApiError> {
        let mut lost = pin!(self.lost(key));
        loop {
            let due = self.renewed_at + self.ttl() / RENEWALS_PER_TTL;
            tokio::select! {
                // A client that has lost its key must not write again.
                biased;
                error = &mut lost => return Err(error),
                presence = holder.confirm_presence(due) => if let ControlFlow::Break(output) = presence? {
                    return Ok(output);
                },
            }
            self.renew(holder.patience(self.ttl())).await?;
            holder.renewed(self).await?;
        }
    }

    /// Fails if this member knows that a lease has another owner, or that its key is no longer at `revision`. A write
    /// of another client can keep the lease, but ends the use of the revision as a fence.
    pub(crate) fn check(&self, key: &[u8], revision: i64) -> Result<(), ApiError> {
        let state = self.service.core.admit(WorkKind::Renew)?;
        // Read first, so that the write of a later owner gives the error about that owner.
        let current = state.store.mod_revision(key);
        state.lessor.check_owner(self.owned())?;
        if current == Some(revision) { Ok(()) } else { Err(ApiError::LeaseNotFound) }
    }

    /// Resolves when a lease with an owner has lost `key`, or has got another owner.
    fn lost(&self, key: Bytes) -> impl Future<Output = ApiError> + use<> {
        let core = self.service.core.clone();
        let lease = self.owned();
        async move {
            if lease.owner == 0 {
                return pending().await;
            }
            loop {
                match core.admit(WorkKind::Renew).and_then(|state| state.lessor.observe(lease, &key)) {
                    Ok(changed) => drop(changed.await),
                    Err(error) => return error,
                }
            }
        }
    }

    /// Ends the lease and deletes its keys, unless a later request has taken it over. The member proposes this itself,
    /// because the client's token may have expired.
    pub(crate) async fn end(&self) -> Result<(), ApiError> {
        let core = &self.service.core;
        let revoked = match self.lease.owner {
            0 => core.propose_own(Request::LeaseRevoke(LeaseRevokeRequest { id: self.lease.id })).await,
            _ => core.commit_revocation(WorkKind::CleanUp, self.owned(), 0).await,
        };
        match revoked {
            Err(error) if !matches!(error, ApiError::LeaseNotFound | ApiError::Replaced) => Err(error),
            _ => Ok(()),
        }
    }

    /// Like [`KeptLease::end`], for a client that cannot receive the error. Returns false after a failure.
    pub(crate) async fn clean_up(&self) -> bool {
        let ended = self.end().await;
        if let Err(error) = &ended {
            tracing::warn!(lease = self.lease.id, %error, "failed to clean up, the key remains until its lease ends");
        }
        ended.is_ok()
    }
}

fn is_temporary(error: &ApiError) -> bool {
    *error == ApiError::TooManyRequests || (error.code() == Code::Unavailable && *error != ApiError::Stopped)
}
