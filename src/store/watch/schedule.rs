//! Chooses the revision at which the next read of history begins.
//!
//! The oldest watcher reads first, and collects the others on its way. Two rules limit the wait of the others. Watchers
//! with a much smaller lag get every other read. And once a pass is well on its way, older watchers that arrive wait for
//! the next pass, so that a client that reconnects in a loop cannot keep a pass from ending.

/// A watcher does not wait for another one whose lag is this many times as large. Its own reads then add at most
/// `1 / (LAG_RATIO - 1)` to those of the pass.
const LAG_RATIO: i64 = 8;

#[derive(Default)]
pub(super) struct Schedule {
    pass: Option<Pass>,
    /// Largest lag that gets a read before the pass continues, in revisions.
    near_lag: i64,
}

/// One traversal of the history, from the oldest watcher to the newest revision.
struct Pass {
    /// Revision of the last read.
    position: i64,
    /// Newest revision when the pass began.
    end: i64,
    /// Number of revisions that the pass has requested.
    revisions: i64,
}

impl Schedule {
    /// Returns the first revision of the next read, or `None` if no watcher needs one. `oldest_from` returns the lowest
    /// revision that a watcher needs, from a revision on. A read covers up to `step` revisions.
    pub(super) fn next(&mut self, newest: i64, step: i64, oldest_from: impl Fn(i64) -> Option<i64>) -> Option<i64> {
        let near = (self.near_lag > 0).then(|| oldest_from(newest - self.near_lag)).flatten();
        let from = near.or_else(|| self.continue_pass(newest, step, oldest_from));
        self.near_lag = from.map_or(0, |from| (newest - from) / LAG_RATIO);
        from
    }

    fn continue_pass(&mut self, newest: i64, step: i64, oldest_from: impl Fn(i64) -> Option<i64>) -> Option<i64> {
        let earlier = self.pass.take();
        let oldest = oldest_from(i64::MIN)?;
        let continued = earlier.and_then(|pass| {
            let may_go_back = pass.revisions < (newest - oldest) / 2;
            let position = if may_go_back { oldest } else { oldest_from(pass.position)? };
            (position <= pass.end).then(|| Pass { position, revisions: pass.revisions.saturating_add(step), ..pass })
        });
        let pass = continued.unwrap_or(Pass { position: oldest, end: newest, revisions: step });
        Some(self.pass.insert(pass).position)
    }
}
