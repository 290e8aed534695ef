//! Checks that the bucket still has the objects that restore the newest state, with their sizes. It reads no content.

use std::{collections::BTreeSet, time::Duration};

use tokio::{
    sync::{Notify, watch},
    time::{Instant, timeout},
};

use super::{BackupError, Catalog, Kind, Object, Timeline, bucket::Bucket};
use crate::base::sync::Mutex;

/// Longest time that a report waits for the bucket.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Requests cost money, so reports get a burst of checks, and then one per interval.
const BURST_CHECKS: u32 = 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Age up to which a check counts while the next one is in progress. Each review of the backup makes one.
const CHECK_AGE_MAX: Duration = Duration::from_secs(660);
/// Maximum number of expected objects. A chain gets this long only while snapshots fail.
const EXPECTED_OBJECTS_MAX: usize = 50_000;

#[derive(Debug, Default)]
pub(super) struct Presence {
    /// The objects that were in the bucket, from the newest snapshot on.
    expected: Mutex<BTreeSet<(Timeline, Object)>>,
    /// Wakes the task that lists the bucket for a report.
    pub(super) asked: Notify,
    /// Start and result of the last check.
    checked: watch::Sender<Option<(Instant, Result<(), String>)>>,
    /// Time at which the whole burst is available again.
    rested_at: Mutex<Option<Instant>>,
}

impl Presence {
    pub(super) fn expect(&self, timeline: Timeline, object: Object) {
        let mut expected = self.expected.lock();
        if object.kind == Kind::Snapshot {
            expected.retain(|(known_in, known)| *known_in == timeline && !replaces(&object, known));
        }
        if expected.len() < EXPECTED_OBJECTS_MAX {
            expected.insert((timeline, object));
        }
    }

    pub(super) fn reset(&self) {
        self.expected.lock().clear();
    }

    /// Lists the recent objects. Calls `on_loss` with the URL of an expected one that is gone or has another size.
    pub(super) async fn list(
        &self,
        bucket: &Bucket,
        timeline: Timeline,
        on_loss: impl FnOnce(String),
    ) -> Result<Catalog, BackupError> {
        let (began, mut missing) = (Instant::now(), self.expected.lock().clone());
        let list = async {
            let catalog = Catalog::recent(bucket, timeline).await?;
            catalog
                .snapshots
                .iter()
                .chain(&catalog.changes)
                .for_each(|object| _ = missing.remove(&(timeline, *object)));
            missing.retain(|(known_in, _)| *known_in == timeline);
            if !missing.is_empty() {
                // Listed last, because the retention deletes objects only after it has a later snapshot.
                let snapshots = bucket.list(timeline, Kind::Snapshot, 0).await?;
                missing.retain(|(_, object)| !snapshots.iter().any(|snapshot| replaces(snapshot, object)));
            }
            if let Some((_, object)) = missing.first() {
                self.reset();
                on_loss(bucket.url_of(timeline, object));
            }
            Ok(catalog)
        };
        let listed = list.await;
        self.checked.send_replace(Some((began, listed.as_ref().map(drop).map_err(BackupError::to_string))));
        listed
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
        let recent = self.checked.borrow().clone().filter(|(began, _)| began.elapsed() < CHECK_AGE_MAX);
        let (began, result) = recent.ok_or("the bucket has not responded yet: ask again")?;
        result.map(|()| began.elapsed())
    }
}

/// Returns true if a restore of the newest state needs an object no longer, because it has a snapshot.
fn replaces(snapshot: &Object, object: &Object) -> bool {
    snapshot.to.index >= object.to.index && (object.kind == Kind::Changes || snapshot.name() != object.name())
}
