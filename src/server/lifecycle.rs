//! The starts of a member within one process, and what it does between them.
//!
//! A member that has closed its files asks for a repair and tries to open them in turns, so it never needs a restart
//! by hand.

use std::{mem, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    data_dir, empty_store,
    engine::Engine,
    error::MemberError,
    host::Host,
    layout::{DB_FILE, MEMBER_DIR, ROSTER_FILE},
    repair::{
        kept, plan,
        request::{Cause, Closed, Outcome},
        site::{Memory, Site},
        stored,
    },
    roster::Roster,
};
use crate::{
    base::{
        config::{FirstStart, Settings},
        metrics::Metrics,
        proto::profile::WAITING_MODE,
    },
    features::repair::ERROR_TIME_MAX,
    net::Backoff,
    store::mvcc::LogPosition,
};

/// Pause between two starts while the files are missing or unreadable.
const ERROR_PAUSE: Duration = Duration::from_millis(500);
/// Pause between two starts while the data and the log do not belong together.
const VOLUME_PAUSE: Duration = Duration::from_secs(3);
/// Interval between the log messages about two stores between which an operator must choose.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Decides what precedes each attempt to start the engine.
#[derive(Debug)]
pub(super) struct Lifecycle {
    pub(super) site: Arc<Site>,
    /// Settings of the current attempt.
    used: Settings,
    closed: Option<Closed>,
    /// Times for which the member asks for a repair before it opens its files again.
    patience: Backoff,
    /// Duration of the last attempt, which reads the whole data file.
    attempt_time: Duration,
    failing_since: Option<Instant>,
    /// True once this process has belonged to the cluster. `--rejoin` never takes back a later removal.
    was_member: bool,
    is_rejoining: bool,
    /// True if the directories have changed under this process. The volume of the log or of the data may still follow.
    awaits_volume: bool,
}

fn patience(config: &Settings) -> Backoff {
    Backoff::new(3 * config.election_timeout, 12 * config.election_timeout)
}

impl Lifecycle {
    pub(super) fn new(host: Arc<dyn Host>, config: Settings) -> Lifecycle {
        Lifecycle {
            site: Arc::new(Site::new(host, config.clone())),
            patience: patience(&config),
            used: config,
            closed: None,
            attempt_time: Duration::ZERO,
            failing_since: None,
            was_member: false,
            is_rejoining: false,
            awaits_volume: false,
        }
    }

    /// Waits until an attempt is due.
    pub(super) async fn prepare(&mut self) -> Result<(), MemberError> {
        let is_restart_planned = mem::take(&mut self.site.memory.lock().is_restart_planned);
        self.awaits_volume |= is_restart_planned;
        self.switch_to_arrived_files().await?;
        if let Some(closed) = self.closed.take().filter(|_| !is_restart_planned) {
            self.reopen_or_replace(closed).await?;
            self.switch_to_arrived_files().await?;
        }
        self.await_volume().await;
        self.used = plan::resume(&self.site)?.unwrap_or_else(|| self.site.config.clone());
        if self.is_rejoining && self.used.peers.first_start == FirstStart::Create {
            self.used.peers.first_start = FirstStart::Join;
        }
        self.await_data_file().await;
        Box::pin(empty_store::wait_if_listed_elsewhere(&*self.site.host, &self.used)).await;
        Ok(())
    }

    /// Begins anew if another store has taken the place of the closed one, as when a volume is mounted late. Waits
    /// while that would hide writes that only the closed store has.
    async fn switch_to_arrived_files(&mut self) -> Result<(), MemberError> {
        let site = Arc::clone(&self.site);
        let Some(own) = site.memory.lock().closed.clone() else { return Ok(()) };
        let Some(arrived) = stored::other_than(&site, &own) else { return Ok(()) };
        let (dir, closed) = (site.config.data_dir.display(), self.closed.take());
        if own.is_unused || own.lineage.id == arrived.lineage.id {
            tracing::warn!(%dir, "other files have appeared in the data dir, starting with them");
            *self = Lifecycle { awaits_volume: true, ..Lifecycle::new(Arc::clone(&site.host), site.config.clone()) };
            return Ok(());
        }
        let conflict = format!(
            "this member stays out: its store has {}, but {dir} now holds another store with {}. To use that one, \
             restart the member. To keep the former one, unmount the volume. See docs/damage.md#late-volumes.",
            own.contents,
            stored::contents(&site)
        );
        let closed = closed.filter(|closed| closed.roster.has_other_voters());
        let server = closed.as_ref().map(|closed| closed.open_port(&site)).transpose()?;
        server.iter().zip(&closed).for_each(|(server, closed)| server.set_profile(closed.profile(&site, &conflict)));
        let mut report_at = Instant::now();
        // The files may be unreadable for a moment, so only the return of the own ones ends the wait.
        while stored::past(&site).is_none() || stored::other_than(&site, &own).is_some() {
            if Instant::now() >= report_at {
                tracing::error!("{conflict}");
                report_at = Instant::now() + REPORT_INTERVAL;
            }
            sleep(ERROR_PAUSE).await;
        }
        if let Some(server) = server {
            server.close().await;
        }
        Ok(())
    }

    /// Waits while the data dir holds a store that a volume has covered before. That store is not deleted, because the
    /// volume can take its path at any moment.
    async fn await_volume(&mut self) {
        let (data_dir, mut report_at) = (&self.site.config.data_dir, Instant::now());
        while data_dir::is_abandoned(self.site.disk(), data_dir) {
            if Instant::now() >= report_at {
                tracing::error!(
                    "this member waits for its volume: {} holds an empty store that the volume has covered before. Mount \
                     the volume. To start without it, move that directory away. See docs/damage.md#late-volumes.",
                    data_dir.join(MEMBER_DIR).display()
                );
                report_at = Instant::now() + REPORT_INTERVAL;
            }
            self.awaits_volume = true;
            sleep(ERROR_PAUSE).await;
        }
    }

    /// Gives the missing data file of a member of a cluster time to return, because the start would create a new one.
    async fn await_data_file(&self) {
        let (member_dir, begun) = (self.used.data_dir.join(MEMBER_DIR), Instant::now());
        let path = member_dir.join(DB_FILE);
        if path.exists() || !member_dir.join(ROSTER_FILE).exists() {
            return;
        }
        tracing::warn!(error = format!("{} is missing", path.display()), "cannot verify a file, will look again");
        while !path.exists() && begun.elapsed() < ERROR_TIME_MAX {
            sleep(ERROR_PAUSE).await;
        }
    }

    async fn reopen_or_replace(&mut self, closed: Closed) -> Result<(), MemberError> {
        let (config, id) = (&self.site.config, closed.roster.local_id);
        let original = closed.roster.local().filter(|local| !local.name.is_empty() && local.name != config.name);
        if let Some(original) = original.filter(|_| closed.roster.has_other_urls(config)) {
            let db_path = config.data_dir.join(MEMBER_DIR).join(DB_FILE);
            return Err(MemberError::DamagedCopy { damage: closed.damage, original: original.name.clone(), db_path });
        }
        if !config.integrity.repairs {
            return Err(MemberError::NeedsRepair { damage: closed.damage });
        }
        if closed.cause == Cause::Absence {
            if self.failing_since.is_none() {
                tracing::warn!(error = closed.damage, "cannot verify a file, will look again");
            }
            if self.failing_since.get_or_insert_with(Instant::now).elapsed() < ERROR_TIME_MAX {
                sleep(ERROR_PAUSE).await;
                return Ok(());
            }
            if self.site.memory.lock().reported_at.is_none() {
                tracing::error!(what = closed.damage, "found damage");
            }
        }
        if self.site.memory.lock().reported_at.is_none() && closed.cause != Cause::Removed {
            tracing::info!(from = "failed", to = WAITING_MODE, cause = closed.damage, "member changed its mode");
        }
        match closed.request(&self.site, self.patience.next_pause().max(self.attempt_time)).await? {
            Outcome::Replaced { .. } => self.forget_files(),
            Outcome::Removed => self.rejoin(id)?,
            Outcome::LookAgain => tracing::debug!("opening the files again"),
        }
        Ok(())
    }

    fn forget_files(&mut self) {
        *self.site.memory.lock() = Memory::default();
        (self.patience, self.failing_since, self.was_member) = (patience(&self.site.config), None, true);
    }

    /// Makes an attempt. Returns `None` if another one must follow.
    pub(super) async fn start(
        &mut self,
        client_urls: Vec<String>,
        metrics: &Metrics,
    ) -> Result<Option<Engine>, MemberError> {
        let (begun, is_repairing) = (Instant::now(), self.used.repairing_from.is_some());
        metrics.repairing.set(is_repairing.into());
        let started = Engine::start(&self.site, &self.used, client_urls, metrics).await;
        self.attempt_time = if is_repairing || started.is_ok() { Duration::ZERO } else { begun.elapsed() };
        match (started, self.site.requested_for()) {
            (Ok(engine), _) => {
                // A volume can cover the plan at any moment, and a plan on that volume belongs to another repair.
                if self.used.repairing_from.take().is_some()
                    && !engine.is_displaced()
                    && let Err(error) = plan::remove(&self.site)
                {
                    if !engine.is_displaced() {
                        return Err(error);
                    }
                    tracing::warn!(%error, "failed to remove the plan of the repair, because a volume covers it");
                }
                (self.was_member, self.failing_since, self.site.memory.lock().reported_at) = (true, None, None);
                return Ok(Some(engine));
            }
            (Err(error), _) if self.site.memory.lock().is_restart_planned => tracing::warn!(%error, "starting again"),
            (Err(error @ MemberError::WalDir(_)), _) if self.awaits_volume => {
                tracing::warn!(%error, "waiting for a volume");
                sleep(VOLUME_PAUSE).await;
            }
            (Err(MemberError::Removed { .. }), Some(damage)) => self.fail(MemberError::NeedsRepair { damage })?,
            (Err(MemberError::Removed { id }), None) => self.handle_removal(id)?,
            (Err(MemberError::NoSnapshot { id }), _) => self.start_over(id)?,
            (Err(error), _) => self.fail(error)?,
        }
        Ok(None)
    }

    /// Returns the error of a start, unless other members can repair its cause.
    fn fail(&mut self, error: MemberError) -> Result<(), MemberError> {
        let Some(damage) = error.damage().filter(|_| !self.used.peers.force_new_cluster) else { return Err(error) };
        let Some(roster) = self.roster().filter(Roster::has_other_voters) else { return Err(error) };
        let cause = if error.may_pass() { Cause::Absence } else { Cause::Damage };
        if cause == Cause::Damage && !matches!(error, MemberError::NeedsRepair { .. }) {
            tracing::error!(what = damage, "found damage");
        }
        self.closed = Some(Closed { roster, damage, cause });
        Ok(())
    }

    /// Prepares to ask the cluster if it still lists this member, with the id of a start without these files.
    fn handle_removal(&mut self, id: u64) -> Result<(), MemberError> {
        let config = &self.used;
        let may_ask = config.integrity.repairs && config.repairing_from.is_none();
        let is_own =
            |roster: &Roster| roster.local_id == id && roster.has_other_voters() && !roster.has_other_urls(config);
        let Some(roster) = self.roster().filter(|roster| may_ask && is_own(roster)) else { return self.rejoin(id) };
        let damage = "the cluster has given this member a new id while these files were away".into();
        self.closed = Some(Closed { roster, damage, cause: Cause::Removed });
        Ok(())
    }

    fn roster(&self) -> Option<Roster> {
        let roster = Roster::find(self.site.host.disk(), &self.used)?;
        Some(Roster { cluster_id: self.used.repairing_from.unwrap_or(roster.cluster_id), ..roster })
    }

    /// Sets the files of a removed member aside if its flags ask for that. Otherwise returns the error.
    fn rejoin(&mut self, id: u64) -> Result<(), MemberError> {
        let (disk, config, removed) = (self.site.disk(), &self.site.config, MemberError::Removed { id });
        let (data_dir, may_rejoin) = (&config.data_dir, config.peers.rejoin && !self.was_member);
        if may_rejoin && !config.first_start_errors.is_empty() {
            let reasons = config.first_start_errors.iter().cloned().chain([removed.to_string()]).collect();
            return Err(MemberError::FirstStart { data_dir: data_dir.clone(), reasons });
        }
        if !may_rejoin || config.initial_cluster.len() <= 1 {
            return Err(removed);
        }
        let _lock = data_dir::lock_existing(disk, data_dir)?;
        if self.used.repairing_from.is_some() {
            plan::remove(&self.site)?;
        }
        let failed = |source| MemberError::DataDir { path: data_dir.clone(), action: "rename `member` in", source };
        let path = data_dir.join(kept::new_name(disk, data_dir, id).map_err(failed)?);
        kept::rename(disk, data_dir, &path).map_err(failed)?;
        tracing::warn!(former_data = %path.display(), "member was removed from the cluster, joining again");
        self.is_rejoining = true;
        self.forget_files();
        Ok(())
    }

    /// Discards the id of a learner that has never had data or a vote. Its cluster may no longer exist.
    fn start_over(&self, id: u64) -> Result<(), MemberError> {
        let (disk, config, reason) = (self.site.disk(), &self.site.config, MemberError::NoSnapshot { id }.to_string());
        tracing::warn!("{reason}, asking the other members again");
        // A volume may have arrived in the meantime.
        if stored::past(&self.site).is_none_or(|found| found.applied != LogPosition::default()) {
            return Ok(());
        }
        let _lock = data_dir::lock_existing(disk, &config.data_dir)?;
        let failed = |source| MemberError::DataDir { path: config.data_dir.clone(), action: "empty", source };
        let path = config.data_dir.join(kept::new_name(disk, &config.data_dir, id).map_err(failed)?);
        kept::set_aside(disk, config, &path, &reason, true).map_err(failed)?;
        kept::delete(config, &path);
        Ok(())
    }

    /// Closes an engine whose files are condemned.
    pub(super) async fn close(&mut self, engine: Engine, threads: impl Sized) -> Result<(), MemberError> {
        let (members, damage) = (Arc::clone(&engine.state.members), engine.consensus.failed().await);
        // Logs the failure, if no request has noticed it.
        engine.services.core.mode();
        engine.abandon(threads).await;
        let roster =
            Roster::of(&members).or_else(|| self.roster()).ok_or(MemberError::Removed { id: members.local_id() })?;
        self.closed = Some(Closed { roster, damage, cause: Cause::Damage });
        Ok(())
    }
}
