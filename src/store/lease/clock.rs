//! The cluster time: the time for which the cluster has had a leader.
//!
//! The leader continues it on its monotonic clock, and writes it into each log entry. Apply records it, and the next
//! leader continues from that record. It therefore never runs faster than real time, whatever the wall clocks show.

use std::{sync::Arc, time::Duration};

use prost::Message as _;

use crate::{
    base::{clock::Clock, proto::revgatepb::ClockRecord, sync::Mutex},
    store::mvcc::{BucketWrite, buckets},
};

/// Apply records the time at most once in this interval, in milliseconds.
const RECORD_INTERVAL_MILLIS: u64 = 1_000;

/// The cluster time as a leader has read it. The default stands for no reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LeaderTime {
    pub(crate) term: u64,
    pub(crate) millis: u64,
}

pub(crate) struct ClusterClock {
    pub(super) local: Arc<dyn Clock>,
    times: Mutex<Times>,
}

#[derive(Default)]
struct Times {
    record: ClockRecord,
    /// Time of the log entry in progress; `None` below the feature level for the cluster time.
    entry_millis: Option<u64>,
    /// Last term in which this member has continued the time, or 0.
    term: u64,
    /// The time at the last pause, or at the beginning of the term.
    base: Duration,
    /// Monotonic time since which the time runs on this member.
    running_since: Option<Duration>,
}

impl Times {
    fn now(&self, local: &dyn Clock) -> Duration {
        self.base + self.running_since.map_or(Duration::ZERO, |since| local.monotonic().saturating_sub(since))
    }

    fn write(&self) -> BucketWrite {
        let value = Some(self.record.encode_to_vec().into());
        BucketWrite { bucket: buckets::CLUSTER, key: buckets::CLUSTER_TIME.into(), value }
    }
}

impl ClusterClock {
    pub(super) fn new(local: Arc<dyn Clock>) -> ClusterClock {
        ClusterClock { local, times: Mutex::default() }
    }

    /// Returns the current time on the leader. On other members, the result has no meaning.
    pub(crate) fn now(&self) -> Duration {
        self.times.lock().now(&*self.local)
    }

    /// Returns the time for a new log entry.
    pub(crate) fn read(&self) -> LeaderTime {
        let times = self.times.lock();
        // The encoding omits a 0, so an earlier time of the same entry would show through.
        let millis = if times.term == 0 { 0 } else { (times.now(&*self.local).as_millis() as u64).max(1) };
        LeaderTime { term: times.term, millis }
    }

    /// Returns the last time that this member has applied and recorded, in milliseconds.
    pub(crate) fn recorded_millis(&self) -> u64 {
        self.times.lock().record.millis
    }

    pub(super) fn started_millis(&self) -> u64 {
        self.times.lock().record.started_millis
    }

    /// Continues from the recorded time. The member must have applied all entries of earlier terms.
    ///
    /// `reached_millis` is the time of an applied entry. It can be far ahead of the record after a restore from a
    /// continuous backup, which has the record of its snapshot, and the leases of a later time.
    pub(super) fn begin_term(&self, term: u64, reached_millis: u64) {
        let mut times = self.times.lock();
        times.term = term;
        times.base =
            Duration::from_millis(times.record.millis.max(reached_millis.saturating_sub(RECORD_INTERVAL_MILLIS)));
        times.running_since = Some(self.local.monotonic());
    }

    /// Stops or continues the time on this member.
    pub(crate) fn set_paused(&self, is_paused: bool) {
        let mut times = self.times.lock();
        times.base = times.now(&*self.local);
        times.running_since = (!is_paused).then(|| self.local.monotonic());
    }

    pub(super) fn restore(&self, record: ClockRecord) {
        self.times.lock().record = record;
    }

    /// Sets the time of the log entry in progress from the reading of its leader, which is 0 if it has none.
    pub(crate) fn begin_entry(&self, millis: u64) {
        let mut times = self.times.lock();
        times.entry_millis = Some(millis.max(times.record.millis));
    }

    /// Returns the time of the log entry in progress, if the feature level allows the cluster time.
    pub(crate) fn entry_millis(&self) -> Option<u64> {
        self.times.lock().entry_millis
    }

    /// Records the time of the log entry in progress, unless the record is recent. Returns the write that stores it.
    pub(crate) fn record(&self) -> Option<BucketWrite> {
        let mut times = self.times.lock();
        times.record.millis =
            times.entry_millis.filter(|millis| *millis >= times.record.millis + RECORD_INTERVAL_MILLIS)?;
        Some(times.write())
    }

    /// Lets no TTL count from a time before the log entry in progress. Returns the write that stores this.
    pub(super) fn restart(&self) -> Option<BucketWrite> {
        let mut times = self.times.lock();
        let millis = times.entry_millis?;
        times.record = ClockRecord { millis, started_millis: millis };
        Some(times.write())
    }
}
