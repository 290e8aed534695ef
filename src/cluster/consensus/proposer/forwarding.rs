//! Batches that this member has sent to the leader. A client gets its response after this member has applied the batch,
//! so that it can read its own writes here.
//!
//! Each batch is tagged with a term, and the leader appends it only in that term. If this member applies an entry from
//! a later term while the batch is still pending, the batch can never be committed, so it is safe to resend.

use std::{collections::BTreeMap, sync::Arc};

use tokio::sync::oneshot;

use crate::{base::sync::Mutex, cluster::consensus::batch::ProposalBatch};

/// Outcome of an attempt to propose a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster::consensus) enum Attempt {
    Applied,
    /// The attempt can never be committed.
    Lost,
}

/// The batches that are not applied yet, by id. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(in crate::cluster::consensus) struct ForwardedBatches(Arc<Mutex<BTreeMap<u64, Forwarded>>>);

#[derive(Debug)]
struct Forwarded {
    batch: ProposalBatch,
    term: u64,
    outcome: oneshot::Sender<Attempt>,
}

/// Waits for a forwarded batch. Dropping it ends the wait.
pub(in crate::cluster::consensus) struct ForwardedWait<'a> {
    batches: &'a ForwardedBatches,
    id: u64,
    outcome: oneshot::Receiver<Attempt>,
}

impl ForwardedBatches {
    /// Adds a batch. Must be called before the batch is sent to the leader of `term`.
    pub(in crate::cluster::consensus) fn add(&self, batch: ProposalBatch, term: u64) -> ForwardedWait<'_> {
        let (sender, outcome) = oneshot::channel();
        let id = batch.id();
        self.0.lock().insert(id, Forwarded { batch, term, outcome: sender });
        ForwardedWait { batches: self, id, outcome }
    }

    /// Records that an entry of `term` is being applied. `id` is the id of its batch, if it has one. Returns the batch
    /// with the waiting clients if this member has forwarded it.
    pub(in crate::cluster::consensus) fn applying(&self, term: u64, id: Option<u64>) -> Option<ProposalBatch> {
        let mut batches = self.0.lock();
        let own = id.and_then(|id| batches.remove(&id));
        let lost: Vec<u64> = batches.iter().filter(|(_, other)| other.term < term).map(|(id, _)| *id).collect();
        // Sending cannot fail, because a dropped receiver removes its batch.
        lost.iter().filter_map(|id| batches.remove(id)).for_each(|lost| _ = lost.outcome.send(Attempt::Lost));
        let Forwarded { batch, outcome, .. } = own?;
        let _ = outcome.send(Attempt::Applied);
        Some(batch)
    }

    /// Ends all waits with an unknown outcome, because a snapshot may contain the batches.
    pub(in crate::cluster::consensus) fn clear(&self) {
        self.0.lock().clear();
    }
}

impl ForwardedWait<'_> {
    /// Waits for the outcome. Returns `None` if it cannot be determined.
    pub(in crate::cluster::consensus) async fn outcome(mut self) -> Option<Attempt> {
        (&mut self.outcome).await.ok()
    }
}

impl Drop for ForwardedWait<'_> {
    fn drop(&mut self) {
        self.batches.0.lock().remove(&self.id);
    }
}
