//! Checks that the names of the files still lead to the open files, and decides when an error has lasted.
//!
//! A process keeps writing to a file that was removed or replaced, and the next start would lack these writes.

use std::{fs, os::unix::fs::MetadataExt as _, path::PathBuf, time::Duration};

use tokio::time::{Instant, timeout};

use crate::{
    cluster::node::{Core, WorkKind},
    store::{mvcc::FileCheck, wal::EntryReader},
};

/// Time for which a file may be missing or unreadable before it counts as damaged.
pub(crate) const ERROR_TIME_MAX: Duration = Duration::from_secs(10);
/// Time for which a member whose log is lost waits until the data file has its last writes.
const FLUSH_WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PresenceCheck {
    /// Place of the last record of the log that was read back.
    verified: (u64, u64),
    /// Path, device and inode of the newest segment when it was first seen.
    segment: Option<(PathBuf, u64, u64)>,
    failing_since: Option<Instant>,
    /// The last logged error that is no fault of the file.
    other_error: Option<String>,
}

impl PresenceCheck {
    /// Looks at both files once. Waits for the disk.
    pub(crate) async fn step(&mut self, core: &Core) {
        let Ok(state) = core.admit(WorkKind::Verify) else { return };
        let (store, faults) = (&state.store, state.store.faults());
        // A snapshot gets the name of the data file before the store switches to it.
        let confirmed = |find: &dyn Fn() -> Option<String>| {
            find().filter(|_| !core.consensus.is_installing_snapshot()).and_then(|_| find())
        };
        if let Some(loss) = confirmed(&|| store.file_loss()) {
            return condemn(core, loss);
        }
        let (log, mut unreadable, mut damage) = (core.consensus.stored_log().0, None, None);
        let (replaced_before, verified) = (self.replaced(&log), log.verify_end(self.verified));
        let mut missing = confirmed(&|| store.file_absence()).or(replaced_before).or_else(|| self.replaced(&log));
        match verified {
            // The bytes of another file say nothing about the open one.
            _ if missing.is_some() => {}
            Ok(place) => self.verified = place,
            Err(error) if error.is_damage() => damage = Some(error.to_string()),
            Err(error) if error.is_absence() => missing = Some(error.to_string()),
            Err(error) if error.is_unreadable() => unreadable = Some(error.to_string()),
            // An error such as a lack of descriptors says nothing about the file.
            Err(error) => {
                if self.other_error.replace(error.to_string()) != self.other_error {
                    tracing::warn!(%error, "failed to verify the end of the log, will retry");
                }
            }
        }
        faults.set_missing(missing.clone());
        faults.set_read_error(FileCheck::LogEnd, unreadable);
        let is_lasting = self.measure(faults.error()) >= ERROR_TIME_MAX;
        if let Some(loss) = damage.or(missing.filter(|_| is_lasting)) {
            drop(timeout(FLUSH_WAIT_MAX, core.flush()).await);
            return condemn(core, loss);
        }
        if is_lasting && faults.lasting_error().is_none() {
            tracing::error!(what = faults.error(), "found damage");
        }
        faults.set_lasting(is_lasting);
    }

    /// Returns a description while another file has the name of the newest segment.
    fn replaced(&mut self, log: &EntryReader) -> Option<String> {
        let path = log.newest_path()?;
        let found = fs::metadata(&path).map(|file| (path, file.dev(), file.ino())).ok()?;
        self.segment.take_if(|known| known.0 != found.0);
        (*self.segment.get_or_insert_with(|| found.clone()) != found)
            .then(|| format!("{} was replaced", found.0.display()))
    }

    /// Returns the time for which the files have had errors without interruption.
    fn measure(&mut self, error: Option<String>) -> Duration {
        match (&error, self.failing_since) {
            (Some(error), None) => tracing::warn!(error, "cannot verify a file, will look again"),
            (None, Some(since)) => tracing::info!(after = ?since.elapsed(), "the files can be verified again"),
            _ => {}
        }
        self.failing_since = error.map(|_| self.failing_since.unwrap_or_else(Instant::now));
        self.failing_since.map(|since| since.elapsed()).unwrap_or_default()
    }
}

fn condemn(core: &Core, what: String) {
    tracing::error!(what, "found damage");
    core.consensus.condemn(what);
}
