//! State machine of the Raft library. It passes committed entries to the applier, and their outcomes to the waiting
//! requests.
//!
//! The backend file itself is the snapshot. Building a snapshot only waits until the file holds all applied entries.

pub(super) mod disk_thread;
mod replay_pace;
pub(super) mod snapshot;
mod snapshot_compression;
pub(super) mod snapshot_queue;
mod snapshot_receiver;
pub(super) mod snapshot_sender;

use std::{io, sync::Arc, time::Duration};

use futures_util::{Stream, StreamExt};
use openraft::{
    OptionalSend, Raft, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use tokio::{sync::oneshot, time::Instant};

use self::{
    replay_pace::ReplayPace,
    snapshot::{ReceivedSnapshot, Snapshot, SnapshotData},
};
use super::{
    apply_memory::reserve_for_apply,
    batch::{ProposalBatch, Waiter},
    log::log_store::LogStore,
    member_status::MemberStatus,
    proposer::{forwarding::ForwardedBatches, wakeups},
    types::{
        Entry, LogId, Membership, Payload, SnapshotMeta, StoredMembership, TypeConfig, log_id_of, membership_write,
        position_of,
    },
};
use crate::{
    base::{
        error::ApiError,
        metrics::{Metrics, Stage, StageTimes},
        proto::revgatepb::Command,
        sync::Mutex,
    },
    store::{
        apply::{Applied, Applier, EntryFacts},
        mvcc::{Callback, LogPosition, Store},
    },
};

/// Once the apply loop has run for this time, it yields to other tasks.
const APPLY_SLICE_MAX: Duration = Duration::from_micros(500);
/// In a cluster, an entry that reads or writes more keys than this is applied on another thread.
const INLINE_KEYS_MAX: u64 = if cfg!(test) { 20 } else { 5_000 };

pub(super) type RaftHandle = Raft<TypeConfig, StateMachine>;

/// The state machine. Owned by the library's apply task.
pub(super) struct StateMachine {
    /// Shared with the thread of a long apply.
    applier: Arc<Mutex<Applier>>,
    store: Store,
    log: LogStore,
    status: Arc<MemberStatus>,
    metrics: Metrics,
    membership: StoredMembership,
    forwarded: ForwardedBatches,
    pace: ReplayPace,
}

impl StateMachine {
    /// Creates the state machine. Reads the membership from the backend file.
    pub(super) fn open(
        applier: Applier,
        store: Store,
        log: LogStore,
        status: Arc<MemberStatus>,
        forwarded: ForwardedBatches,
        metrics: Metrics,
    ) -> io::Result<StateMachine> {
        let membership = snapshot::open(&store)?.meta.last_membership;
        let pace = ReplayPace::new(&applier, Arc::clone(&status));
        let applier = Arc::new(Mutex::new(applier));
        let state_machine = StateMachine { applier, store, log, status, metrics, membership, forwarded, pace };
        state_machine.publish_restored();
        Ok(state_machine)
    }

    /// Publishes the position and the membership of a newly opened backend file.
    fn publish_restored(&self) {
        self.status.set_applied(self.applier.lock().position());
        let index = self.membership.log_id().as_ref().map_or(0, |id| position_of(id).index);
        self.status.membership_applied(index, self.membership.membership());
    }

    async fn apply_entry(&mut self, entry: &Entry) -> io::Result<()> {
        let position = position_of(&entry.log_id);
        // The original batch holds the waiting requests. If this member forwarded the batch to the leader, the entry
        // contains only a copy without them.
        let batch = batch_of(entry);
        let forwarded = self.forwarded.applying(position.term, batch.map(ProposalBatch::id));
        let waiting = forwarded.as_ref().or(batch);
        let has_waiters = waiting.is_some_and(ProposalBatch::has_waiters);
        let commands = match &entry.payload {
            Payload::Normal(batch) => batch
                .take_commands()
                .map_err(|error| io::Error::other(format!("failed to decode log entry {}: {error}", position.index)))?,
            Payload::Blank => Vec::new(),
            Payload::Membership(membership) => {
                self.stage_membership(entry.log_id, membership);
                Vec::new()
            }
        };
        if let Some(batch) = batch {
            let mut applier = self.applier.lock();
            applier.set_entry_time(batch.time().map(|time| time.wall));
            applier.set_leader_time(batch.time().map(|time| time.cluster).unwrap_or_default());
            let millis = batch.time().map_or(0, |time| time.wall.millis);
            let entry = EntryFacts { index: position.index, random: batch.id(), millis };
            applier.begin_entry(&commands, entry).map_err(io::Error::other)?;
        }
        let apply = self.metrics.stages.of(Stage::Apply).begin();
        let began = apply.began();
        let outcomes = self.apply_commands(position, commands, has_waiters).await?;
        match &entry.payload {
            Payload::Normal(batch) => batch.set_applied(),
            // A new leader may not have the entry that did not fit.
            Payload::Blank => self.store.space().set_lack(None),
            Payload::Membership(_) => {}
        }
        if outcomes.iter().any(|outcome| matches!(outcome, Err(ApiError::DataLoss(_)))) {
            // The refusal depends on the damage, so the entry must never be applied again.
            let (done, flushed) = callback();
            self.store.flush(done);
            flushed.await?;
        }
        let notify = self.applier.lock().take_notify_time();
        let applied_at = apply.end_less(notify);
        if let Payload::Membership(membership) = &entry.payload {
            self.status.membership_applied(position.index, membership);
        }
        // Must happen before the responses are sent: a client with a response must find its entry applied.
        self.status.entry_applied(position.term, position.index);
        if let Some((batch, waiting)) = batch.zip(waiting) {
            let waiters = waiting.take_waiters();
            let times = |submitted_at| StageTimes {
                apply: applied_at.saturating_sub(began).saturating_sub(notify),
                notify,
                applied_at,
                ..batch.times().stages(submitted_at, began)
            };
            if let Some(first) = waiters.first() {
                self.observe(&times(first.submitted_at));
            }
            let address =
                |(waiter, outcome): (Waiter, _)| (waiter.recipient, (outcome, Some(times(waiter.submitted_at))));
            wakeups::send_all(waiters.into_iter().zip(outcomes).map(address));
        }
        Ok(())
    }

    /// Applies the commands of an entry. The Raft thread keeps sending and answering heartbeats during a long apply.
    async fn apply_commands(
        &self,
        position: LogPosition,
        commands: Vec<Command>,
        is_awaited: bool,
    ) -> io::Result<Vec<Result<Applied, ApiError>>> {
        let is_only_member = self.status.is_only_member();
        let keys = if is_only_member { 0 } else { self.applier.lock().keys_of(&commands) };
        // In a cold file, a single key can take as long as the queue of the disk.
        let is_inline = is_only_member || (keys <= INLINE_KEYS_MAX && !self.store.is_file_cold());
        #[cfg(test)]
        super::pause::spend_apply_time(keys, is_inline).await;
        // A single member has reserved this memory before the proposal.
        let extra_bytes = if is_only_member { 0 } else { self.applier.lock().extra_memory_of(&commands) };
        let _memory = match extra_bytes {
            0 => None,
            bytes => Some(Box::pin(reserve_for_apply(self.store.memory(), bytes)).await),
        };
        let applier = Arc::clone(&self.applier);
        let apply = move || applier.lock().apply(position, &commands, is_awaited).map_err(io::Error::other);
        if is_inline { apply() } else { self.log.disk_thread().run(apply).await }
    }

    /// Records the stages that are measured once per log entry.
    fn observe(&self, times: &StageTimes) {
        let stages = &self.metrics.stages;
        for (stage, took) in [
            (Stage::Queue, times.queue),
            (Stage::Replicate, times.replicate),
            (Stage::CommitToApply, times.commit_to_apply),
            (Stage::Notify, times.notify),
        ] {
            stages.of(stage).observe_at(times.applied_at, took);
        }
    }

    /// Stages the membership, so that the backend file stores it in the same commit as its entry.
    fn stage_membership(&mut self, log_id: LogId, membership: &Membership) {
        self.membership = StoredMembership::new(Some(log_id), membership.clone());
        if position_of(&log_id).index > self.applier.lock().position().index {
            self.store.stage(vec![membership_write(&self.membership)]);
            // The backend file already lists the members of the first entry.
            if log_id.index > 0 {
                let all = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
                self.applier.lock().set_membership(&all, &membership.voter_ids().collect());
            }
        }
    }

    /// Waits while too much applied data is missing from the backend file. Until it is written, the data takes memory,
    /// and must be applied again after a crash.
    async fn wait_for_file(&self) {
        while self.store.needs_commit() {
            let (resume, resumed) = oneshot::channel::<()>();
            // Dropping the sender resolves the receiver.
            if !self.store.resume_after_commit(Box::new(move || drop(resume))) {
                return;
            }
            let _: Result<(), _> = resumed.await;
        }
    }

    fn update_metrics(&self) {
        let (committed, applied) = (self.status.committed(), self.status.applied());
        self.metrics.proposals_committed.set(committed as i64);
        self.metrics.proposals_applied.set(applied as i64);
        self.metrics.apply_lag_entries.set(committed.saturating_sub(applied) as i64);
        self.log.limit_size();
    }
}

fn batch_of(entry: &Entry) -> Option<&ProposalBatch> {
    match &entry.payload {
        Payload::Normal(batch) => Some(batch),
        Payload::Blank | Payload::Membership(_) => None,
    }
}

/// Returns a callback for the store, and a future that waits for its result.
fn callback() -> (Callback, impl Future<Output = io::Result<()>>) {
    let (sender, result) = oneshot::channel();
    let wait = async { result.await.map_err(io::Error::other)? };
    // Sending fails only if the library has stopped.
    (Box::new(move |result| drop(sender.send(result.map(drop).map_err(io::Error::other)))), wait)
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((log_id_of(self.applier.lock().position()), self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut slice_started = Instant::now();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            if let Err(fatal) = self.apply_entry(&entry).await {
                self.status.fail(fatal.to_string());
                return Err(fatal);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
            let position = position_of(&entry.log_id);
            if self.pace.is_due(position) {
                Box::pin(self.pace.wait(position)).await;
            }
            self.wait_for_file().await;
            if slice_started.elapsed() > APPLY_SLICE_MAX {
                tokio::task::yield_now().await;
                slice_started = Instant::now();
            }
        }
        self.update_metrics();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let meta = SnapshotMeta {
            last_log_id: log_id_of(self.applier.lock().position()),
            last_membership: self.membership.clone(),
        };
        SnapshotBuilder { store: self.store.clone(), meta }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let SnapshotData::Received(received) = data else { return Err(io::Error::other("not a received snapshot")) };
        let ReceivedSnapshot { name, file, records } = *received;
        let (position, started) = (file.position(), Instant::now());
        let _memory = reserve_for_apply(self.store.memory(), file.added_bytes(self.store.memory())).await;
        self.log.announce_snapshot(position).await?;
        self.log.disk_thread().run(|| name.rename()).await?;
        let (done, installed) = callback();
        let applier = Arc::clone(&self.applier);
        self.log
            .disk_thread()
            .run(move || applier.lock().install(file, records, done).map_err(io::Error::other))
            .await?;
        installed.await?;
        self.forwarded.clear();
        self.store.space().set_lack(None);
        self.membership = meta.last_membership.clone();
        self.publish_restored();
        self.update_metrics();
        self.metrics.snapshots_installed.inc();
        let (index, revision) = (position.index, self.store.revision());
        tracing::info!(index, revision, took = ?started.elapsed(), "installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(Some(snapshot::open(&self.store)?).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

/// Builds a snapshot: waits until the backend file holds all applied entries.
pub(super) struct SnapshotBuilder {
    store: Store,
    /// Position and membership when the builder was created. The library may not know of later entries yet.
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    // The library uses only the position of the result. It sends the snapshot from `get_current_snapshot` to followers.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (done, flushed) = callback();
        self.store.flush(done);
        flushed.await?;
        let Snapshot { meta, snapshot } = snapshot::open(&self.store)?;
        if meta.last_log_id < self.meta.last_log_id {
            return Err(io::Error::other(format!(
                "the backend file is at {meta} after a flush, expected at least {}",
                self.meta
            )));
        }
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}
