//! The steps of one client of `/lock`: it takes the free lock, or joins the queue and takes the lock later.
//!
//! A client has two leases. The short one carries its key in the queue, and the member renews it. The other one has the
//! requested TTL, and carries the key of the holder. A key has the name of the lease with which it began.

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::{
    LockService,
    lock_key::hex,
    waiters::{Waiter, Waiters, prefix_end, prefix_of},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{PutRequest, RangeRequest, TxnRequest, TxnResponse, request_op::Request as Op},
            mvccpb::KeyValue,
            revgatepb::Extension,
        },
    },
    cluster::node::{Caller, UnaryResponse},
    service::{
        kv::{
            extended::{LONG_ID_BIT, new_lease},
            simple_txn::{first_entry, if_created_at},
        },
        lease::kept::KeptLease,
    },
    store::lease::TTL_MAX_SECS,
};

/// Longest TTL of the lease of a waiter, in seconds. After a crash of its member, its key blocks others for this time.
const WAITING_TTL_MAX_SECS: i64 = 10;

/// A client that wants a lock.
#[derive(Debug)]
pub(crate) struct Contender {
    waiters: Waiters,
    caller: Caller,
    name: Bytes,
    /// Text that identifies the client.
    pub(crate) holder: Bytes,
    /// True if the client has a claim, so that the queue may already have its key.
    pub(crate) has_claim: bool,
    /// True if the lock of this client has a lease.
    is_leased: bool,
    /// True while the waiting lease may exist.
    is_queued: bool,
    pub(crate) holding: KeptLease,
    pub(crate) waiting: KeptLease,
}

/// The place of a client at a lock.
#[derive(Debug)]
pub(crate) enum Place {
    Held(UnaryResponse<Holding>),
    Waiting(Queued),
    /// The client has no key, because this other one blocks the lock.
    Refused(KeyValue),
}

/// The key of a holder.
#[derive(Debug)]
pub(crate) struct Holding {
    pub(crate) key: Bytes,
    pub(crate) revision: i64,
    /// True if an earlier request with the same claim has acquired the lock.
    pub(super) is_continued: bool,
}

/// The key of a waiter.
#[derive(Debug)]
pub(crate) struct Queued {
    pub(crate) key: Bytes,
    pub(super) create_revision: i64,
}

impl LockService {
    /// Prepares a client that holds a lock for as long as its socket is open.
    pub(crate) async fn socket_contender(
        &self,
        caller: &Caller,
        name: Bytes,
        ttl_secs: i64,
        claim: Option<&[u8]>,
    ) -> Result<Contender, ApiError> {
        self.waiters.core.require_extensions(caller, "'hold'").await?;
        // A client without permission must not keep a socket open.
        self.holder(caller, &name).await?;
        self.contender(caller, name, Some(ttl_secs), claim, true)
    }

    /// Prepares a client. Its leases have an owner if it has a claim, or if it `is_held` by a socket. The caller must
    /// have checked that the feature level allows this.
    pub(super) fn contender(
        &self,
        caller: &Caller,
        name: Bytes,
        ttl_secs: Option<i64>,
        claim: Option<&[u8]>,
        is_held: bool,
    ) -> Result<Contender, ApiError> {
        let leases = &self.waiters.lease;
        let id = match claim {
            Some(claim) => leases.hash_claim(caller, [b"lock", &name], claim)? | LONG_ID_BIT,
            None => new_lease(0).id,
        };
        let has_claim = claim.is_some();
        let lease = |id, ttl_secs| KeptLease::new(leases, caller, id, ttl_secs, has_claim || is_held);
        // Only a lease can record the owner, so a lock with a claim and without a TTL gets one that never expires.
        let holding = lease(id, ttl_secs.unwrap_or(TTL_MAX_SECS));
        let waiting = lease(id ^ 1, holding.lease.ttl_secs.min(WAITING_TTL_MAX_SECS));
        let is_leased = ttl_secs.is_some() || has_claim;
        let (waiters, caller) = (self.waiters.clone(), caller.clone());
        Ok(Contender {
            waiters,
            caller,
            name,
            holder: Bytes::new(),
            has_claim,
            is_leased,
            is_queued: false,
            holding,
            waiting,
        })
    }
}

impl Contender {
    /// Continues an earlier request, takes the free lock, or joins the queue if the client `waits`.
    pub(crate) async fn enter(&mut self, waits: bool) -> Result<Place, ApiError> {
        // An attempt fails only if another command has changed the lock since its read.
        loop {
            let oldest = self.oldest().await?;
            let place = match (self.own_key().await?, oldest) {
                (Some(own), _) => self.take_over(own).await?,
                (None, None) => self.take_free().await?,
                (None, Some(oldest)) if !waits => Some(Place::Refused(oldest)),
                (None, Some(_)) if !self.waiters.may_wait => return Err(ApiError::TooManyRequests),
                (None, Some(_)) => self.enqueue().await?,
            };
            let Some(place) = place else { continue };
            let lease = if matches!(place, Place::Waiting(_)) { &mut self.waiting } else { &mut self.holding };
            if matches!(place, Place::Refused(_)) || lease.lease.owner == 0 || lease.renew_or_end().await? {
                return Ok(place);
            }
        }
    }

    /// Returns a future that resolves when no older key is left. The caller must renew the waiting lease meanwhile.
    pub(crate) fn first_in_queue(
        &self,
        queued: &Queued,
        disconnected: CancellationToken,
    ) -> impl Future<Output = Result<(), ApiError>> + use<> {
        let waiters = self.waiters.clone();
        let key = (queued.key.clone(), queued.create_revision);
        let waiter = Waiter::new(&self.caller, &self.name, key, self.waiting.lease.id);
        async move { waiters.wait_for_deletions(&waiter, &disconnected, ApiError::LockSessionExpired).await.map(drop) }
    }

    /// Moves the oldest key to the holder's lease. The new revision exceeds those of all earlier holders.
    pub(crate) async fn take_after_waiting(&mut self, queued: Queued) -> Result<UnaryResponse<Holding>, ApiError> {
        let Queued { key, create_revision } = queued;
        let txn = if_created_at(key.clone(), create_revision, self.put(&key, self.holding_id()));
        let required = Some(self.waiting.owned()).filter(|lease| lease.owner != 0);
        let held = self.write_held(key, txn, Extension { required, ..Extension::default() }).await?;
        let held = held.ok_or(ApiError::LockSessionExpired)?;
        if !self.waiters.core.has_extensions() {
            self.waiting.clean_up().await;
        }
        self.is_queued = false;
        if required.is_some() {
            self.holding.renew_once().await?;
        }
        Ok(held)
    }

    /// Removes the client from the queue, if it may have a key there. Returns false if that fails.
    pub(crate) async fn leave(&self) -> bool {
        !self.is_queued || self.waiting.clean_up().await
    }

    /// Returns the key that holds or blocks the lock.
    pub(super) async fn oldest(&self) -> Result<Option<KeyValue>, ApiError> {
        Ok(self.waiters.owner(&self.caller, &prefix_of(&self.name)).await?.1)
    }

    /// Returns the key of an earlier request with the same claim. Must follow a linearizable read.
    async fn own_key(&self) -> Result<Option<KeyValue>, ApiError> {
        for lease in [&self.holding, &self.waiting].into_iter().filter(|_| self.has_claim) {
            let read = RangeRequest { key: self.key_of(lease.lease.id), serializable: true, ..Default::default() };
            if let (_, own @ Some(_)) = self.waiters.first(&self.caller, read).await? {
                return Ok(own);
            }
        }
        Ok(None)
    }

    /// Becomes the owner of the lease of a key. The key keeps its revision, so fenced writes keep working.
    async fn take_over(&mut self, own: KeyValue) -> Result<Option<Place>, ApiError> {
        self.is_queued |= own.lease == self.waiting.lease.id;
        let Some(kept) = [&self.holding, &self.waiting].into_iter().find(|kept| kept.lease.id == own.lease) else {
            // Another client has overwritten the key.
            return Ok(Some(Place::Refused(own)));
        };
        let read = Op::RequestRange(RangeRequest { key: own.key.clone(), keys_only: true, ..Default::default() });
        let txn = if_created_at(own.key.clone(), own.create_revision, read);
        let answer = self.execute(txn, &mut Extension::with_lease(kept.lease)).await?;
        let current = answer.response.responses.first().and_then(first_entry);
        // The earlier request may have got the lock since the read.
        if current.is_none_or(|current| current.mod_revision != own.mod_revision) {
            return Ok(None);
        }
        let KeyValue { key, create_revision, mod_revision, lease, .. } = own;
        Ok(Some(if lease == self.holding.lease.id {
            Place::Held(answer.map(|_| Holding { key, revision: mod_revision, is_continued: true }))
        } else {
            Place::Waiting(Queued { key, create_revision })
        }))
    }

    /// Acquires the lock if its queue is empty.
    async fn take_free(&mut self) -> Result<Option<Place>, ApiError> {
        let prefix = prefix_of(&self.name);
        let key = self.key_of(self.holding_id());
        let mut txn = if_created_at(prefix.clone(), 0, self.put(&key, self.holding_id()));
        txn.compare[0].range_end = prefix_end(&prefix);
        Ok(self.write_held(key, txn, Extension::default()).await?.map(Place::Held))
    }

    /// Joins the queue, unless another request with the same claim has a key by now.
    async fn enqueue(&mut self) -> Result<Option<Place>, ApiError> {
        let key = self.key_of(self.waiting.lease.id);
        let put = self.put(&key, self.waiting.lease.id);
        let mut txn = if_created_at(key.clone(), 0, put.clone());
        if self.has_claim {
            txn.compare.extend(if_created_at(self.key_of(self.holding.lease.id), 0, put).compare);
        }
        let answer = self.execute(txn, &mut Extension::with_lease(self.waiting.lease)).await;
        self.is_queued |= !answer.as_ref().is_err_and(ApiError::is_refusal);
        let response = answer?.response;
        let create_revision = response.header.unwrap_or_default().revision;
        Ok(response.succeeded.then_some(Place::Waiting(Queued { key, create_revision })))
    }

    /// Executes a txn that writes the key of the holder.
    async fn write_held(
        &mut self,
        key: Bytes,
        txn: TxnRequest,
        mut extension: Extension,
    ) -> Result<Option<UnaryResponse<Holding>>, ApiError> {
        extension.leases.extend(self.is_leased.then_some(self.holding.lease));
        let answer = self.execute(txn, &mut extension).await;
        if answer.as_ref().is_err_and(|error| !error.is_refusal()) && self.is_leased && !self.has_claim {
            // The client cannot continue this request, so the lock would block others for its whole TTL.
            self.holding.clean_up().await;
        }
        let answer = answer?;
        // A followed etcd can have a higher minimum.
        self.holding.lease = extension.leases.pop().unwrap_or(self.holding.lease);
        let revision = answer.response.header.unwrap_or_default().revision;
        Ok(answer.response.succeeded.then(|| answer.map(|_| Holding { key, revision, is_continued: false })))
    }

    async fn execute(
        &self,
        txn: TxnRequest,
        extension: &mut Extension,
    ) -> Result<UnaryResponse<TxnResponse>, ApiError> {
        if extension.is_empty() {
            return self.waiters.kv.txn(&self.caller, txn).await;
        }
        self.waiters.kv.extended_txn(&self.caller, txn, extension).await
    }

    /// Returns the lease of the holder's key, or 0 if it has none.
    fn holding_id(&self) -> i64 {
        if self.is_leased { self.holding.lease.id } else { 0 }
    }

    fn key_of(&self, lease: i64) -> Bytes {
        [&self.name, &b"/"[..], hex(lease).as_bytes()].concat().into()
    }

    fn put(&self, key: &Bytes, lease: i64) -> Op {
        Op::RequestPut(PutRequest { key: key.clone(), value: self.holder.clone(), lease, ..Default::default() })
    }
}
