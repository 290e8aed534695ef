//! Durations of the stages of a write.
//!
//! Together, the stages cover the whole time that a client waits for a unary write: waiting for the log, writing and
//! syncing the log, replication, waiting for the apply loop, applying, notifying watches, and sending the response.

use std::time::Duration;

use prometheus::HistogramVec;

use super::{time::Time, timed::Timed};

/// A stage of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// From the proposal until the log begins to write it. Measured once per log entry, for the request that waited
    /// longest.
    Queue,
    /// Writing to the log. Measured once per sync.
    WalWrite,
    /// Syncing the log. Measured once per sync.
    Fsync,
    /// From the local sync until a quorum has the entry. Measured once per log entry.
    Replicate,
    /// From the commit until the apply loop takes the entry. Measured once per log entry.
    CommitToApply,
    /// Applying the entry. Measured once per log entry.
    Apply,
    /// Handing the changes to the watches. Measured once per log entry.
    Notify,
    /// From the end of the apply until the response is encoded. Measured once per request.
    Respond,
}

impl Stage {
    /// All stages, in the order in which a write passes them.
    pub(crate) const ALL: [Stage; 8] = [
        Stage::Queue,
        Stage::WalWrite,
        Stage::Fsync,
        Stage::Replicate,
        Stage::CommitToApply,
        Stage::Apply,
        Stage::Notify,
        Stage::Respond,
    ];

    /// Returns the name of the stage in metrics and reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Stage::Queue => "queue",
            Stage::WalWrite => "wal_write",
            Stage::Fsync => "fsync",
            Stage::Replicate => "replicate",
            Stage::CommitToApply => "commit_to_apply",
            Stage::Apply => "apply",
            Stage::Notify => "notify",
            Stage::Respond => "respond",
        }
    }
}

/// Measured durations of each stage, over all writes.
#[derive(Clone, Debug)]
pub(crate) struct WriteStages {
    timed: [Timed; Stage::ALL.len()],
}

impl WriteStages {
    /// Creates the timers. `log_write` and `log_sync` receive the durations of [`Stage::WalWrite`] and [`Stage::Fsync`]
    /// under etcd's names.
    pub(super) fn new(
        time: &Time,
        durations: &HistogramVec,
        log_write: prometheus::Histogram,
        log_sync: prometheus::Histogram,
    ) -> WriteStages {
        let timed = |stage: Stage| {
            let own = durations.with_label_values(&[stage.name()]);
            let histograms = match stage {
                Stage::WalWrite => vec![own, log_write.clone()],
                Stage::Fsync => vec![own, log_sync.clone()],
                _ => vec![own],
            };
            Timed::new(time, histograms)
        };
        WriteStages { timed: Stage::ALL.map(timed) }
    }

    /// Returns the timer of a stage.
    pub(crate) fn of(&self, stage: Stage) -> &Timed {
        &self.timed[stage as usize]
    }
}

/// Time that one applied write spent in each stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StageTimes {
    /// Duration of [`Stage::Queue`] for this request.
    pub(crate) queue: Duration,
    /// Duration of [`Stage::WalWrite`].
    pub(crate) wal_write: Duration,
    /// Duration of [`Stage::Fsync`].
    pub(crate) fsync: Duration,
    /// Duration of [`Stage::Replicate`].
    pub(crate) replicate: Duration,
    /// Duration of [`Stage::CommitToApply`].
    pub(crate) commit_to_apply: Duration,
    /// Duration of [`Stage::Apply`] for the whole log entry.
    pub(crate) apply: Duration,
    /// Duration of [`Stage::Notify`] for the whole log entry.
    pub(crate) notify: Duration,
    /// Time at which the write was applied, measured with [`Time`]. [`Stage::Respond`] begins here.
    pub(crate) applied_at: Duration,
}

impl StageTimes {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_are_named_once_and_in_their_order() {
        for (index, stage) in Stage::ALL.into_iter().enumerate() {
            assert_eq!(stage as usize, index);
        }
    }
}
