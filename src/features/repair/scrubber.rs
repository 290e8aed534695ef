//! The scrubber: a thread that reads the data file and the log from the disk, at a limited rate, and verifies them.

use std::time::Duration;

use rustix::io::Errno;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::Repair;
use crate::{
    apply::ReplicatedState,
    bolt::BoltError,
    member::{Core, Mode, WorkKind},
    mvcc::{FileScrub, MvccError},
};

/// Time from the start of a member to its first scrub. The start itself has verified the data file.
const FIRST_SCRUB_DELAY: Duration = Duration::from_secs(60);
/// Interval at which an idle scrubber looks for damage whose keys are not known yet.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of bytes that one step reads.
const SCRUB_STEP_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Scrubber {
    pub(crate) core: Core,
    pub(crate) stop: CancellationToken,
}

/// The member is stopping.
struct Stopped;

impl Scrubber {
    /// Runs until the member stops.
    pub(crate) async fn run(self) {
        let config = self.core.settings.integrity;
        let after = |time: Duration| Instant::now().checked_add(time);
        let mut due = config.scrub_interval.and_then(|interval| after(interval.min(FIRST_SCRUB_DELAY)));
        loop {
            if due.is_some_and(|due| due <= Instant::now()) {
                due = config.scrub_interval.and_then(after);
                if self.scrub().await.is_err() {
                    return;
                }
            }
            self.name_keys(false);
            let until_due = due.map_or(Duration::MAX, |due| due.saturating_duration_since(Instant::now()));
            sleep(until_due.min(IDLE_INTERVAL)).await;
        }
    }

    /// Makes one pass over both files. The pass over a file ends at its first damage.
    async fn scrub(&self) -> Result<(), Stopped> {
        let store = &self.core.admit(WorkKind::Verify).map_err(|_| Stopped)?.store;
        let (faults, (log, purged)) = (store.faults(), self.core.consensus.stored_log());
        let (known, config) = (faults.damage(), self.core.settings.integrity);
        // The file is read once from the disk, and once more for its records.
        let bytes_total = store.db_size_bytes() + store.db_size_in_use_bytes() + log.bytes();
        let mut bytes_done = 0;
        let mut pace = |bytes: u64| {
            bytes_done += bytes;
            self.core.metrics.scrub_progress.set((bytes_done as f64 / bytes_total.max(1) as f64).min(0.99));
            self.name_keys(false);
            sleep(Duration::from_secs_f64(bytes as f64 / config.scrub_bytes_per_second as f64))
        };
        let (mut file, step_bytes) = (FileScrub::new(), (config.scrub_bytes_per_second / 8).min(SCRUB_STEP_BYTES_MAX));
        let in_file = loop {
            match file.step(store, step_bytes) {
                Ok(Some(bytes)) => pace(bytes).await,
                Ok(None) => break None,
                Err(error) if error.is_damage() || is_unreadable(&error) => break Some(error.to_string()),
                Err(error) => {
                    tracing::warn!(%error, "failed to scrub the data file");
                    return Ok(());
                }
            }
        };
        in_file.iter().for_each(|what| faults.report(what.clone(), false));
        let mut log = log.scrub(purged);
        let in_log = loop {
            match log.step() {
                Ok(Some(bytes)) => pace(bytes).await,
                Ok(None) => break None,
                Err(error) if error.is_damage() => break Some(error.to_string()),
                Err(error) => {
                    tracing::warn!(%error, "failed to scrub the log");
                    return Ok(());
                }
            }
        };
        if known.is_some() && in_file.is_none() && self.core.mode() != Mode::Quarantined {
            faults.clear_damage();
        }
        in_log.into_iter().for_each(|what| faults.report(what, true));
        self.name_keys(true);
        self.core.metrics.scrub_progress.set(1.0);
        self.core.metrics.scrub_completed.set(self.core.clock().unix_time().as_secs().cast_signed());
        Ok(())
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
        if let Some(report) = Repair(self.core.clone()).damage().filter(|_| is_new) {
            let keys: Vec<_> = report.keys.iter().map(|key| String::from_utf8_lossy(key)).collect();
            tracing::error!(?keys, keys_total = report.keys_total, "this member is damaged: {}", report.advice);
        }
    }
}

/// Returns true if the disk cannot read a page.
fn is_unreadable(error: &MvccError) -> bool {
    let MvccError::Bolt(error) = error else { return false };
    matches!(&**error, BoltError::Io { source, .. } if Errno::from_io_error(source) == Some(Errno::IO))
}
