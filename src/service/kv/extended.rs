//! Writes that create leases for their keys, or add to numbers.
//!
//! At feature level 9, such a write is one command. Below it, and while the cluster follows an etcd, the released calls
//! take several commands.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Mutex, MutexGuard},
    time::{sleep, timeout},
};

use super::KvService;
use crate::{
    apply::{Applied, validate},
    error::ApiError,
    member::{Caller, UnaryResponse, wrong_outcome},
    proto::{
        etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, PutResponse, TxnRequest, TxnResponse},
        revgatepb::{Extension, NewLease, command::Request},
    },
    service::lease::LeaseService,
};

/// A bit in the ID of each lease that the server makes. The key of a lock counts as one only with a long ID.
pub(in crate::service) const LONG_ID_BIT: i64 = 1 << 62;
/// Number of queues for additions that take several commands. Keys with the same hash share one.
const ADDITION_QUEUES: usize = 1_024;
/// Longest pause of the leader between two queued additions, as a multiple of the duration of one.
const PAUSE_ADDITIONS_MAX: f64 = 4.0;

/// Returns a lease with a new ID and without an owner.
pub(crate) fn new_lease(ttl_secs: i64) -> NewLease {
    NewLease { id: fastrand::i64(0..=i64::MAX) | LONG_ID_BIT, ttl_secs, owner: 0 }
}

/// The queues for additions that take several commands. Each has the duration of its last attempt.
#[derive(Clone, Debug)]
pub(super) struct AdditionQueues(Arc<[Mutex<Duration>]>);

impl AdditionQueues {
    pub(super) fn new() -> AdditionQueues {
        AdditionQueues((0..ADDITION_QUEUES).map(|_| Mutex::default()).collect())
    }
}

impl KvService {
    /// Executes a put with an extension, and stores the granted TTL there. Needs feature level 9.
    pub(crate) async fn extended_put(
        &self,
        caller: &Caller,
        request: PutRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<PutResponse>, ApiError> {
        debug_assert!(self.core.has_extensions(), "a member of an earlier release would ignore the extension");
        validate::check_put(&request)?;
        self.prepare_extension(extension);
        let UnaryResponse { response, stages, .. } =
            self.core.propose_with(caller, Request::Put(request), Some(extension)).await?;
        let Applied::Put(mut response, memory) = response else { return Err(wrong_outcome("put")) };
        self.core.complete(&mut response.header);
        Ok(UnaryResponse { response, stages, memory })
    }

    /// Executes a txn with an extension, and stores the granted TTLs there. Without
    /// [`Core::has_extensions`](crate::member::Core::has_extensions), the extension may contain only leases without an
    /// owner, for puts in the branch `success`.
    pub(crate) async fn extended_txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
        validate::check_txn(&request, self.txn_ops_max)?;
        self.prepare_extension(extension);
        if !self.core.has_extensions() {
            return Box::pin(self.grant_and_execute(caller, request, extension)).await;
        }
        let UnaryResponse { response, stages, .. } =
            self.core.propose_with(caller, Request::Txn(request), Some(extension)).await?;
        let Applied::Txn(mut response, memory) = response else { return Err(wrong_outcome("txn")) };
        self.core.complete(&mut response.header);
        Ok(UnaryResponse { response, stages, memory })
    }

    fn prepare_extension(&self, extension: &mut Extension) {
        extension.sort();
        // The minimum is a setting of this member, so apply must not use it.
        let ttl_min_secs = self.core.settings.lease_ttl_min_secs();
        extension.leases.iter_mut().for_each(|lease| lease.ttl_secs = lease.ttl_secs.max(ttl_min_secs));
    }

    async fn grant_and_execute(
        &self,
        caller: &Caller,
        request: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
        let has_owner = extension.leases.iter().any(|lease| lease.owner != 0);
        if has_owner || extension.required.is_some() || !extension.additions.is_empty() {
            return Err(ApiError::Internal("the request needs feature level 9".into()));
        }
        let leases = LeaseService { core: self.core.clone() };
        for lease in &mut extension.leases {
            lease.ttl_secs = leases.grant(caller, LeaseGrantRequest { id: lease.id, ttl: lease.ttl_secs }).await?.ttl;
        }
        let outcome = self.txn(caller, request).await;
        // If a key may have been written, its lease must stay until it expires: revoking it would delete the key.
        let is_unused = outcome.as_ref().map_or_else(ApiError::is_refusal, |answer| !answer.response.succeeded);
        for lease in extension.leases.iter().filter(|_| is_unused) {
            // After a failure, the lease expires.
            drop(leases.revoke(caller, LeaseRevokeRequest { id: lease.id }).await);
        }
        outcome
    }

    /// Waits until no other client of this member adds to a key in several commands. The caller stores the duration of
    /// its attempt in the guard.
    pub(crate) async fn queue_addition(&self, key: &[u8]) -> Result<MutexGuard<'_, Duration>, ApiError> {
        let queue = &self.addition_queues.0[crc32c::crc32c(key) as usize % ADDITION_QUEUES];
        if let Ok(guard) = queue.try_lock() {
            return Ok(guard);
        }
        let guard = timeout(self.core.request_timeout, queue.lock()).await.map_err(|_| ApiError::TooManyRequests)?;
        if self.core.members.has_peers() && self.core.consensus.status().is_leader {
            // Without pauses, the leader would change the key before each addition of a follower arrives.
            sleep(guard.mul_f64(PAUSE_ADDITIONS_MAX * fastrand::f64()).min(self.core.settings.election_timeout)).await;
        }
        Ok(guard)
    }
}
