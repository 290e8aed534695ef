//! The threads that look after the files of a running member: the scrubber, and one for the frequent checks.

use std::{
    io,
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, SystemTime},
};

use futures_util::FutureExt as _;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    host::{Host, Priority},
    layout::{MEMBER_DIR, ROSTER_FILE},
    repair::{kept, site::Site, stored},
    roster::Roster,
};
use crate::{
    cluster::node::Core,
    features::repair::{Past, PresenceCheck, RepairSite as _, Scrubber},
    service::Services,
    store::space::Fullness,
};

const FILE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The running threads. Dropping this ends them without waiting.
#[derive(Debug)]
pub(super) struct Monitor {
    stop: CancellationToken,
    threads: Vec<JoinHandle<()>>,
}

impl Monitor {
    pub(super) fn start(site: &Arc<Site>, services: &Services, has_separate_log: bool) -> io::Result<Monitor> {
        let (host, core) = (&*site.host, services.core.clone());
        if let Some((time, _)) = kept::copies(&site.config.data_dir).first() {
            let time = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            core.metrics.repair_started.set(time.as_secs().cast_signed());
        }
        core.metrics.recent_repairs.set(site.recent_repairs().into());
        let mut monitor = Monitor { stop: CancellationToken::default(), threads: Vec::new() };
        let scrubber = Scrubber::new(&services.features.repair, monitor.stop.clone());
        monitor.spawn(host, "scrubber", Priority::Low, scrubber.run())?;
        let checks = FileChecks { site: Arc::clone(site), core, has_separate_log };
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
    site: Arc<Site>,
    core: Core,
    has_separate_log: bool,
}

impl FileChecks {
    async fn run(self) {
        let (mut presence, mut written, mut is_failing) = (PresenceCheck::default(), None, false);
        loop {
            let result = self.write_roster(&mut written);
            if let (false, Err(error)) = (std::mem::replace(&mut is_failing, result.is_err()), result) {
                tracing::warn!(%error, "failed to store a copy of the member list, will retry");
            }
            self.follow_repair();
            sleep(FILE_CHECK_INTERVAL).await;
            presence.step(&self.core).await;
            self.leave_arrived_files();
            self.free_space();
        }
    }

    /// Closes the store at once if another one has taken its place, because new segments would land among those files.
    fn leave_arrived_files(&self) {
        let has_arrived = || {
            stored::other_than(&self.site, &Past::of(&self.core)).is_some()
                || (self.has_separate_log && self.site.has_other_log())
        };
        if self.core.figures().faults().is_missing() && has_arrived() {
            self.site.plan_restart();
            self.core.consensus.condemn("the files of another store have taken their place".into());
        }
    }

    /// Deletes the files of earlier repairs if the disk is full, and the cluster does not depend on them.
    fn free_space(&self) {
        let consensus = &self.core.consensus;
        let is_served = || consensus.status().leader != 0 && !self.core.figures().faults().is_any();
        let fullness = consensus.space().fullness();
        let is_needed = fullness >= Fullness::Behind || (fullness >= Fullness::Full && is_served());
        if is_needed && kept::free_space(&self.site.config) {
            // Only a new refusal proves that further files must go.
            consensus.space().set_lack(None);
        }
    }

    /// Stores the member list if it has changed. A member that has always been alone needs none.
    fn write_roster(&self, written: &mut Option<Roster>) -> io::Result<()> {
        let is_due = |roster: &Roster| written.as_ref() != Some(roster) && self.core.figures().file_absence().is_none();
        let Some(roster) = Roster::of(&self.core.members).filter(is_due) else { return Ok(()) };
        let (disk, data_dir) = (self.site.disk(), &self.site.config.data_dir);
        let exists = || disk.exists(&data_dir.join(MEMBER_DIR).join(ROSTER_FILE)).unwrap_or(true);
        if roster.members.len() > 1 || exists() {
            roster.write(disk, data_dir)?;
        }
        *written = Some(roster);
        Ok(())
    }

    /// Reports the end of a repair, when the member has the role that it had before.
    fn follow_repair(&self) {
        if self.core.metrics.recent_repairs.get() > 0 {
            self.core.metrics.recent_repairs.set(self.site.recent_repairs().into());
        }
        if self.core.metrics.repairing.get() == 0 {
            return;
        }
        let (id, Some(current)) = (self.core.members.local_id(), self.core.consensus.membership()) else { return };
        if current.voters.contains(&id) || current.members.get(&id).is_some_and(|own| !own.is_auto_promoted) {
            self.core.metrics.repairing.set(0);
            tracing::info!("repaired this member");
        }
    }
}
