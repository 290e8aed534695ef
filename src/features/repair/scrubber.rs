//! The scrubber: a thread that reads the data file and the log from the disk, at a limited rate, and verifies them.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Repair;
use crate::{
    cluster::node::{Core, Mode, WorkKind},
    net::Backoff,
    store::{
        apply::ReplicatedState,
        mvcc::{FileCheck, FileScrub, MvccError, Store},
        wal::WalError,
    },
};

/// Time from the start of a member to its first scrub. A start with a saved index has not verified the records.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(60);
/// Interval at which an idle scrubber looks for damage whose keys are not known yet.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of bytes that one step reads.
const SCRUB_STEP_BYTES_MAX: u64 = 1 << 20;

/// Pauses between the passes with which a quarantined member looks at its damage again.
const RECHECKS: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(30));

pub(crate) struct Scrubber {
    core: Core,
    repair: Repair,
    stop: CancellationToken,
    /// True if the state in memory was built from a damaged file.
    has_started_damaged: bool,
}

/// A step of a pass that has failed.
enum Failure {
    Damage(String),
    /// The disk has failed the read, or the file is missing.
    Unreadable(String),
    Other(String),
}

impl From<MvccError> for Failure {
    fn from(error: MvccError) -> Failure {
        match &error {
            _ if error.is_damage() => Failure::Damage(error.to_string()),
            MvccError::Bolt(error) if error.is_unreadable() => Failure::Unreadable(error.to_string()),
            _ => Failure::Other(error.to_string()),
        }
    }
}

impl From<WalError> for Failure {
    fn from(error: WalError) -> Failure {
        match error.to_string() {
            text if error.is_damage() => Failure::Damage(text),
            text if error.is_unreadable() || error.is_absence() => Failure::Unreadable(text),
            text => Failure::Other(text),
        }
    }
}

impl Scrubber {
    pub(crate) fn new(repair: &Repair, stop: CancellationToken) -> Scrubber {
        let has_started_damaged = repair.core.figures().faults().damage().is_some();
        Scrubber { core: repair.core.clone(), repair: repair.clone(), stop, has_started_damaged }
    }

    /// Runs until the member fails.
    pub(crate) async fn run(self) {
        let interval = self.core.settings.integrity.scrub_interval;
        let after = |time: Duration| Instant::now().checked_add(time);
        let (mut regular, mut recheck, mut pauses) =
            (interval.and_then(|interval| after(interval.min(FIRST_SCRUB_DELAY))), None, RECHECKS);
        while let Ok(ReplicatedState { store, .. }) = self.core.admit(WorkKind::Verify) {
            if store.faults().damage().is_some() && self.core.mode() == Mode::Quarantined {
                recheck = recheck.or_else(|| after(pauses.next_pause()));
            }
            let due = regular.into_iter().chain(recheck).min();
            let until_due = due.map_or(Duration::MAX, |due| due.saturating_duration_since(Instant::now()));
            if until_due.is_zero() {
                (regular, recheck) = (interval.and_then(after), None);
                if let Err(error) = self.scrub(store).await {
                    tracing::warn!(error, "failed to scrub the files");
                }
            }
            self.name_keys(false);
            sleep(until_due.min(IDLE_INTERVAL)).await;
        }
    }

    /// Makes one pass over both files.
    async fn scrub(&self, store: &Store) -> Result<(), String> {
        let (faults, metrics, (log, purged)) = (store.faults(), &self.core.metrics, self.core.consensus.stored_log());
        // The file is read once from the disk, and once more for its records.
        let (known, bytes_total) =
            (faults.damage(), store.db_size_bytes() + store.db_size_in_use_bytes() + log.bytes());
        let step_bytes = (self.core.settings.integrity.scrub_bytes_per_second / 8).min(SCRUB_STEP_BYTES_MAX);
        metrics.scrub_progress.set(0.0);
        let mut file = FileScrub::new();
        let in_file = self.pass(bytes_total, || Ok(file.step(store, step_bytes)?)).await?;
        in_file.iter().for_each(|what| faults.report(what.clone(), false));
        let mut log = log.scrub(purged);
        let in_log = self.pass(bytes_total, || Ok(log.step()?)).await?;
        if known.is_some() && in_file.is_none() && (in_log.is_none() || !self.core.has_other_voters()) {
            self.end_damage();
        }
        in_log.into_iter().for_each(|what| faults.report(what, true));
        self.name_keys(true);
        metrics.scrub_progress.set(1.0);
        metrics.scrub_completed.set(self.core.clock().unix_time().as_secs().cast_signed());
        Ok(())
    }

    /// Reads one file at the configured rate, and returns its first damage. Repeats a read that fails.
    async fn pass(
        &self,
        bytes_total: u64,
        mut step: impl FnMut() -> Result<Option<u64>, Failure>,
    ) -> Result<Option<String>, String> {
        let (progress, rate) = (&self.core.metrics.scrub_progress, self.core.settings.integrity.scrub_bytes_per_second);
        loop {
            // The log is read by its name, which may lead to another file for now.
            while self.core.figures().faults().is_missing() {
                sleep(IDLE_INTERVAL).await;
            }
            let result = step();
            let error = if let Err(Failure::Unreadable(error)) = &result { Some(error.clone()) } else { None };
            self.core.figures().faults().set_read_error(FileCheck::Scrub, error);
            match result {
                Ok(Some(bytes)) => {
                    progress.set((progress.get() + bytes as f64 / bytes_total.max(1) as f64).min(0.99));
                    sleep(Duration::from_secs_f64(bytes as f64 / rate as f64)).await;
                }
                Ok(None) => return Ok(None),
                Err(Failure::Unreadable(_)) => sleep(IDLE_INTERVAL).await,
                Err(Failure::Damage(what)) => return Ok(Some(what)),
                Err(Failure::Other(error)) => return Err(error),
            }
            self.name_keys(false);
        }
    }

    /// Returns to service after a pass has found none of the known damage.
    fn end_damage(&self) {
        match self.repair.site.get().filter(|_| self.has_started_damaged && self.core.has_other_voters()) {
            Some(site) => {
                site.plan_restart();
                self.core.consensus.condemn("the damage is gone, and the member must read its files again".into());
            }
            None => self.core.figures().faults().clear_damage(),
        }
    }

    /// Finds and logs the keys that a single member refuses. Repeats an earlier search only if `is_repeated` is true.
    fn name_keys(&self, is_repeated: bool) {
        let Ok(ReplicatedState { store, .. }) = self.core.admit(WorkKind::Verify) else { return };
        let faults = store.faults();
        let Some(damage) = faults.damage().filter(|damage| is_repeated || damage.keys.is_none()) else { return };
        if self.core.mode() == Mode::Quarantined {
            return;
        }
        let Some(keys) = store.find_damaged_keys(&|| self.stop.is_cancelled()) else { return };
        let is_new = damage.keys.as_ref() != Some(&keys);
        faults.set_damaged_keys(keys);
        if let Some(report) = self.repair.damage().filter(|_| is_new) {
            let keys: Vec<_> = report.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
            tracing::error!(?keys, keys_total = report.keys_total, "this member is damaged: {}", report.advice);
        }
    }
}
