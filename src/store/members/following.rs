//! The replicated state of following an etcd, as stored in the bucket `cluster`.
//!
//! One record exists while the cluster follows, and a restore removes it. Another one says that the cluster has taken
//! over. It stays, so that a forgotten flag cannot make the cluster follow again.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::cluster::write;
use crate::store::mvcc::{BucketWrite, buckets};

const TAKEN_OVER: &[u8] = b"revgateTakenOver";

/// The state of a cluster that follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Following {
    pub(crate) source_cluster_id: u64,
    /// Number of copies that have begun.
    pub(crate) copies: u64,
    /// While a copy is incomplete, the compact revision of its snapshot. The store reads this field too.
    pub(crate) gaps_below: Option<i64>,
    /// Random number that tells the alarms of this cluster on etcd from those of another, even one with the same id.
    pub(crate) freeze_base: u32,
    /// Number of the last attempt to take over; 0 before the first.
    pub(crate) attempt: u32,
    /// While that attempt holds the writes, the term in which it began.
    pub(crate) held_in_term: Option<u64>,
    /// True if that attempt was given up, and etcd may still be frozen.
    pub(crate) must_thaw: bool,
    /// Auth revision of etcd from which the passwords are; `None` if users have changed since.
    pub(crate) password_revision: Option<u64>,
    pub(crate) equal_hash: Option<VerifiedHash>,
    /// The reason why the cluster has stopped following for good.
    pub(crate) stop_reason: Option<String>,
}

/// A hash of the keys that was equal on both sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VerifiedHash {
    pub(crate) revision: i64,
    pub(crate) hash: u32,
    /// Time of the comparison, in milliseconds since the Unix epoch.
    pub(crate) millis: u64,
}

impl Following {
    /// Gives up the attempt to take over, if there is one.
    pub(crate) fn release(&mut self) {
        self.must_thaw |= self.held_in_term.take().is_some();
    }
}

/// The two records in memory. The apply loop changes them, and any task may wait for a change.
#[derive(Debug, Default)]
pub(crate) struct FollowState {
    record: watch::Sender<Option<Following>>,
    /// True if there is a record. Every request reads this, so it takes no lock.
    is_active: AtomicBool,
    is_stopped: AtomicBool,
    has_taken_over: AtomicBool,
    takeover_revision: AtomicI64,
    /// Log index of the last `Release` that this process has applied.
    release_index: AtomicU64,
    /// True if a `Release` was applied after the command of the last `Hold` had begun.
    is_hold_aborted: AtomicBool,
    /// The last auth revision of etcd that this process has imported.
    source_auth_revision: AtomicU64,
}

impl FollowState {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Acquire)
    }

    pub(crate) fn has_taken_over(&self) -> bool {
        self.has_taken_over.load(Ordering::Acquire)
    }

    pub(crate) fn takeover_revision(&self) -> i64 {
        self.takeover_revision.load(Ordering::Acquire)
    }

    pub(crate) fn release_index(&self) -> u64 {
        self.release_index.load(Ordering::Acquire)
    }

    pub(crate) fn record_release(&self, index: u64) {
        self.release_index.store(index, Ordering::Release);
    }

    /// Records a `Hold` whose command began after a log index. Earlier releases name no index.
    pub(crate) fn record_hold(&self, began_index: Option<u64>) {
        self.is_hold_aborted.store(began_index.is_some_and(|index| index < self.release_index()), Ordering::Release);
    }

    pub(crate) fn is_hold_aborted(&self) -> bool {
        self.is_hold_aborted.load(Ordering::Acquire)
    }

    pub(crate) fn source_auth_revision(&self) -> u64 {
        self.source_auth_revision.load(Ordering::Acquire)
    }

    /// Returns the write that stores the revision. Earlier releases omit it, so it stays outside the digest.
    pub(crate) fn set_source_auth_revision(&self, revision: u64) -> BucketWrite {
        self.source_auth_revision.store(revision, Ordering::Release);
        BucketWrite { bucket: buckets::META, ..write(buckets::SOURCE_AUTH_REVISION, revision.to_string().into()) }
    }

    pub(crate) fn get(&self) -> Option<Following> {
        self.record.borrow().clone()
    }

    pub(crate) fn gaps_below(&self) -> Option<i64> {
        self.record.borrow().as_ref()?.gaps_below
    }

    /// Returns a receiver that wakes after each step of following, also if the step has changed only the store.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Following>> {
        self.record.subscribe()
    }

    pub(crate) fn notify(&self) {
        self.record.send_modify(|_| ());
    }

    /// Replaces the record. Returns the write that stores it.
    pub(crate) fn set(&self, record: Following) -> BucketWrite {
        let json = serde_json::to_vec(&record).expect("numbers and texts always have a JSON form");
        self.replace(Some(record));
        write(buckets::FOLLOWING, json.into())
    }

    /// Ends the following at a revision. Returns the writes that store this.
    pub(crate) fn take_over(&self, revision: i64) -> Vec<BucketWrite> {
        self.takeover_revision.store(revision, Ordering::Release);
        self.has_taken_over.store(true, Ordering::Release);
        self.replace(None);
        let removal = BucketWrite { value: None, ..write(buckets::FOLLOWING, Bytes::new()) };
        vec![removal, write(TAKEN_OVER, revision.to_string().into())]
    }

    /// Loads the records from the pairs of the bucket `cluster`.
    pub(super) fn restore(&self, stored: &[(Bytes, Bytes)]) -> Result<(), String> {
        let find = |name: &[u8]| stored.iter().find(|(key, _)| key == name).map(|(_, value)| value);
        let record = find(buckets::FOLLOWING).map(|json| serde_json::from_slice(json)).transpose();
        let record = record.map_err(|error| format!("record of the followed etcd: {error}"))?;
        let revision = find(TAKEN_OVER).and_then(|text| str::from_utf8(text).ok()?.parse().ok());
        self.takeover_revision.store(revision.unwrap_or(0), Ordering::Release);
        self.has_taken_over.store(find(TAKEN_OVER).is_some(), Ordering::Release);
        self.replace(record);
        Ok(())
    }

    fn replace(&self, record: Option<Following>) {
        self.record.send_modify(|current| {
            self.is_stopped
                .store(record.as_ref().is_some_and(|record| record.stop_reason.is_some()), Ordering::Release);
            self.is_active.store(record.is_some(), Ordering::Release);
            *current = record;
        });
    }
}
