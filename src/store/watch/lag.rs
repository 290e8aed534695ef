//! Measures how far streams and watchers are behind, for reports and for the metrics.

use std::{cmp::Reverse, time::Duration};

use super::{
    engine::{Engine, Phase, StreamState},
    report::{HubReport, StreamReport},
};
use crate::base::sort;

/// Interval of lag measurements, while any watcher is behind.
const LAG_INTERVAL: Duration = Duration::from_secs(1);

impl Engine {
    pub(super) fn report(&self, streams_max: usize) -> HubReport {
        let mut streams: Vec<StreamReport> = self.streams.values().map(|state| self.stream_report(state)).collect();
        sort::by_key(&mut streams, |stream| (Reverse((stream.lag_revisions, stream.queued_bytes)), stream.number));
        let streams_total = streams.len();
        streams.truncate(streams_max);
        HubReport { revision: self.distributed, streams_total, streams }
    }

    fn stream_report(&self, state: &StreamState) -> StreamReport {
        let queue = state.stream.queue.lock();
        let watchers = state.watchers.values().map(|slot| &self.watchers[*slot]);
        let unsynced =
            watchers.filter(|watcher| watcher.phase != Phase::Synced).map(|watcher| self.next_revision(watcher));
        let first_missing = unsynced.chain(queue.first_revision()).min();
        StreamReport {
            number: state.stream.number,
            client: state.stream.client.clone(),
            age: state.stream.opened_at.elapsed(),
            watches: state.watchers.len(),
            lagging: state.unsynced,
            lag_revisions: first_missing.map_or(0, |revision| (self.distributed + 1 - revision).max(0)),
            queued_deliveries: queue.deliveries.len(),
            queued_bytes: queue.bytes,
        }
    }

    /// Updates the lag metrics if a measurement is due.
    pub(super) fn measure_lag(&mut self) {
        let metrics = &self.shared.metrics;
        if metrics.slow_watcher_total.get() == 0 {
            metrics.watch_lag_revisions_max.set(0);
            self.lag_due = Duration::ZERO;
            return;
        }
        let now = self.clock.monotonic();
        if now < self.lag_due {
            return;
        }
        self.lag_due = now + LAG_INTERVAL;
        let mut lag_max = 0;
        for (_, watcher) in self.watchers.iter().filter(|(_, watcher)| watcher.phase != Phase::Synced) {
            let lag = (self.distributed + 1 - self.next_revision(watcher)).max(0);
            metrics.watch_lag_revisions.observe(lag as f64);
            lag_max = lag_max.max(lag);
        }
        metrics.watch_lag_revisions_max.set(lag_max);
    }
}
