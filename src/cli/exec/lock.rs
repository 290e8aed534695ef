//! Locks, compatible with etcd's locks and elections.
//!
//! Each client writes a key `NAME/LEASE` with its lease. The client with the oldest key holds the lock. Every other
//! client waits until the key directly before its own is deleted. This module implements the queue itself instead of
//! calling `/v3/lock`, so that a client keeps its place in the queue after a lost connection.

use std::{process, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::{self, Instant};

use super::lease::Lease;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                PutRequest, RangeRequest, TxnRequest, TxnResponse,
                range_request::{SortOrder, SortTarget},
                request_op::Request,
            },
            mvccpb::KeyValue,
        },
    },
    cli::{
        client::{Changes, Client, ClientError, CommandError, Update, Warnings, leases, put_if},
        keys::{Target, shown},
        output::terminal,
    },
    service::simple_txn::{first_entry, operation},
};

/// Time between two attempts to reach the store.
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Extra time after the deadline for requests that are still in flight.
const WAIT_EXTRA: Duration = Duration::from_secs(5);
/// Timeout for releasing a lock. If the release fails, the lock ends when its lease expires.
const RELEASE_MAX: Duration = Duration::from_secs(3);

/// The queue for a lock, in which this process waits with a lease.
#[derive(Debug)]
pub(super) struct Queue {
    client: Arc<Client>,
    name: Vec<u8>,
    /// Lifetime of the lease, in seconds.
    ttl: i64,
    /// ID of the current lease; `None` before the first one is granted, and after the lock is released.
    lease: Mutex<Option<i64>>,
    warnings: Mutex<Warnings>,
}

/// A lock that this process holds.
#[derive(Debug)]
pub(super) struct Lock {
    pub(super) lease: Lease,
    pub(super) key: Bytes,
    /// Revision at which the key was created. Each holder has a higher revision than all earlier holders.
    pub(super) revision: i64,
}

impl Queue {
    pub(super) fn new(client: Arc<Client>, name: &[u8], ttl: i64) -> Queue {
        Queue { client, name: name.to_owned(), ttl, lease: Mutex::new(None), warnings: Mutex::default() }
    }

    /// Waits for the lock, but not longer than `wait`.
    ///
    /// # Errors
    /// Another client still holds the lock when `wait` has passed, or the first request fails. Later connection
    /// failures are retried until `wait` has passed.
    pub(super) async fn acquire(&self, wait: Option<Duration>) -> Result<Lock, CommandError> {
        // A duration that is too long for the clock means no limit.
        let deadline = wait.and_then(|wait| Instant::now().checked_add(wait));
        let limit = wait.map_or(Duration::MAX, |wait| wait.saturating_add(WAIT_EXTRA));
        let hangs = |_| {
            Err(CommandError::Failed(format!("failed to wait for {}: the member did not respond", shown(&self.name))))
        };
        time::timeout(limit, self.acquire_before(deadline)).await.unwrap_or_else(hangs)
    }

    async fn acquire_before(&self, deadline: Option<Instant>) -> Result<Lock, CommandError> {
        let mut is_first = true;
        loop {
            let lease = match Lease::grant(&self.client, self.ttl).await {
                Ok(lease) => lease,
                Err(error) if !error.is_final() && !is_first => {
                    self.retry(&error, deadline).await?;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            is_first = false;
            let earlier = self.lease.lock().replace(lease.id);
            if let Some(earlier) = earlier {
                // The key of the earlier lease may still be in the queue. If the request fails, the key is deleted when
                // that lease expires.
                let _ = leases::revoke(&self.client, earlier).await;
            }
            let key = Bytes::from([&self.name[..], format!("/{:x}", lease.id).as_bytes()].concat());
            let acquired = tokio::select! {
                revision = self.wait_in_queue(&lease, &key, deadline) => revision?,
                () = lease.expired() => None,
            };
            if let Some(revision) = acquired {
                return Ok(Lock { lease, key, revision });
            }
            let lock = terminal::line(&shown(&self.name));
            tracing::warn!(%lock, "lease expired while waiting for the lock, waiting again");
        }
    }

    /// Waits until this process holds the lock. Returns the revision of its key, or `None` if the lease has expired.
    async fn wait_in_queue(
        &self,
        lease: &Lease,
        key: &Bytes,
        deadline: Option<Instant>,
    ) -> Result<Option<i64>, CommandError> {
        let put = PutRequest { key: key.clone(), value: holder_name().into(), lease: lease.id, ..Default::default() };
        let enter = put_if(put, Some(0));
        let mut revision = None;
        let mut is_reported = false;
        loop {
            let step = async {
                let revision = match revision {
                    Some(revision) => revision,
                    // The request adds the key only if it does not exist, so it may be repeated.
                    None => entered_at(&self.client.call("/v3/kv/txn", &enter).await?),
                };
                Ok::<_, ClientError>((revision, self.position(key, revision).await?))
            };
            let (entered, (position, store_revision)) = match step.await {
                Ok(position) => position,
                Err(error) if error.is(&ApiError::LeaseNotFound) => return Ok(None),
                Err(error) => {
                    self.retry(&error, deadline).await?;
                    continue;
                }
            };
            revision = Some(entered);
            match position {
                Position::Removed => return Ok(None),
                // The lease may have expired since the member answered. The next renewal shows if it is still valid.
                Position::First if lease.stop_at().is_none_or(|stop_at| Instant::now() >= stop_at) => {
                    time::sleep(lease.renewal_interval()).await;
                }
                Position::First => return Ok(Some(entered)),
                Position::After(holder) => {
                    if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                        return Err(self.still_held(&holder));
                    }
                    if holder.lease == 0 && !is_reported {
                        is_reported = true;
                        tracing::warn!(
                            key = %terminal::line(&shown(&holder.key)),
                            "waiting for a key that never expires. Is it a key of another program? A lock needs a folder of its own"
                        );
                    }
                    let recheck_at = Instant::now() + lease.renewal_interval();
                    let until = deadline.map_or(recheck_at, |deadline| deadline.min(recheck_at));
                    // The timeout ends the watch if its member does not respond any more.
                    let _ = time::timeout_at(until, deleted(&self.client, &holder.key, store_revision)).await;
                }
            }
        }
    }

    /// Returns the position of a key in the queue, and the revision of the store for which this position is valid.
    async fn position(&self, key: &Bytes, revision: i64) -> Result<(Position, i64), ClientError> {
        let own = RangeRequest { key: key.clone(), ..Default::default() };
        let before = RangeRequest {
            max_create_revision: revision - 1,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Descend.into(),
            limit: 1,
            ..Target::folder(&self.name).request()
        };
        let success = [own, before].map(Request::RequestRange).map(operation).into();
        let response: TxnResponse =
            self.client.call("/v3/kv/txn", &TxnRequest { success, ..Default::default() }).await?;
        let mut entries = response.responses.iter().map(first_entry);
        let (own, before) = (entries.next().flatten(), entries.next().flatten());
        let position = match (own.filter(|own| own.create_revision == revision), before) {
            (Some(_), Some(holder)) => Position::After(holder.clone()),
            (Some(_), None) => Position::First,
            (None, _) => Position::Removed,
        };
        Ok((position, response.header.unwrap_or_default().revision))
    }

    /// Waits before the next attempt. Fails if the error is permanent or the deadline has passed.
    async fn retry(&self, error: &ClientError, deadline: Option<Instant>) -> Result<(), CommandError> {
        if error.is_final() || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(CommandError::Failed(format!("failed to wait for {}: {error}", shown(&self.name))));
        }
        if self.warnings.lock().is_due(error) {
            let lock = terminal::line(&shown(&self.name));
            tracing::warn!(%error, %lock, "interrupted while waiting for the lock, trying again");
        }
        self.client.leave_member(self.client.member());
        time::sleep(LOCK_RETRY_INTERVAL).await;
        Ok(())
    }

    fn still_held(&self, holder: &KeyValue) -> CommandError {
        let value = if holder.value.is_empty() { &holder.key } else { &holder.value };
        CommandError::No(format!(
            "{} was not acquired in time: {} is ahead in the queue",
            shown(&self.name),
            shown(value)
        ))
    }

    /// Releases the lock or leaves the queue.
    pub(super) async fn leave(&self) {
        let Some(lease) = self.lease.lock().take() else { return };
        let revoked = async {
            while let Err(error) = leases::revoke(&self.client, lease).await {
                if error.is_final() {
                    return Err(error);
                }
                self.client.leave_member(self.client.member());
                time::sleep(LOCK_RETRY_INTERVAL).await;
            }
            Ok(())
        };
        match time::timeout(RELEASE_MAX, revoked).await {
            Ok(Ok(())) => {}
            // The lease has already expired.
            Ok(Err(error)) if error.is(&ApiError::LeaseNotFound) => {}
            _ => tracing::warn!(
                lock = %terminal::line(&shown(&self.name)),
                "failed to release the lock, it ends with its lease after at most {}s",
                self.ttl
            ),
        }
    }

    /// Waits until the key of a lock is deleted, for example by an administrator.
    pub(super) async fn removed(&self, lock: &Lock) {
        let mut store_revision = lock.revision;
        loop {
            deleted(&self.client, &lock.key, store_revision).await;
            match self.position(&lock.key, lock.revision).await {
                Ok((Position::Removed, _)) => return,
                Ok((_, revision)) => store_revision = revision,
                // `Lease::endangered` detects an interruption that lasts too long.
                Err(_) => {}
            }
        }
    }
}

/// Position of a key in the queue.
enum Position {
    First,
    /// Other clients are ahead. Contains the entry directly before the key.
    After(KeyValue),
    /// The key was deleted.
    Removed,
}

/// Returns the revision at which the key entered the queue.
fn entered_at(response: &TxnResponse) -> i64 {
    let existing = response.responses.first().and_then(first_entry);
    existing.map_or(response.header.unwrap_or_default().revision, |entry| entry.create_revision)
}

/// Returns the name of this process in the queue: host name and process ID. Other clients see it as the value of the
/// key.
fn holder_name() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = if host.trim().is_empty() { "unknown" } else { host.trim() };
    format!("{host}:{}", process::id())
}

/// Waits until a key is deleted after a revision, or until the watch fails or has a gap.
async fn deleted(client: &Client, key: &Bytes, revision: i64) {
    if let Ok(mut changes) = Changes::new(client, (key.clone(), Bytes::new()), revision + 1).connected().await {
        loop {
            match changes.next().await {
                Ok(Update::Changed(changes)) if changes.iter().any(|change| change.is_deletion) => return,
                Ok(Update::Changed(_) | Update::Connected) => {}
                Ok(Update::Gap { .. }) | Err(_) => break,
            }
        }
    }
    // The caller tries again, but not immediately.
    time::sleep(LOCK_RETRY_INTERVAL).await;
}
