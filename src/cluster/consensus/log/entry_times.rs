//! Times at which a log entry reached each stage, recorded by the threads that process it.

use std::{sync::OnceLock, time::Duration};

use crate::{base::metrics::StageTimes, store::wal::WriteTimes};

#[derive(Debug, Default)]
pub(in crate::cluster::consensus) struct EntryTimes {
    pub(in crate::cluster::consensus) written: OnceLock<WriteTimes>,
    pub(in crate::cluster::consensus) committed: OnceLock<Duration>,
}

impl EntryTimes {
    /// Returns the duration of each stage before apply, for a request that was submitted at `submitted_at`.
    ///
    /// Stages that were not recorded count as zero. They are missing if this member applies an entry before its own log
    /// is durable, which is possible once other members have made the entry durable.
    pub(in crate::cluster::consensus) fn stages(&self, submitted_at: Duration, apply_began: Duration) -> StageTimes {
        let unwritten = WriteTimes { started: apply_began, written: apply_began, synced: apply_began };
        let WriteTimes { started, written, synced } = self.written.get().copied().unwrap_or(unwritten);
        let committed = self.committed.get().copied().unwrap_or(synced).max(synced);
        StageTimes {
            queue: started.saturating_sub(submitted_at),
            wal_write: written.saturating_sub(started),
            fsync: synced.saturating_sub(written),
            replicate: committed.saturating_sub(synced),
            commit_to_apply: apply_began.saturating_sub(committed),
            ..StageTimes::default()
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn at(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn the_stages_add_up_to_the_whole_time() {
        let times = EntryTimes::default();
        times.written.set(WriteTimes { started: at(3), written: at(5), synced: at(15) }).unwrap();
        times.committed.set(at(18)).unwrap();
        let stages = times.stages(at(1), at(19));
        let expected = StageTimes {
            queue: at(2),
            wal_write: at(2),
            fsync: at(10),
            replicate: at(3),
            commit_to_apply: at(1),
            ..StageTimes::default()
        };
        assert_eq!(stages, expected);
    }

    #[test]
    fn stages_without_a_time_took_no_time() {
        let all_queue = StageTimes { queue: at(6), ..StageTimes::default() };
        assert_eq!(EntryTimes::default().stages(at(1), at(7)), all_queue);
    }
}
