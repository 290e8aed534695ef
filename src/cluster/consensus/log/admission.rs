//! Allocates the disk space of an entry before this member takes it.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use tokio::sync::{Mutex, Notify, oneshot};

use super::log_store::LogStore;
use crate::{
    base::error::ApiError,
    cluster::consensus::{batch::ProposalBatch, state_machine::disk_thread::DiskThread},
    store::{
        mvcc::Store,
        space::{Claim, Demand, Role, Work},
        wal::Wal,
    },
};

/// Growth of the log after which the leader asks the other voters about their disks, in bytes.
const SURVEY_STEP_BYTES: u64 = 64 * 1024;

/// The check of the disk space that precedes each entry.
pub(in crate::cluster::consensus) struct Admission {
    log: LogStore,
    store: Store,
    /// The thread that grows the data file.
    thread: DiskThread,
    /// A fair lock, which keeps the batches in order while one waits for its space.
    order: Mutex<()>,
    /// Number of unanswered requests for space.
    requests: Arc<AtomicUsize>,
    /// Size of all batches so far, in bytes.
    proposed_bytes: AtomicU64,
    grown: Notify,
    /// The reason why other voters have no space for new data.
    peer_shortage: crate::base::sync::Mutex<Option<String>>,
}

/// A guard that counts a request for space until the disk has responded, even if its proposal has timed out.
struct Unanswered(Arc<AtomicUsize>);

impl Drop for Unanswered {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Admission {
    pub(in crate::cluster::consensus) fn new(log: LogStore, store: Store) -> io::Result<Admission> {
        Ok(Admission {
            thread: log.disk_thread().start_another("raft-space")?,
            log,
            store,
            order: Mutex::default(),
            requests: Arc::default(),
            proposed_bytes: AtomicU64::new(0),
            grown: Notify::new(),
            peer_shortage: crate::base::sync::Mutex::default(),
        })
    }

    /// Claims the space of a batch that this leader is about to append.
    ///
    /// # Errors
    /// Fails with [`ApiError::DiskFull`] if the batch does not fit here, or if it adds data that other voters have no
    /// space for.
    pub(in crate::cluster::consensus) async fn admit(
        &self,
        batch: &ProposalBatch,
        (demand, role): (Demand, Role),
    ) -> Result<Claim, ApiError> {
        let _order = self.order.lock().await;
        if role == Role::Proposer {
            self.check_peers(demand.work)?;
        }
        let bytes = batch.plain_bytes() as u64;
        let before = self.proposed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before % SURVEY_STEP_BYTES + bytes >= SURVEY_STEP_BYTES {
            self.grown.notify_one();
        }
        self.settle(self.store.space().claim(demand, batch.encoded().len() as u64), role).await
    }

    /// Fails if other voters have no space for this kind of work.
    pub(in crate::cluster::consensus) fn check_peers(&self, work: Work) -> Result<(), ApiError> {
        let shortage = self.peer_shortage.lock().clone().filter(|_| work == Work::Adds);
        shortage.map_or(Ok(()), |reason| Err(ApiError::DiskFull(reason)))
    }

    /// Allocates the space of a claim, and decides on it.
    pub(in crate::cluster::consensus) async fn settle(&self, claim: Claim, role: Role) -> Result<Claim, ApiError> {
        loop {
            let (for_log, for_file) = claim.allocations(role);
            if for_log {
                Box::pin(self.enlarge_log()).await?;
            }
            if for_file {
                Box::pin(self.enlarge_file()).await?;
            }
            if let Some(outcome) = claim.settle(role) {
                return outcome.map(|()| claim);
            }
        }
    }

    /// Waits until the log has grown by a step since the last call.
    pub(in crate::cluster::consensus) async fn grown(&self) {
        self.grown.notified().await;
    }

    /// Refuses batches that add data for this reason. `None` admits them again.
    pub(in crate::cluster::consensus) fn set_peer_shortage(&self, reason: Option<String>) {
        *self.peer_shortage.lock() = reason;
    }

    /// Returns true while a disk has not answered a request for space.
    pub(in crate::cluster::consensus) fn is_waiting(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }

    fn begin_request(&self) -> Unanswered {
        self.requests.fetch_add(1, Ordering::Relaxed);
        Unanswered(Arc::clone(&self.requests))
    }

    /// Asks the log's thread for the space of all claims.
    async fn enlarge_log(&self) -> Result<(), ApiError> {
        // Simulated time must not pass while the log's thread works.
        #[cfg(test)]
        if self.log.shared.intercepted.get().is_some() {
            return self.log.reserve_intercepted().ok_or(ApiError::Stopped);
        }
        let ((sender, outcome), request) = (oneshot::channel(), self.begin_request());
        let on_durable = move |written| {
            drop(request);
            // Sending fails only if the proposal has timed out.
            drop(sender.send(written));
        };
        self.log.write(Wal::append, Vec::new(), on_durable).map_err(|_| ApiError::Stopped)?;
        outcome.await.ok().and_then(Result::ok).map(drop).ok_or(ApiError::Stopped)
    }

    /// Grows the data file for all claims.
    async fn enlarge_file(&self) -> Result<(), ApiError> {
        let (store, request) = (self.store.clone(), self.begin_request());
        let allocate = move || {
            let _until_the_response = request;
            store.allocate_space().map_err(io::Error::other)
        };
        self.thread.run(allocate).await.map_err(|_| ApiError::Stopped)
    }
}
