//! Locks for clients that do not manage a lease: one request acquires the lock, and another one releases it.
//!
//! These locks use the same keys as [`LockService::lock`], so that all clients wait in the same queue. The value of a
//! key is a text that identifies the holder.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    lock_key::{LockKey, LockProof, hex},
    waiters::{if_created_at, prefix_end, prefix_of},
};
use crate::{
    error::ApiError,
    member::{Caller, UnaryResponse},
    proto::{
        etcdserverpb::{
            DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest, TxnResponse,
            request_op::Request as Op,
        },
        mvccpb::KeyValue,
    },
    service::LockService,
};

/// The lease of a waiting client lasts this many seconds longer than the client may wait. If this member stops, the
/// client's key is deleted when the lease expires.
const WAITING_TTL_EXTRA_SECS: u64 = 60;

/// Request for a lock.
#[derive(Clone, Debug)]
pub struct HoldRequest {
    /// Name of the lock.
    pub name: Bytes,
    /// Text that identifies the holder.
    pub holder: Bytes,
    /// TTL of the lock, in seconds; `None` if the lock does not expire.
    pub ttl: Option<i64>,
    /// Longest time to wait for the lock.
    pub wait: Duration,
}

/// A lock that a client holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldLock {
    /// Key of the lock.
    pub key: Bytes,
    /// Revision of the key.
    pub revision: i64,
    /// TTL that was granted, in seconds; `None` if the lock does not expire.
    pub ttl: Option<i64>,
}

/// The acquired lock, or the text of its holder.
type Attempt = UnaryResponse<Result<HeldLock, Bytes>>;

impl LockService {
    /// Acquires a lock. If another client holds it, waits in the queue for at most `request.wait`, and then returns the
    /// text of the holder. Dropping the future removes the client from the queue, or releases the lock.
    pub async fn hold(&self, caller: &Caller, request: HoldRequest) -> Result<Result<HeldLock, Bytes>, ApiError> {
        Ok(self.hold_timed(caller, request).await?.response)
    }

    /// Like [`LockService::hold`], with the stages of the write.
    pub(crate) async fn hold_timed(&self, caller: &Caller, request: HoldRequest) -> Result<Attempt, ApiError> {
        let (service, caller) = (self.clone(), caller.clone());
        let hold = async move |disconnected: CancellationToken| {
            let outcome = service.hold_or_wait(&caller, &request, &disconnected).await?;
            let Ok(held) = &outcome.response else { return Ok(outcome) };
            let confirmed = service.confirm(&caller, held).await;
            if confirmed.is_err() || disconnected.is_cancelled() {
                // The client does not get the revision, so no other request would release the lock.
                let error = confirmed.err().unwrap_or(ApiError::Canceled);
                if error != ApiError::LockSessionExpired
                    && let Err(error) = service.release(&caller, &request.name, Some(held.revision)).await
                {
                    tracing::warn!(%error, "failed to release a lock that its client did not receive");
                    // The lock may still be held, and only this error tells the client that the outcome is unknown.
                    return Err(ApiError::Timeout);
                }
                return Err(error);
            }
            Ok(outcome)
        };
        self.waiters.run(hold).await
    }

    /// Checks with the quorum that a lock is still held. This member may have applied its key only after its lease has
    /// ended.
    async fn confirm(&self, caller: &Caller, held: &HeldLock) -> Result<(), ApiError> {
        let (_, kv) = self.waiters.first(caller, RangeRequest { key: held.key.clone(), ..Default::default() }).await?;
        if kv.is_some_and(|kv| kv.create_revision <= held.revision) {
            Ok(())
        } else {
            Err(ApiError::LockSessionExpired)
        }
    }

    async fn hold_or_wait(
        &self,
        caller: &Caller,
        request: &HoldRequest,
        disconnected: &CancellationToken,
    ) -> Result<Attempt, ApiError> {
        let prefix = prefix_of(&request.name);
        loop {
            match self.waiters.owner(caller, &prefix).await?.1 {
                Some(oldest) if request.wait.is_zero() => {
                    return self.refusal(caller, request, oldest).await.map(|text| Err(text).into());
                }
                Some(_) if !self.waiters.may_wait => return Err(ApiError::TooManyRequests),
                Some(_) => return self.wait_and_hold(caller, request, disconnected).await,
                None => {
                    if let Some(held) = self.hold_if_free(caller, request, &prefix).await? {
                        return Ok(held.map(Ok));
                    }
                }
            }
        }
    }

    /// Returns the revision of the store, and the key of the lock's holder. The lock has no holder while another key
    /// below its name blocks it.
    pub(crate) async fn holder(&self, caller: &Caller, name: &[u8]) -> Result<(i64, Option<KeyValue>), ApiError> {
        let (header, oldest) = self.waiters.owner(caller, &prefix_of(name)).await?;
        match oldest {
            Some(oldest) if self.belongs_to(caller, name, &oldest).await? => Ok((header.revision, Some(oldest))),
            _ => Ok((header.revision, None)),
        }
    }

    /// Returns true if a key belongs to the lock `name`, and is neither data nor the key of another lock.
    pub(super) async fn belongs_to(&self, caller: &Caller, name: &[u8], kv: &KeyValue) -> Result<bool, ApiError> {
        let key = LockKey::parse(&kv.key).filter(|key| key.lock == name);
        let read = async |key, revision| {
            let request = RangeRequest { key, revision, serializable: true, ..Default::default() };
            self.waiters.first(caller, request).await.map(|(_, kv)| kv)
        };
        match key.and_then(|key| key.proof(kv.lease, kv.version)) {
            None => Ok(false),
            Some(LockProof::Complete) => Ok(true),
            Some(LockProof::Missing(other)) => Ok(read(other.into(), 0).await?.is_none()),
            Some(LockProof::FirstLease(lease)) => match read(kv.key.clone(), kv.create_revision).await {
                Err(ApiError::Compacted) => Ok(true),
                first => Ok(first?.is_some_and(|first| first.lease == lease)),
            },
        }
    }

    /// Returns the text for a client that did not get the lock, because the key `oldest` came first.
    async fn refusal(&self, caller: &Caller, request: &HoldRequest, oldest: KeyValue) -> Result<Bytes, ApiError> {
        if self.belongs_to(caller, &request.name, &oldest).await? {
            return Ok(oldest.value);
        }
        let key = oldest.key.escape_ascii();
        Ok(format!("The key '{key}' blocks this lock, because it is below its name. Choose another name.\n").into())
    }

    /// Releases a lock. Returns false if the lock is free. With `revision`, releases the lock only if its key has this
    /// revision, and otherwise returns the actual revision as an error.
    pub async fn release(
        &self,
        caller: &Caller,
        name: &[u8],
        revision: Option<i64>,
    ) -> Result<Result<bool, i64>, ApiError> {
        Ok(self.release_timed(caller, name, revision).await?.response)
    }

    /// Like [`LockService::release`], with the stages of the write.
    pub(crate) async fn release_timed(
        &self,
        caller: &Caller,
        name: &[u8],
        revision: Option<i64>,
    ) -> Result<UnaryResponse<Result<bool, i64>>, ApiError> {
        loop {
            let Some(owner) = self.holder(caller, name).await?.1 else { return Ok(Ok(false).into()) };
            if revision.is_some_and(|revision| revision != owner.mod_revision) {
                return Ok(Err(owner.mod_revision).into());
            }
            let KeyValue { key, create_revision, .. } = owner;
            let delete = DeleteRangeRequest { key: key.clone(), ..Default::default() };
            let delete = Op::RequestDeleteRange(delete);
            let answer = self.waiters.execute_if_created_at(caller, (key, create_revision), delete).await?;
            if answer.response.succeeded {
                return Ok(answer.map(|_| Ok(true)));
            }
        }
    }

    /// Acquires the lock if its queue is empty. Returns `None` if another client was faster.
    async fn hold_if_free(
        &self,
        caller: &Caller,
        request: &HoldRequest,
        prefix: &[u8],
    ) -> Result<Option<UnaryResponse<HeldLock>>, ApiError> {
        let lease = self.lease(caller, request.ttl).await?;
        let key = Bytes::from([prefix, hex(lease.id).as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value: request.holder.clone(), lease: lease.id, ..Default::default() };
        let mut txn = if_created_at(Bytes::copy_from_slice(prefix), 0, Op::RequestPut(put));
        txn.compare[0].range_end = prefix_end(prefix);
        let answer = self.waiters.kv.txn(caller, txn).await;
        if !answer.as_ref().is_ok_and(|answer| answer.response.succeeded) {
            self.waiters.revoke_own(lease.id).await;
        }
        Ok(acquired(answer?, key, request.ttl.map(|_| lease.ttl)))
    }

    /// Waits in the queue with a temporary lease. Once the client has the lock, its key gets the requested TTL.
    async fn wait_and_hold(
        &self,
        caller: &Caller,
        request: &HoldRequest,
        disconnected: &CancellationToken,
    ) -> Result<Attempt, ApiError> {
        let waiters = &self.waiters;
        let waiting_ttl = i64::try_from(request.wait.as_secs() + WAITING_TTL_EXTRA_SECS).unwrap_or(i64::MAX);
        let waiting = self.lease(caller, Some(waiting_ttl)).await?;
        let held = async {
            let waiter = waiters.enqueue(caller, &request.name, waiting.id, request.holder.clone()).await?;
            let (key, created) = (waiter.key.clone(), waiter.create_revision);
            let stop = disconnected.child_token();
            let timeout = async {
                sleep(request.wait).await;
                stop.cancel();
                pending().await
            };
            let waited = tokio::select! {
                waited = waiters.wait(waiter, &stop, ApiError::LockSessionExpired) => waited,
                never = timeout => never,
            };
            match waited {
                Err(ApiError::Canceled) if !disconnected.is_cancelled() => return Ok(None),
                waited => waited?,
            };
            let lease = self.lease(caller, request.ttl).await?;
            let put =
                PutRequest { key: key.clone(), value: request.holder.clone(), lease: lease.id, ..Default::default() };
            let answer = waiters.execute_if_created_at(caller, (key.clone(), created), Op::RequestPut(put)).await?;
            acquired(answer, key, request.ttl.map(|_| lease.ttl)).map(Some).ok_or(ApiError::LockSessionExpired)
        };
        let held = held.await;
        waiters.revoke_own(waiting.id).await;
        match held? {
            Some(held) => Ok(held.map(Ok)),
            None => match waiters.owner(caller, &prefix_of(&request.name)).await?.1 {
                Some(oldest) => self.refusal(caller, request, oldest).await.map(|text| Err(text).into()),
                None => Ok(Err(Bytes::new()).into()),
            },
        }
    }

    /// Grants a lease with a TTL in seconds. Without a TTL, returns the ID 0, which stands for no lease.
    async fn lease(&self, caller: &Caller, ttl: Option<i64>) -> Result<LeaseGrantResponse, ApiError> {
        match ttl {
            Some(ttl) => self.waiters.lease.grant(caller, LeaseGrantRequest { id: 0, ttl }).await,
            None => Ok(LeaseGrantResponse::default()),
        }
    }
}

/// Returns the lock if the txn that writes its key has succeeded.
fn acquired(answer: UnaryResponse<TxnResponse>, key: Bytes, ttl: Option<i64>) -> Option<UnaryResponse<HeldLock>> {
    let revision = answer.response.header.map_or(0, |header| header.revision);
    answer.response.succeeded.then(|| answer.map(|_| HeldLock { key, revision, ttl }))
}
