//! Sends progress notifications, at intervals and on request, and ends streams that have reached their target revision.
//!
//! A notification contains the distributed revision. Synced watchers have received everything up to it. The
//! notification is sent only if the stream has not already sent a header with a higher revision.
//!
//! A watch that starts at a future revision gets no notification, as in etcd. Its client may come from a member that is
//! ahead of this one, and would resume at the older revision of the notification.

use std::time::Duration;

use super::engine::{Engine, Phase};

/// Watch id that stands for all watches of a stream.
const ALL_WATCHES: i64 = -1;

/// The notifications of different streams are spread over this number of steps, within a tenth of the interval. Without
/// the spread, streams that are opened together would all be notified at the same time.
const TICK_SPREAD_STEPS: u32 = 16;

/// Minimum interval of progress notifications (etcd's limit). Shorter intervals are raised to it.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

impl Engine {
    /// Schedules the next progress tick of a stream, unless there is one already.
    pub(super) fn schedule_tick(&mut self, stream: u64) {
        let interval = self.shared.options.progress_interval.max(PROGRESS_INTERVAL_MIN);
        // The conversion cannot fail, because the remainder is less than the number of steps.
        let step = u32::try_from(stream % u64::from(TICK_SPREAD_STEPS)).unwrap_or(0);
        let tick = self.clock.monotonic() + interval + interval / 10 / TICK_SPREAD_STEPS * step;
        if let Some(state) = self.streams.get_mut(&stream)
            && state.tick.is_none()
        {
            state.tick = Some(tick);
            self.ticks.insert((tick, stream));
        }
    }

    /// Marks the streams whose progress tick is due.
    pub(super) fn check_ticks(&mut self) {
        let now = self.clock.monotonic();
        while self.ticks.first().is_some_and(|(tick, _)| *tick <= now) {
            let Some((_, stream)) = self.ticks.pop_first() else { return };
            let Some(state) = self.streams.get_mut(&stream) else { continue };
            state.tick = None;
            if state.watchers.values().any(|slot| self.watchers[*slot].progress_notify) {
                state.tick_due = true;
                self.waiting.insert(stream);
                self.schedule_tick(stream);
            }
        }
    }

    /// Returns the time until the next tick, or `None` if there is none.
    pub(super) fn time_to_tick(&self) -> Option<Duration> {
        self.ticks.first().map(|(tick, _)| tick.saturating_sub(self.clock.monotonic()))
    }

    /// Sends progress notifications to all waiting streams that can receive them now.
    pub(super) fn send_progress(&mut self) {
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.retain(|stream| self.send_stream_progress(*stream));
        self.waiting = waiting;
    }

    /// Sends the notifications of one stream, and ends the stream if it has reached its finish target. Returns `true`
    /// if the stream must stay in `waiting`.
    fn send_stream_progress(&mut self, stream: u64) -> bool {
        let Some(state) = self.streams.get_mut(&stream) else { return false };
        let through = self.distributed;
        if state.tick_due {
            let mut queue = state.stream.queue.lock();
            if queue.header <= through {
                state.tick_due = false;
                for slot in state.watchers.values() {
                    let watcher = &mut self.watchers[*slot];
                    let was_idle = std::mem::replace(&mut watcher.is_idle, true);
                    let is_due = watcher.progress_notify
                        && was_idle
                        && watcher.phase == Phase::Synced
                        && watcher.next - 1 <= through;
                    if is_due && !queue.canceled.contains(&watcher.key.serial) {
                        // If the stream is full, the notification is skipped until the next tick: the client has enough
                        // to read.
                        queue.push_progress(watcher.key.id, through, &mut self.wakes);
                    }
                }
            }
        }
        if state.requests > 0 && state.unsynced == 0 && through >= state.request_target {
            let seen = state.watchers.values().map(|slot| self.watchers[*slot].next - 1).max().unwrap_or(0);
            if seen > through && seen > (self.shared.history.revision)() {
                state.requests = 0;
            } else {
                state.request_target = state.request_target.max(seen);
            }
        }
        if state.requests > 0 && state.unsynced == 0 && through >= state.request_target {
            let mut queue = state.stream.queue.lock();
            // A new watch is confirmed to its client before this thread receives it. The response would apply to that
            // watch too, and overtake its events.
            let has_new_watch = queue.watches.values().any(|watch| !state.watchers.contains_key(&watch.serial));
            while !has_new_watch && state.requests > 0 && queue.push_progress(ALL_WATCHES, through, &mut self.wakes) {
                state.requests -= 1;
            }
        }
        if state.requests == 0 && state.unsynced == 0 && state.finish_target.is_some_and(|target| through >= target) {
            state.finish_target = None;
            self.wakes.extend(state.stream.end());
        }
        state.tick_due || state.requests > 0 || state.finish_target.is_some()
    }
}
