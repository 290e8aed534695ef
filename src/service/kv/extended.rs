//! Writes that create leases for their keys, or add to numbers.
//!
//! Such a write is one command. Through a followed etcd, it takes several, or is refused.

use super::KvService;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest, PutResponse, TxnRequest, TxnResponse},
            revgatepb::{Extension, NewLease, command::Request},
        },
    },
    cluster::node::{Caller, UnaryResponse, wrong_outcome},
    service::lease::LeaseService,
    store::apply::{Applied, validate},
};

/// A bit in the ID of each lease that the server makes. The key of a lock counts as one only with a long ID.
pub(in crate::service) const LONG_ID_BIT: i64 = 1 << 62;

/// Returns a lease with a new ID and without an owner.
pub(in crate::service) fn new_lease(ttl_secs: i64) -> NewLease {
    NewLease { id: fastrand::i64(0..=i64::MAX) | LONG_ID_BIT, ttl_secs, owner: 0 }
}

impl KvService {
    /// Executes a put with an extension, and stores the granted TTL there. Needs `Core::has_extensions`.
    pub(super) async fn extended_put(
        &self,
        caller: &Caller,
        request: PutRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<PutResponse>, ApiError> {
        debug_assert!(self.core.has_extensions(), "a followed etcd would ignore the extension");
        validate::check_put(&request)?;
        self.prepare_extension(extension);
        let UnaryResponse { response, stages, .. } =
            self.core.propose_with(caller, Request::Put(request), Some(extension)).await?;
        let Applied::Put(mut response, memory) = response else { return Err(wrong_outcome("put")) };
        self.core.complete(&mut response.header);
        Ok(UnaryResponse { response, stages, memory })
    }

    /// Executes a txn with an extension, and stores the granted TTLs there. Without
    /// [`Core::has_extensions`](crate::cluster::node::Core::has_extensions), the extension may contain only leases without an
    /// owner, for puts in the branch `success`.
    pub(in crate::service) async fn extended_txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
        validate::check_txn(&request, self.txn_ops_max)?;
        self.valid_extended_txn(caller, request, extension).await
    }

    /// Like [`KvService::extended_txn`], for a request that has passed its validation.
    pub(super) async fn valid_extended_txn(
        &self,
        caller: &Caller,
        request: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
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

    pub(super) fn prepare_extension(&self, extension: &mut Extension) {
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
            return Err(ApiError::Internal("a followed etcd cannot execute the request".into()));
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
}
