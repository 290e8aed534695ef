//! The queue of waiters that locks and elections share, as in etcd's `concurrency` package.
//!
//! Every waiter puts a key `<name>/<lease in hex>` that is attached to its lease. The waiter with the oldest key is the
//! owner: it holds the lock or leads the election. Every other waiter watches for the deletion of the next older key,
//! so that each deletion wakes only one waiter. Unlike in etcd, a waiter gets an error at once if its own key is
//! deleted, for example because its lease expired.
//!
//! Waiting has no timeout of its own. It ends when the client disconnects, when the client's deadline passes, or when
//! the member shuts down.

use std::{
    future::{Future, poll_fn},
    sync::Arc,
};

use bytes::Bytes;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use super::lock_key::hex;
use crate::{
    base::{
        error::ApiError,
        memory::LOCK_WAITERS_MAX,
        proto::{
            etcdserverpb::{
                self as pb,
                compare::{CompareResult, CompareTarget, TargetUnion},
                range_request::{SortOrder, SortTarget},
                request_op::Request as Op,
                response_op::Response as OpResponse,
                watch_create_request::FilterType,
                watch_request::RequestUnion,
            },
            mvccpb::KeyValue,
            revgatepb::command::Request,
        },
    },
    cluster::node::{Caller, Core, UnaryResponse, read_error},
    service::{
        kv::{
            KvService,
            simple_txn::{if_created_at, operation},
        },
        lease::LeaseService,
        watch::{WatchOutput, WatchService, WatchSession},
    },
    store::watch::Event,
};

/// Maximum number of running requests. It exceeds the limit of waiters, so that free locks and clean-ups still run.
const REQUESTS_MAX: usize = 2 * LOCK_WAITERS_MAX;
/// TTL of the lease for a client that has none, in seconds. The lease is never renewed, so the client loses the lock or
/// the leadership when it expires.
const SESSION_TTL_SECS: i64 = 60;

/// The queues of waiters for locks and elections. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::service) struct Waiters {
    pub(in crate::service) core: Core,
    pub(in crate::service) kv: KvService,
    pub(in crate::service) lease: LeaseService,
    pub(in crate::service) watch: WatchService,
    /// Requests that wait in a queue, or clean up after a disconnected client.
    pub(in crate::service) requests: TaskTracker,
    /// False if a request must fail instead of waiting.
    pub(in crate::service) may_wait: bool,
}

/// The lease that a waiter's key is attached to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::service) struct Session {
    pub(in crate::service) lease: i64,
    /// True if the lease was granted here, for a client that had none.
    is_own: bool,
}

#[derive(Debug)]
pub(in crate::service) struct Waiter {
    caller: Caller,
    prefix: Bytes,
    pub(in crate::service) key: Bytes,
    pub(in crate::service) session: Session,
    pub(in crate::service) create_revision: i64,
    /// Header of the txn that created or found the key.
    pub(in crate::service) header: Option<pb::ResponseHeader>,
    /// Value of the key if it already existed, because the client has repeated its request.
    pub(super) existing_value: Option<Bytes>,
}

impl Waiter {
    /// Returns the waiter for a key that the caller has put into the queue, with its create revision.
    pub(super) fn new(caller: &Caller, name: &[u8], (key, create_revision): (Bytes, i64), lease: i64) -> Waiter {
        let session = Session { lease, is_own: false };
        let (caller, prefix) = (caller.clone(), prefix_of(name));
        Waiter { caller, prefix, key, session, create_revision, header: None, existing_value: None }
    }
}

impl Waiters {
    /// Runs a request that may wait, on a task of its own. If the client disconnects, the token is canceled, and the
    /// request continues until it has deleted its key and its lease.
    pub(in crate::service) async fn run<T, F>(
        &self,
        request: impl FnOnce(CancellationToken) -> F,
    ) -> Result<T, ApiError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, ApiError>> + Send + 'static,
    {
        if self.requests.len() >= REQUESTS_MAX {
            return Err(ApiError::TooManyRequests);
        }
        let disconnected = CancellationToken::new();
        let task = self.requests.spawn(request(disconnected.clone()));
        let _cancel_on_drop = disconnected.drop_guard();
        task.await.unwrap_or_else(|error| Err(ApiError::Internal(error.to_string())))
    }

    /// Returns a session with the client's lease. Grants a lease with a TTL of [`SESSION_TTL_SECS`] if the client has
    /// none.
    pub(in crate::service) async fn session(&self, caller: &Caller, lease: i64) -> Result<Session, ApiError> {
        if lease != 0 {
            return Ok(Session { lease, is_own: false });
        }
        let request = pb::LeaseGrantRequest { id: 0, ttl: SESSION_TTL_SECS };
        let lease = self.lease.grant(caller, request).await?.id;
        Ok(Session { lease, is_own: true })
    }

    /// Revokes the lease of a session if it was granted here.
    pub(super) async fn close_session(&self, session: Session) {
        if session.is_own {
            self.clean_up(session, Request::LeaseRevoke(pb::LeaseRevokeRequest { id: session.lease })).await;
        }
    }

    /// Adds a client to the queue of `name`, or returns the existing waiter with the same lease.
    pub(super) async fn enqueue(
        &self,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter, ApiError> {
        let session = self.session(caller, lease).await?;
        let waiter = self.put_key(caller, name, session, value).await;
        if waiter.is_err() {
            self.close_session(session).await;
        }
        waiter
    }

    async fn put_key(&self, caller: &Caller, name: &[u8], session: Session, value: Bytes) -> Result<Waiter, ApiError> {
        let prefix = prefix_of(name);
        let key = Bytes::from([&prefix, hex(session.lease).as_bytes()].concat());
        let put = pb::PutRequest { key: key.clone(), value, lease: session.lease, ..Default::default() };
        let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
        let failure = vec![pb::RequestOp { request: Some(Op::RequestRange(get)) }];
        let txn = pb::TxnRequest { failure, ..if_created_at(key.clone(), 0, Op::RequestPut(put)) };
        let response = self.kv.txn(caller, txn).await?.response;
        let existing = response.responses.into_iter().next().and_then(|op| match op.response {
            Some(OpResponse::ResponseRange(range)) => range.kvs.into_iter().next(),
            _ => None,
        });
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        Ok(Waiter {
            caller: caller.clone(),
            prefix,
            key,
            session,
            create_revision: existing.as_ref().map_or(revision, |kv| kv.create_revision),
            header: response.header,
            existing_value: existing.map(|kv| kv.value),
        })
    }

    /// Waits until a waiter is the owner. Returns the header of the read that confirmed this, or `None` if the waiter
    /// was the owner from the beginning. Fails with `expired` if the waiter's key is deleted during the wait. After a
    /// failure, the waiter has left the queue.
    pub(in crate::service) async fn wait(
        &self,
        waiter: Waiter,
        disconnected: &CancellationToken,
        expired: ApiError,
    ) -> Result<Option<pb::ResponseHeader>, ApiError> {
        let outcome = self.wait_for_deletions(&waiter, disconnected, expired).await;
        if outcome.is_err() {
            self.leave(waiter).await;
        }
        outcome
    }

    /// Like [`Waiters::wait`], but leaves the key in the queue after a failure.
    pub(super) async fn wait_for_deletions(
        &self,
        waiter: &Waiter,
        disconnected: &CancellationToken,
        expired: ApiError,
    ) -> Result<Option<pb::ResponseHeader>, ApiError> {
        let mut has_waited = false;
        loop {
            let header = self.check_key(waiter, true, &expired).await?;
            let Some(older) = self.next_older(waiter).await? else {
                // This member may lag. The lease may have ended since, and another waiter may be the owner.
                let header = self.check_key(waiter, false, &expired).await?;
                // If the client has disconnected, no task would release the lock.
                return if disconnected.is_cancelled() {
                    Err(ApiError::Canceled)
                } else {
                    Ok(has_waited.then_some(header))
                };
            };
            if !self.may_wait {
                return Err(ApiError::TooManyRequests);
            }
            let deletions = [&waiter.key, &older.key].map(|key| pb::WatchCreateRequest {
                key: key.clone(),
                start_revision: header.revision + 1,
                filters: vec![FilterType::Noput.into()],
                ..Default::default()
            });
            let mut deletions = self.watch(&waiter.caller, deletions);
            tokio::select! {
                // A key was deleted, or events were lost that may include a deletion. Check again in both cases.
                deleted = deletions.next() => drop(deleted?),
                () = disconnected.cancelled() => return Err(ApiError::Canceled),
            }
            has_waited = true;
        }
    }

    /// Fails with `expired` if the key of a waiter no longer exists. Returns the header of the read.
    async fn check_key(
        &self,
        waiter: &Waiter,
        serializable: bool,
        expired: &ApiError,
    ) -> Result<pb::ResponseHeader, ApiError> {
        let request = pb::RangeRequest { key: waiter.key.clone(), serializable, ..Default::default() };
        let (header, own) = self.first(&waiter.caller, request).await?;
        if own.is_some_and(|kv| kv.create_revision == waiter.create_revision) {
            Ok(header)
        } else {
            Err(expired.clone())
        }
    }

    /// Removes a waiter from the queue. Keeps a key that already existed, because it belongs to another request.
    pub(super) async fn leave(&self, waiter: Waiter) {
        if waiter.session.is_own {
            self.close_session(waiter.session).await;
        } else if waiter.existing_value.is_none() {
            let delete = pb::DeleteRangeRequest { key: waiter.key.clone(), ..Default::default() };
            let txn = if_created_at(waiter.key, waiter.create_revision, Op::RequestDeleteRange(delete));
            self.clean_up(waiter.session, Request::Txn(txn)).await;
        }
    }

    /// Executes a command that cleans up after a client. The member proposes it itself, because the client's token may
    /// have expired in the meantime.
    async fn clean_up(&self, session: Session, request: Request) {
        match self.core.propose_own(request).await {
            // The lease has expired, or the client has revoked it.
            Ok(_) | Err(ApiError::LeaseNotFound) => {}
            Err(error) => {
                tracing::warn!(lease = session.lease, %error, "failed to clean up, the key remains until its lease ends")
            }
        }
    }

    /// Executes an operation on a key if the key still has the given create revision.
    pub(super) async fn execute_if_created_at(
        &self,
        caller: &Caller,
        (key, create_revision): (Bytes, i64),
        operation: Op,
    ) -> Result<UnaryResponse<pb::TxnResponse>, ApiError> {
        self.kv.txn(caller, if_created_at(key, create_revision, operation)).await
    }

    /// Deletes a key unless it has been written since this entry was read.
    pub(super) async fn delete_if_unchanged(
        &self,
        caller: &Caller,
        KeyValue { key, mod_revision, .. }: KeyValue,
    ) -> Result<UnaryResponse<pb::TxnResponse>, ApiError> {
        let compare = pb::Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
        };
        let delete = operation(Op::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }));
        self.kv.txn(caller, pb::TxnRequest { compare: vec![compare], success: vec![delete], failure: Vec::new() }).await
    }

    pub(in crate::service) fn watch(
        &self,
        caller: &Caller,
        requests: impl IntoIterator<Item = pb::WatchCreateRequest>,
    ) -> KeyWatch {
        let mut session = self.watch.open(caller.clone(), false, None);
        for create in requests {
            session.handle(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        }
        KeyWatch(session)
    }

    async fn next_older(&self, waiter: &Waiter) -> Result<Option<KeyValue>, ApiError> {
        let request = pb::RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: waiter.create_revision - 1,
            // A local read is enough: this member has applied the txn that created the waiter's key, so it knows all
            // older keys.
            serializable: true,
            ..by_age(&waiter.prefix)
        };
        // No key can be older than revision 1, and a maximum of 0 would mean that there is no maximum.
        if request.max_create_revision <= 0 {
            return Ok(None);
        }
        self.first(&waiter.caller, request).await.map(|(_, kv)| kv)
    }

    /// Returns the key of the owner: the oldest key in the queue with `prefix`.
    pub(super) async fn owner(
        &self,
        caller: &Caller,
        prefix: &[u8],
    ) -> Result<(pb::ResponseHeader, Option<KeyValue>), ApiError> {
        self.first(caller, pb::RangeRequest { sort_order: SortOrder::Ascend.into(), ..by_age(prefix) }).await
    }

    pub(in crate::service) async fn first(
        &self,
        caller: &Caller,
        request: pb::RangeRequest,
    ) -> Result<(pb::ResponseHeader, Option<KeyValue>), ApiError> {
        let mut read = self.kv.range(caller, &request).await?;
        let mut first = None;
        read.cursor
            .next_chunk(1, &mut |kv| first = first.take().or_else(|| Some(kv.to_owned())))
            .map_err(read_error)?;
        Ok((read.header, first))
    }
}

/// Returns the common prefix of the keys in a queue.
pub(super) fn prefix_of(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// Returns the range end for a prefix that ends with `/`.
pub(in crate::service) fn prefix_end(prefix: &[u8]) -> Bytes {
    // `0` is the byte after `/`, so there is no carry.
    [prefix.strip_suffix(b"/").unwrap_or(prefix), b"0"].concat().into()
}

fn by_age(prefix: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::copy_from_slice(prefix),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// Watches on keys, with the permissions of a caller.
pub(in crate::service) struct KeyWatch(WatchSession);

impl KeyWatch {
    /// Returns the next events, or `None` if a compaction has removed some of them. Fails with [`ApiError::Stopped`]
    /// when the member shuts down.
    pub(in crate::service) async fn next(&mut self) -> Result<Option<(pb::ResponseHeader, Vec<Arc<Event>>)>, ApiError> {
        loop {
            match poll_fn(|context| self.0.poll_next(context)).await {
                None => return Err(self.0.failure().unwrap_or(ApiError::Stopped)),
                Some(WatchOutput::Events { header, events, .. }) => return Ok(Some((header, events.to_vec()))),
                Some(WatchOutput::Control(response)) if response.canceled => {
                    let is_compacted = response.compact_revision != 0;
                    return if is_compacted { Ok(None) } else { Err(ApiError::WatchRefused(response.cancel_reason)) };
                }
                Some(WatchOutput::Control(_)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_end_with_the_lease_in_the_format_of_go() {
        assert_eq!(hex(0x1b4a_22c7_0798_9003), "1b4a22c707989003");
        assert_eq!(hex(17), "11");
        assert_eq!(hex(-5), "-5");
        assert_eq!(hex(i64::MIN), "-8000000000000000");
    }

    #[test]
    fn a_queue_covers_all_keys_below_its_name() {
        assert_eq!(prefix_of(b"a"), "a/");
        assert_eq!(prefix_of(b""), "/");
        assert_eq!(prefix_end(b"a/"), "a0");
    }
}
