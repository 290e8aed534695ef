//! Checks that the bucket still has the newest objects of the backup, whenever someone asks for a report.

use std::{convert::Infallible, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{BackupError, Kind, Object, Timeline, bucket::Bucket};

/// Longest time that a report waits for the bucket.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Requests cost money, so reports get a burst of checks, and then one per interval.
const BURST_CHECKS: u32 = 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Presence {
    /// The newest snapshot and the newest changes that were in the bucket.
    newest: Mutex<[Option<(Timeline, Object)>; 2]>,
    asked: Notify,
    /// Start and result of the last check.
    checked: watch::Sender<Option<(Instant, Result<(), String>)>>,
    /// Time at which the whole burst is available again.
    rested_at: Mutex<Option<Instant>>,
}

impl Presence {
    pub(super) fn expect(&self, timeline: Timeline, object: Object) {
        self.newest.lock()[usize::from(object.kind == Kind::Changes)] = Some((timeline, object));
    }

    pub(super) fn reset(&self) {
        *self.newest.lock() = [None; 2];
    }

    /// Returns the URL of an object that is gone although no later one replaces it. Reports each loss once.
    pub(super) async fn find_loss(&self, bucket: &Bucket) -> Result<Option<String>, BackupError> {
        let expected = *self.newest.lock();
        for (timeline, object) in expected.into_iter().flatten() {
            let lacks = async |kind| bucket.list(timeline, kind, object.to.index).await.map(|later| later.is_empty());
            // The retention deletes changes only after it has a later snapshot, so the snapshots are listed last.
            if lacks(object.kind).await? && lacks(Kind::Snapshot).await? {
                self.reset();
                return Ok(Some(bucket.url_of(timeline, &object)));
            }
        }
        Ok(None)
    }

    /// Makes the checks that reports ask for.
    pub(super) async fn serve(&self, bucket: &Bucket, on_loss: impl Fn(String)) -> Infallible {
        loop {
            self.asked.notified().await;
            let began = Instant::now();
            let result = self.find_loss(bucket).await.map(|loss| loss.into_iter().for_each(&on_loss));
            self.checked.send_replace(Some((began, result.map_err(|error| error.to_string()))));
        }
    }

    /// Asks for a check. Returns the age of a recent one that has reached the bucket.
    pub(super) async fn check(&self) -> Result<Duration, String> {
        let now = Instant::now();
        let rested_at = self.rested_at.lock().map_or(now, |at| at.max(now));
        if rested_at < now + BURST_CHECKS * CHECK_INTERVAL {
            *self.rested_at.lock() = Some(rested_at + CHECK_INTERVAL);
            let mut checked = self.checked.subscribe();
            self.asked.notify_one();
            drop(timeout(ANSWER_WAIT_MAX, checked.changed()).await);
        }
        let recent = self.checked.borrow().clone().filter(|(began, _)| began.elapsed() < 2 * CHECK_INTERVAL);
        let (began, result) = recent.ok_or("the bucket has not responded yet: ask again")?;
        result.map(|()| began.elapsed())
    }
}
