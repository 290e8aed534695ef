//! Admits the entries of a leader to the disk space that its log has reserved.
//!
//! The log cannot refuse an entry. One that does not fit on a full disk blocks all later records, including the deletes
//! and purges that would free space. Each entry therefore gets its space before it is proposed.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify, oneshot},
    time::Instant,
};

use super::log_store::LogStore;
use crate::{
    apply::growth_bytes,
    consensus::types::ProposalBatch,
    error::ApiError,
    space::{Decision, Level, Role, Work, decide},
    wal::{PendingEntry, Reserve, Wal},
};

/// Time after a refusal in which the log purges as on a full disk. It spans several checks of the free space.
const PURGE_TIME: Duration = Duration::from_secs(2);
/// Growth of the log after which the leader asks the other voters about their disks, in bytes.
const SURVEY_STEP_BYTES: u64 = 64 * 1024;

/// The check of the log's space that precedes each proposal of a leader.
pub(in crate::consensus) struct Admission {
    log: LogStore,
    reserve: Arc<Reserve>,
    /// A fair lock, which keeps the batches in order while one waits for its space.
    order: Mutex<()>,
    /// Number of unanswered requests for space.
    requests: Arc<AtomicUsize>,
    refused_at: parking_lot::Mutex<Option<Instant>>,
    /// Size of all batches so far, in bytes.
    proposed_bytes: AtomicU64,
    grown: Notify,
    /// The reason why no majority of the voters has disk space.
    majority_shortage: parking_lot::Mutex<Option<String>>,
}

impl Admission {
    pub(in crate::consensus) fn new(log: LogStore) -> Admission {
        Admission {
            reserve: log.reserve(),
            log,
            order: Mutex::default(),
            requests: Arc::default(),
            refused_at: parking_lot::Mutex::default(),
            proposed_bytes: AtomicU64::new(0),
            grown: Notify::new(),
            majority_shortage: parking_lot::Mutex::default(),
        }
    }

    /// Reserves space for a batch. Keep the result until the batch is in the log.
    ///
    /// # Errors
    /// Fails with [`ApiError::DiskFull`] if the batch does not fit, or if it adds data and leaves no space for deletes,
    /// here or on a majority.
    pub(in crate::consensus) async fn admit(&self, batch: &ProposalBatch) -> Result<PendingEntry, ApiError> {
        let _order = self.order.lock().await;
        let majority_shortage = self.majority_shortage.lock().clone();
        if let Some(reason) = majority_shortage.filter(|_| adds_data(batch)) {
            return Err(ApiError::DiskFull(reason));
        }
        let bytes = batch.encoded().len() as u64;
        let before = self.proposed_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before % SURVEY_STEP_BYTES + bytes >= SURVEY_STEP_BYTES {
            self.grown.notify_one();
        }
        let pending = self.reserve.add_pending(bytes);
        let shortage = if self.reserve.needed_segment_bytes().is_some() { self.enlarge_reserve().await? } else { None };
        let Some(reason) = shortage else { return Ok(pending) };
        let level = if self.reserve.fits_into_margin() { Level::Full } else { Level::Exhausted };
        let work = if adds_data(batch) { Work::Adds } else { Work::Frees };
        let refusal = match decide(level, work, Role::Leader) {
            Decision::Allow => return Ok(pending),
            Decision::Wait | Decision::Refuse if work == Work::Adds => ApiError::DiskFull(reason),
            Decision::Wait | Decision::Refuse => exhausted_reserve(&reason),
        };
        *self.refused_at.lock() = Some(Instant::now());
        Err(refusal)
    }

    /// Waits until the log has grown by a step since the last call.
    pub(in crate::consensus) async fn grown(&self) {
        self.grown.notified().await;
    }

    /// Refuses batches that add data for this reason. `None` admits them again.
    pub(in crate::consensus) fn set_majority_shortage(&self, reason: Option<String>) {
        *self.majority_shortage.lock() = reason;
    }

    /// Returns true while the log's thread has not answered a request for space.
    pub(in crate::consensus) fn is_waiting(&self) -> bool {
        self.requests.load(Ordering::Relaxed) > 0
    }

    /// Returns true if a batch was refused recently. The disk may still have space for smaller ones.
    pub(in crate::consensus) fn is_refusing(&self) -> bool {
        self.refused_at.lock().is_some_and(|refused_at| refused_at.elapsed() < PURGE_TIME)
    }

    /// Asks the log's thread for the space of the pending entries. Returns the reason if the disk has none.
    async fn enlarge_reserve(&self) -> Result<Option<String>, ApiError> {
        // Simulated time must not pass while the log's thread works.
        #[cfg(test)]
        if self.log.shared.intercepted.get().is_some() {
            self.log.write_intercepted(Vec::new());
            return Ok(self.reserve.shortage());
        }
        let (sender, outcome) = oneshot::channel();
        let requests = Arc::clone(&self.requests);
        requests.fetch_add(1, Ordering::Relaxed);
        let on_durable = move |written| {
            requests.fetch_sub(1, Ordering::Relaxed);
            // Sending fails only if the proposal has timed out.
            drop(sender.send(written));
        };
        self.log.write(Wal::append, Vec::new(), on_durable).map_err(|_| ApiError::Stopped)?;
        match outcome.await {
            Ok(Ok(_)) => Ok(self.reserve.shortage()),
            Ok(Err(_)) | Err(_) => Err(ApiError::Stopped),
        }
    }
}

/// Returns the refusal of a command that adds no data.
pub(in crate::consensus) fn exhausted_reserve(reason: &str) -> ApiError {
    ApiError::DiskFull(format!("{reason}; even deletes need free space now, because their reserve is used up"))
}

fn adds_data(batch: &ProposalBatch) -> bool {
    // This member has encoded the batch, or has decoded it before.
    let commands = batch.commands().unwrap_or_default();
    commands.iter().filter_map(|command| command.request.as_ref()).any(|request| growth_bytes(request) > 0)
}
