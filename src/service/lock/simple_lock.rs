//! Locks for clients that do not manage a lease: one request acquires the lock, and another one releases it.
//!
//! These locks use the same keys as [`LockService::lock`], so that all clients wait in the same queue. The value of a
//! key is a text that identifies the holder.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{
    contender::{Contender, Holding, Place},
    lock_key::{LockKey, LockProof},
    waiters::prefix_of,
};
use crate::{
    base::{
        error::ApiError,
        memory::{Use, costs::LOCK_REQUEST_BYTES},
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
    cluster::node::{Caller, UnaryResponse},
    service::{
        LockService,
        kv::conditions::{Condition, Conditions},
    },
};

/// A longer wait counts as this one, so that its deadline can be computed.
const WAIT_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// Request for a lock.
#[derive(Clone, Debug)]
pub(crate) struct HoldRequest {
    /// Name of the lock.
    pub(crate) name: Bytes,
    /// Text that identifies the holder.
    pub(crate) holder: Bytes,
    /// TTL of the lock, in seconds; `None` if the lock does not expire.
    pub(crate) ttl: Option<i64>,
    /// Longest time to wait for the lock.
    pub(crate) wait: Duration,
}

/// A lock that a client holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HeldLock {
    /// Key of the lock.
    pub(crate) key: Bytes,
    /// Revision of the key.
    pub(crate) revision: i64,
    /// TTL that was granted, in seconds; `None` if the lock does not expire.
    pub(crate) ttl: Option<i64>,
}

/// Request to release a lock.
#[derive(Debug, Default)]
pub(crate) struct ReleaseRequest {
    pub(crate) name: Bytes,
    /// Text that must identify the holder, unless it is empty.
    pub(crate) holder: Bytes,
    /// Conditions on the key of the holder.
    pub(crate) conditions: Conditions,
    /// True to release a lock with a TTL although the request names no holder.
    pub(crate) is_forced: bool,
}

/// The outcome of a [`ReleaseRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Done,
    /// No client holds the lock.
    Free,
    /// The request means another holder than the one whose key has this revision, which is 0 for a free lock.
    Unmet(i64),
    /// The request names no holder, but the lock has a TTL. It may have expired, and passed to another client.
    HolderRequired,
}

/// The acquired lock, or the text of its holder.
type Attempt = UnaryResponse<Result<HeldLock, Bytes>>;

impl LockService {
    /// Acquires a lock. If another client holds it, waits in the queue for at most `request.wait`, and then returns the
    /// text of the holder. Dropping the future removes the client from the queue, or releases the lock.
    ///
    /// A request with a claim continues an earlier one with the same claim. If it fails or is dropped while it waits,
    /// its key stays in the queue until its lease expires.
    pub(crate) async fn hold(
        &self,
        caller: &Caller,
        request: HoldRequest,
        claim: Option<Bytes>,
    ) -> Result<Attempt, ApiError> {
        if claim.is_some() {
            self.waiters.core.require_extensions(caller, "'claim'").await?;
        }
        let (service, caller) = (self.clone(), caller.clone());
        let hold = async move |disconnected: CancellationToken| {
            let deadline = Instant::now() + request.wait.min(WAIT_MAX);
            loop {
                let attempt = service.attempt(&caller, &request, claim.as_deref(), deadline, &disconnected);
                if let Some(outcome) = attempt.await? {
                    return Ok(outcome);
                }
            }
        };
        let _memory = self.waiters.core.memory().charge(Use::Waiters, LOCK_REQUEST_BYTES);
        self.waiters.run(hold).await
    }

    /// Returns `None` if the client must join the queue again, because this member could not renew its lease in time.
    async fn attempt(
        &self,
        caller: &Caller,
        request: &HoldRequest,
        claim: Option<&[u8]>,
        deadline: Instant,
        disconnected: &CancellationToken,
    ) -> Result<Option<Attempt>, ApiError> {
        let mut contender = self.contender(caller, request.name.clone(), request.ttl, claim, false)?;
        contender.holder = request.holder.clone();
        let held = match acquire(&mut contender, deadline, disconnected).await {
            Ok(Ok(held)) => held,
            Ok(Err(oldest)) => {
                contender.leave().await;
                return Ok(Some(Err(self.refusal(caller, &request.name, oldest).await?).into()));
            }
            Err(ApiError::LockSessionExpired | ApiError::LeaseNotFound) if contender.waiting.has_lapsed() => {
                return contender.waiting.end().await.map(|()| None);
            }
            Err(error) => {
                if claim.is_none() {
                    contender.leave().await;
                }
                return Err(if error == ApiError::LeaseNotFound { ApiError::LockSessionExpired } else { error });
            }
        };
        let confirmed = self.confirm(caller, &held.response).await;
        let Some(error) = confirmed.err().or(disconnected.is_cancelled().then_some(ApiError::Canceled)) else {
            let ttl = request.ttl.map(|_| contender.holding.lease.ttl_secs);
            return Ok(Some(held.map(|Holding { key, revision, .. }| Ok(HeldLock { key, revision, ttl }))));
        };
        // The client does not get the revision, so no other request would release the lock. The client of a continued
        // request may have got it earlier.
        if error != ApiError::LockSessionExpired && !held.response.is_continued {
            let released = match claim {
                Some(_) => contender.holding.end().await,
                None => {
                    let conditions = Conditions(vec![Condition::Revision(held.response.revision)]);
                    let request = ReleaseRequest { name: request.name.clone(), conditions, ..Default::default() };
                    self.release(caller, request).await.map(drop)
                }
            };
            if let Err(error) = released {
                tracing::warn!(%error, "failed to release a lock that its client did not receive");
                // The lock may still be held, and only this error tells the client that the outcome is unknown.
                return Err(ApiError::Timeout);
            }
        }
        Err(error)
    }

    /// Checks with the quorum that a lock is still held. This member may have applied its key only after its lease has
    /// ended.
    async fn confirm(&self, caller: &Caller, held: &Holding) -> Result<(), ApiError> {
        let (_, kv) = self.waiters.first(caller, RangeRequest { key: held.key.clone(), ..Default::default() }).await?;
        if kv.is_some_and(|kv| kv.create_revision <= held.revision) {
            Ok(())
        } else {
            Err(ApiError::LockSessionExpired)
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
    async fn refusal(&self, caller: &Caller, name: &[u8], oldest: KeyValue) -> Result<Bytes, ApiError> {
        if self.belongs_to(caller, name, &oldest).await? {
            return Ok(oldest.value);
        }
        let key = oldest.key.escape_ascii();
        Ok(format!("The key '{key}' blocks this lock, because it is below its name. Choose another name.\n").into())
    }

    /// Releases a lock.
    pub(crate) async fn release(
        &self,
        caller: &Caller,
        request: ReleaseRequest,
    ) -> Result<UnaryResponse<Release>, ApiError> {
        let ReleaseRequest { name, holder, conditions, is_forced } = request;
        let names_no_holder = conditions.is_empty() && holder.trim_ascii().is_empty();
        loop {
            let Some(owner) = self.holder(caller, &name).await?.1 else {
                return Ok(if conditions.allow(0) { Release::Free } else { Release::Unmet(0) }.into());
            };
            let is_other_holder = !holder.is_empty() && !is_same_holder(&holder, &owner.value);
            if is_other_holder || !conditions.allow(owner.mod_revision) {
                return Ok(Release::Unmet(owner.mod_revision).into());
            }
            if names_no_holder && !is_forced && owner.lease != 0 {
                return Ok(Release::HolderRequired.into());
            }
            // A repeated claim can give the key a TTL, so the command requires the version that was checked.
            let answer = self.waiters.delete_if_unchanged(caller, owner).await?;
            if answer.response.succeeded {
                return Ok(answer.map(|_| Release::Done));
            }
        }
    }
}

/// Returns true if two texts identify the same holder. For Terraform's texts, the field `ID` decides.
pub(crate) fn is_same_holder(claimed: &[u8], holder: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct LockInfo {
        #[serde(rename = "ID")]
        id: String,
    }
    let id = |text| serde_json::from_slice(text).ok().map(|LockInfo { id }| id);
    claimed.trim_ascii() == holder.trim_ascii() || id(claimed).is_some_and(|claimed| Some(claimed) == id(holder))
}

/// Acquires the lock, and waits in the queue if necessary. At the deadline, returns the key that still blocks it.
async fn acquire(
    contender: &mut Contender,
    deadline: Instant,
    disconnected: &CancellationToken,
) -> Result<Result<UnaryResponse<Holding>, KeyValue>, ApiError> {
    let queued = match contender.enter(Instant::now() < deadline).await? {
        Place::Held(held) => return Ok(Ok(held)),
        Place::Refused(oldest) => return Ok(Err(oldest)),
        Place::Waiting(queued) => queued,
    };
    let first = contender.first_in_queue(&queued, disconnected.clone());
    let is_first = tokio::select! {
        first = first => first.map(|()| true)?,
        error = contender.waiting.keep(queued.key.clone()) => return Err(error),
        () = sleep_until(deadline) => false,
    };
    if !is_first {
        let oldest = contender.oldest().await?.ok_or(ApiError::LockSessionExpired)?;
        if oldest.key != queued.key {
            return Ok(Err(oldest));
        }
    }
    contender.take_after_waiting(queued).await.map(Ok)
}
