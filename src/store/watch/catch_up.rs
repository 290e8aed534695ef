//! Delivers history to watchers that catch up: requests the reads of scans, and delivers their results.

use super::{
    engine::Engine,
    event_list::collect,
    history_read::{HistoryEvents, HistoryRequest, HistoryResult},
    matcher::Matcher,
    recent_changes::RecentChanges,
};
use crate::store::mvcc::MvccError;

impl Engine {
    /// Requests one limited read of history, for all watchers that need this part. Only one read is in progress at a
    /// time.
    pub(super) fn request_history(&mut self) {
        if self.recent_changes.is_some() {
            return;
        }
        let Some(request) = self.next_request() else { return };
        self.recent_changes = Some(RecentChanges::after(self.distributed));
        if self.history_requests.try_send(request).is_err() {
            // The channel is not full, because no other read is in progress. So this fails only if the reader's thread
            // has panicked.
            tracing::error!("failed to request watch history: the reader thread has ended");
        }
    }

    fn next_request(&mut self) -> Option<HistoryRequest> {
        let queue = &mut self.history_queue;
        let step = i64::try_from(self.shared.options.catch_up_revisions_max).unwrap_or(i64::MAX);
        let from = self.schedule.next(self.distributed, step, |revision| queue.oldest_from(revision))?;
        // The read ends where the next scan continues, so that the two can merge.
        let end = from.saturating_add(step).min(queue.oldest_scan_from(from + 1).unwrap_or(i64::MAX));
        let (scan, merged) = queue.scan_at(from);
        let mut matcher = queue.begin_read(scan);
        for slot in queue.waiting_in(from, end).into_iter().chain(merged) {
            self.set_reading(slot, scan, &mut matcher);
        }
        let revisions_max = usize::try_from(end - from).unwrap_or(usize::MAX);
        let (distributed, bytes_max) = (self.distributed, self.shared.step_bytes_max());
        Some(HistoryRequest { scan, matcher, from, revisions_max, bytes_max, distributed })
    }

    /// Delivers the result of a read to the watchers that are still in its scan.
    pub(super) fn take_history(&mut self, HistoryResult { scan, matcher, outcome }: HistoryResult) {
        let Some(recent) = self.recent_changes.take() else { return };
        match outcome {
            Ok(events) => {
                self.deliver_to_scan(scan, events);
                self.deliver_recent(scan, &matcher, &recent);
                // Only this thread changes `distributed`, so no event is lost or delivered twice.
                if self.history_queue.position(scan) > self.distributed {
                    self.history_queue.slots(scan).into_iter().for_each(|slot| self.set_synced(slot));
                }
            }
            Err(error) => self.fail_scan(scan, &error),
        }
        self.history_queue.end_read(scan, matcher);
    }

    fn deliver_to_scan(&mut self, scan: usize, HistoryEvents { through, lists }: HistoryEvents) {
        for (group, mut list) in lists {
            for slot in self.history_queue.slots_of(scan, group) {
                self.deliver(slot, &mut list, None);
            }
        }
        self.history_queue.advance(scan, through + 1);
    }

    /// Delivers the changes that were distributed during the read, if the scan has reached them.
    fn deliver_recent(&mut self, scan: usize, matcher: &Matcher, recent: &RecentChanges) {
        if !recent.covers(self.history_queue.position(scan)) {
            return;
        }
        for changes in &recent.pieces {
            let next = self.history_queue.position(scan);
            let changes = &changes[changes.partition_point(|set| set.revision < next)..];
            let (lists, converted) = collect(&self.shared.history, matcher, changes, |_| true);
            let Some(through) = converted.last().map(|set| set.revision) else { continue };
            self.deliver_to_scan(scan, HistoryEvents { through, lists });
            // The next read of the history has the rest.
            if converted.len() < changes.len() {
                return;
            }
        }
    }

    /// Cancels the watches that need the history that could not be read. The other watchers of the scan wait again.
    fn fail_scan(&mut self, scan: usize, error: &MvccError) {
        let from = self.history_queue.position(scan);
        self.history_queue.slots(scan).into_iter().for_each(|slot| self.set_waiting(slot));
        let (failed, compact_revision, reason) = match *error {
            MvccError::Compacted { compacted, .. } => (i64::MIN..compacted.max(from + 1), compacted, String::new()),
            _ => {
                tracing::error!(%error, revision = from, "failed to read watch history");
                (from..from + 1, 0, error.to_string())
            }
        };
        for slot in self.history_queue.waiting_in(failed.start, failed.end) {
            self.end_watch(slot, compact_revision, reason.clone());
        }
    }
}
