//! Runs a member as tasks of the caller's runtime, with a log whose syncs take simulated time.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::{sync::Arc, time::Duration};

pub(crate) use tokio::spawn;
use tokio::{
    sync::{mpsc::UnboundedReceiver, oneshot, watch},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use super::{
    error::ConsensusError,
    handle::{Consensus, Inner},
    log::log_store::LogStore,
    network::transport::Transport,
    pause::Pause,
    raft_thread::{self, ConsensusOptions, Parts},
    state_machine::disk_thread::DiskThread,
};
use crate::{
    base::metrics::Metrics,
    store::{
        apply::Applier,
        disk::Disk,
        mvcc::Store,
        space::Work,
        wal::{LogRecord, OnDurable, WriteTimes},
    },
};

thread_local! {
    /// True on the thread of a simulation. Blocking work runs there too, or simulated time would pass it.
    pub(crate) static IS_SIMULATED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The disk of a log.
pub(crate) struct LogDisk {
    /// Time that a sync takes. A change ends the sync in progress.
    pub(crate) sync_time: watch::Receiver<Duration>,
    /// Selects records that are reported as durable before they are. Used to test the checks of the simulation.
    pub(crate) skips_sync: fn(&LogRecord) -> bool,
    /// Canceled when the power fails. A random number of the unsynced records survives.
    pub(crate) power: CancellationToken,
}

impl LogDisk {
    async fn run(mut self, log: LogStore, mut queue: UnboundedReceiver<(Vec<LogRecord>, OnDurable)>) {
        let (mut writes, mut unsynced) = (Vec::new(), Vec::new());
        let sync = async {
            while queue.recv_many(&mut writes, usize::MAX).await > 0 {
                unsynced.extend(writes.iter_mut().flat_map(|(records, _)| records.drain(..)));
                if !unsynced.iter().all(self.skips_sync) {
                    let time = *self.sync_time.borrow_and_update();
                    tokio::select! { () = sleep(time) => {}, _ = self.sync_time.changed() => {} }
                    log.write_intercepted(std::mem::take(&mut unsynced));
                }
                writes.drain(..).for_each(|(_, on_durable)| on_durable(Ok(WriteTimes::default())));
            }
        };
        tokio::select! { biased; () = self.power.cancelled() => {}, () = sync => {} }
        unsynced.truncate(fastrand::usize(..=unsynced.len()));
        log.write_intercepted(unsynced);
        log.close().unwrap();
    }
}

impl Consensus {
    pub(crate) async fn start_simulated(
        options: ConsensusOptions,
        transport: Arc<dyn Transport>,
        (disk, log_disk): (Arc<dyn Disk>, LogDisk),
        (store, applier): (Store, Applier),
        metrics: Metrics,
        pause: &Pause,
    ) -> Result<Consensus, ConsensusError> {
        store.run_in_lockstep();
        let (request_bytes_max, members) = (options.request_bytes_max, Arc::clone(applier.members()));
        let state = applier.state().clone();
        let parts = Parts { options, transport, disk, store: store.clone(), metrics };
        let log = raft_thread::open_log(&parts, &applier, DiskThread::default(), DiskThread::default())?;
        let log_disk = LogDisk { power: log_disk.power.child_token(), ..log_disk };
        let (power, sync_time) = (log_disk.power.clone(), *log_disk.sync_time.borrow());
        let writing = spawn(log_disk.run(log.clone(), log.intercept()));
        let ((started, member), (stop, stopped)) = (oneshot::channel(), oneshot::channel());
        let run = pause.control(raft_thread::run(parts, applier, log, started));
        spawn(async move {
            let result = run.await;
            // A member that stops by itself writes its queue, and closes the log.
            if !power.is_cancelled() {
                sleep(3 * sync_time).await;
                power.cancel();
                writing.await.unwrap();
            }
            drop(stop.send(result));
        });
        let Ok(member) = member.await else { return Err(stopped.await.unwrap().unwrap_err()) };
        Ok(Consensus {
            inner: Arc::new(Inner { member, members, store, state, request_bytes_max, stopped: Some(stopped).into() }),
        })
    }

    /// Reports a full disk with this many bytes left in the log. `None` ends the fault.
    pub(crate) fn set_disk_full(&self, free_bytes: Option<u64>) {
        self.space().simulate_full_log(free_bytes);
    }

    /// Makes read indexes ignore the syncs that this member announces. Used to test the checks of the simulation.
    pub(crate) fn forget_announcements(&self) {
        self.inner.member.status.forgets_announcements.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Returns true if, as far as this member knows, its own disk and those of the other voters allow new data.
    pub(crate) fn knows_no_full_disk(&self) -> bool {
        self.disk_full_reason().is_none() && self.inner.member.leadership.admission.check_peers(Work::Adds).is_ok()
    }

    /// Returns a function that tells if the tasks that wait for another role would have been woken since this call.
    pub(crate) fn role_changes(&self) -> impl Fn() -> bool + use<> {
        let (role, update) = self.inner.member.leadership.watch_role();
        spawn(update);
        move || role.has_changed().unwrap()
    }

    /// Returns the size of the entries that wait for the disk, in bytes.
    pub(crate) fn unsynced_bytes(&self) -> u64 {
        self.inner.member.log.unsynced_bytes()
    }

    /// Purges all applied entries, so that followers that are behind need a snapshot.
    pub(crate) async fn purge_log(&self) -> Option<()> {
        let (raft, last) = (&self.inner.member.raft, self.status().applied.checked_sub(1)?);
        raft.trigger().snapshot().await.ok()?;
        raft.wait(None).metrics(|metrics| metrics.snapshot.is_some_and(|id| id.index >= last), "flushed").await.ok()?;
        raft.trigger().purge_log(last).await.ok()
    }
}
