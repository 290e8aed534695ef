//! Locks. The client with the oldest key in the queue holds the lock.
//!
//! A lock is released when its lease ends. As in etcd, a client without a lease gets one with a TTL of 60 seconds that
//! is never renewed, so it always loses the lock after that time.

pub(super) mod contender;
pub(super) mod election;
pub(crate) mod lock_key;
pub(super) mod simple_lock;
pub(super) mod waiters;

use bytes::Bytes;

use self::{lock_key::LockKey, waiters::Waiters};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{DeleteRangeRequest, RangeRequest},
            v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
        },
    },
    cluster::node::Caller,
};

/// The service for locks. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LockService {
    pub(super) waiters: Waiters,
}

impl LockService {
    /// Waits for the lock. Dropping the future removes the client from the queue.
    ///
    /// # Errors
    /// [`ApiError::LeaseNotFound`] if the lease does not exist, [`ApiError::LockSessionExpired`] if it expires during
    /// the wait.
    pub(crate) async fn lock(&self, caller: &Caller, request: LockRequest) -> Result<LockResponse, ApiError> {
        let (waiters, caller) = (self.waiters.clone(), caller.clone());
        let lock = async move |disconnected| {
            let waiter = waiters.enqueue(&caller, &request.name, request.lease, Bytes::new()).await?;
            let (header, key) = (waiter.header, waiter.key.clone());
            let waited = waiters.wait(waiter, &disconnected, ApiError::LockSessionExpired).await?;
            Ok(LockResponse { header: waited.or(header), key })
        };
        self.waiters.run(lock).await
    }

    /// Releases a lock, or leaves its queue. Does nothing if the key does not exist. Unlike etcd, refuses to delete a
    /// key that belongs to no lock.
    pub(crate) async fn unlock(&self, caller: &Caller, request: UnlockRequest) -> Result<UnlockResponse, ApiError> {
        let read = RangeRequest { key: request.key.clone(), ..Default::default() };
        if let (_, Some(kv)) = self.waiters.first(caller, read).await? {
            let name = LockKey::parse(&kv.key).map(|key| key.lock).unwrap_or_default();
            if !self.belongs_to(caller, name, &kv).await? {
                let problem = "the key belongs to no lock: unlock with the key that the call to lock has returned";
                return Err(ApiError::Malformed(problem.into()));
            }
        }
        let delete = DeleteRangeRequest { key: request.key, ..Default::default() };
        let deleted = self.waiters.kv.delete_range(caller, delete).await?.response;
        Ok(UnlockResponse { header: deleted.header })
    }
}
