//! The threads that look after the files of a running member.
//!
//! A process keeps writing to a file that was removed or replaced, and the next start would lack these writes. One
//! thread therefore checks that the names still lead to the open files. The other one is the scrubber.

use std::{
    io,
    path::PathBuf,
    sync::{Arc, mpsc},
    thread::JoinHandle,
    time::{Duration, SystemTime},
};

use futures_util::FutureExt as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    host::{Host, Priority},
    layout::{MEMBER_DIR, ROSTER_FILE},
    repair,
    roster::Roster,
};
use crate::{
    apply::ReplicatedState, config::Settings, consensus::Consensus, disk::Disk, features::repair::Scrubber,
    metrics::Metrics, service::Services,
};

const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which a member whose log is lost waits until the data file has its last writes.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

/// The running threads. Dropping this ends them without waiting.
#[derive(Debug)]
pub(super) struct Monitor {
    stop: CancellationToken,
    threads: Vec<JoinHandle<()>>,
}

impl Monitor {
    pub(super) fn start(
        host: &dyn Host,
        config: &Settings,
        (state, consensus, services): (&ReplicatedState, &Consensus, &Services),
        metrics: &Metrics,
    ) -> io::Result<Monitor> {
        if let Some((time, _)) = repair::kept_copies(&config.data_dir).first() {
            let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            metrics.repair_started.set(time.as_secs().cast_signed());
        }
        let mut monitor = Monitor { stop: CancellationToken::default(), threads: Vec::new() };
        let scrubber = Scrubber { core: services.core.clone(), stop: monitor.stop.clone() };
        monitor.spawn(host, "scrubber", Priority::Low, scrubber.run())?;
        let (disk, data_dir) = (Arc::clone(host.disk()), config.data_dir.clone());
        let checks =
            FileChecks { disk, data_dir, state: state.clone(), consensus: consensus.clone(), metrics: metrics.clone() };
        monitor.spawn(host, "file-check", Priority::Normal, checks.run())?;
        Ok(monitor)
    }

    fn spawn(
        &mut self,
        host: &dyn Host,
        name: &str,
        priority: Priority,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let task = self.stop.clone().run_until_cancelled_owned(task).map(drop);
        self.threads.extend(host.spawn(name, priority, task.boxed())?);
        Ok(())
    }

    /// Ends the threads, and blocks until they no longer use the files.
    pub(super) fn stop(mut self) {
        self.stop.cancel();
        // The hook has already reported a panic.
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

struct FileChecks {
    disk: Arc<dyn Disk>,
    data_dir: PathBuf,
    state: ReplicatedState,
    consensus: Consensus,
    metrics: Metrics,
}

impl FileChecks {
    async fn run(self) {
        let (mut verified, mut written, mut is_failing) = ((0, 0), None, false);
        loop {
            let result = self.write_roster(&mut written);
            if let (false, Err(error)) = (std::mem::replace(&mut is_failing, result.is_err()), result) {
                tracing::warn!(%error, "failed to store a copy of the member list, will retry");
            }
            self.follow_repair();
            sleep(FILE_CHECK_INTERVAL).await;
            if let Some(loss) = self.data_file_loss().or_else(|| self.log_loss(&mut verified)) {
                tracing::error!(what = loss, "found damage");
                return self.consensus.condemn(loss);
            }
        }
    }

    fn data_file_loss(&self) -> Option<String> {
        // A snapshot gets the name of the data file before the store switches to it.
        self.state.store.file_loss().filter(|_| !self.consensus.is_installing_snapshot())?;
        self.state.store.file_loss()
    }

    fn log_loss(&self, verified: &mut (u64, u64)) -> Option<String> {
        let error = self.consensus.stored_log().0.verify_end(*verified).map(|last| *verified = last).err()?;
        if !error.is_damage() {
            return None;
        }
        let (sender, flushed) = mpsc::channel();
        self.state.store.flush(Box::new(move |result| drop(sender.send(result))));
        drop(flushed.recv_timeout(FLUSH_WAIT_MAX));
        Some(error.to_string())
    }

    /// Stores the member list if it has changed. A member that has always been alone needs none.
    fn write_roster(&self, written: &mut Option<Roster>) -> io::Result<()> {
        let Some(roster) = Roster::of(&self.state.members).filter(|roster| written.as_ref() != Some(roster)) else {
            return Ok(());
        };
        let exists = || self.disk.exists(&self.data_dir.join(MEMBER_DIR).join(ROSTER_FILE)).unwrap_or(true);
        if roster.members.len() > 1 || exists() {
            roster.write(&*self.disk, &self.data_dir)?;
        }
        *written = Some(roster);
        Ok(())
    }

    /// Reports the end of a repair, when the member has the role that it had before.
    fn follow_repair(&self) {
        if self.metrics.repairing.get() == 0 {
            return;
        }
        let (id, Some(current)) = (self.state.members.local_id(), self.consensus.membership()) else { return };
        if current.voters.contains(&id) || current.members.get(&id).is_some_and(|own| !own.is_auto_promoted) {
            self.metrics.repairing.set(0);
            tracing::info!("repaired this member");
        }
    }
}
