//! Estimates from samples how fast each group grows, and when the store is full.
//!
//! History grows until the next compaction, in every store. Its growth therefore counts only if compactions have
//! stopped, or if it would fill the store before the next one.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use crate::{
    cluster::node::history_advice::HISTORY_REMEDY,
    store::{mvcc::Footprint, usage::Usage},
};

/// Time over which growth is measured.
const WINDOW: Duration = Duration::from_secs(60);
/// Shortest time from which a growth follows. A store that has not grown for this time no longer grows.
const SPAN_MIN: Duration = Duration::from_secs(10);
/// Time without a compaction after which history counts as growth. Kubernetes compacts every five minutes.
const COMPACTION_AGE_MAX: Duration = Duration::from_secs(900);
/// History counts as growth if it fills the store in this time, in seconds.
const HISTORY_HORIZON_SECS: f64 = 600.0;
/// Largest assumed ratio of the size in the file to that of names and values.
const OVERHEAD_MAX: f64 = 8.0;

/// Growth between two samples belongs to a batch if its rate would fill the store in this time, in seconds.
const BATCH_HORIZON_SECS: f64 = 6.0 * 3_600.0;
/// Time for which a first batch waits for a second one.
const BATCH_PAUSE_MAX: Duration = Duration::from_secs(2 * 3_600);
const BATCHES_KEPT: usize = 4;

/// The sizes of the store at one time.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    /// Time of a monotonic clock.
    pub(super) at: Duration,
    pub(super) compact_revision: i64,
    /// Size that counts towards the quota of the store.
    pub(super) used_bytes: u64,
    /// Memory that the keys need, and its limit.
    pub(super) key_memory: (u64, u64),
    pub(super) total: Usage,
    /// The largest groups first.
    pub(crate) groups: Vec<(Bytes, Usage)>,
    /// Sum of all other groups.
    pub(super) other: Usage,
}

/// The estimate at the newest sample. Rates are in bytes per second.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Forecast {
    /// Growth of each group of the sample.
    pub(crate) rates: Vec<f64>,
    pub(super) total_rate: f64,
    /// The group that grows fastest, with its rate.
    pub(crate) growing: Option<(Bytes, f64)>,
    pub(crate) full_in_secs: Option<u64>,
    /// True if the memory for keys is full before the quota.
    pub(super) is_memory_first: bool,
    /// True if most of the growth is history.
    is_history: bool,
    /// Time for which the store has been growing.
    pub(super) growing_for: Duration,
}

impl Forecast {
    pub(crate) fn advice(&self) -> Option<String> {
        self.is_history.then(|| format!("Most of the growth is history: {HISTORY_REMEDY}."))
    }
}

/// The recent samples.
#[derive(Debug, Default)]
pub(super) struct Growth {
    samples: VecDeque<Sample>,
    /// Time of the last compaction, or of the first sample.
    compacted_at: Duration,
    growing_since: Option<Duration>,
    batches: Batches,
}

/// The recent batches of a writer that pauses. Its rate follows from whole periods, and holds during a pause.
#[derive(Debug, Default)]
struct Batches {
    /// The sample before each batch.
    starts: VecDeque<Sample>,
    grown_at: Duration,
}

impl Batches {
    fn add(&mut self, previous: &Sample, now: &Sample, quota_bytes: Option<u64>) {
        let periods = self.starts.iter().zip(self.starts.iter().skip(1)).map(|(start, next)| next.at - start.at);
        let pause_max = periods.max().map_or(BATCH_PAUSE_MAX, |period| period * 3 / 2 + SPAN_MIN);
        if self.starts.front().is_some_and(|first| now.total.stored_bytes() <= first.total.stored_bytes()) {
            self.starts.clear();
        } else if now.at > self.grown_at + pause_max.min(BATCH_PAUSE_MAX) {
            // The last batch may be the first of a longer period.
            let kept = usize::from(now.at <= self.grown_at + BATCH_PAUSE_MAX);
            self.starts.drain(..self.starts.len().saturating_sub(kept));
        }
        let is_fast = |before: u64, after: u64, limit: u64| {
            let free_bytes = limit.saturating_sub(after).max(limit / 20);
            after.saturating_sub(before) as f64 * BATCH_HORIZON_SECS
                > free_bytes as f64 * (now.at - previous.at).as_secs_f64()
        };
        let fills_quota =
            quota_bytes.is_some_and(|quota| is_fast(previous.total.stored_bytes(), now.total.stored_bytes(), quota));
        if fills_quota || is_fast(previous.key_memory.0, now.key_memory.0, now.key_memory.1) {
            if self.starts.is_empty() || previous.at >= self.grown_at + SPAN_MIN {
                self.starts.push_back(previous.clone());
                self.starts.drain(..self.starts.len().saturating_sub(BATCHES_KEPT));
            }
            self.grown_at = now.at;
        }
    }
}

impl Growth {
    /// Adds the newest sample. `quota_bytes` is the size at which the quota or the disk is full.
    pub(super) fn add(&mut self, sample: Sample, quota_bytes: Option<u64>) -> Forecast {
        let is_compacted = |last: &Sample| {
            last.compact_revision != sample.compact_revision || last.total.history_bytes > sample.total.history_bytes
        };
        if self.samples.back().is_none_or(is_compacted) {
            self.compacted_at = sample.at;
        }
        while self.samples.get(1).is_some_and(|second| second.at + WINDOW <= sample.at) {
            self.samples.pop_front();
        }
        if let Some(previous) = self.samples.back() {
            self.batches.add(previous, &sample, quota_bytes);
        }
        let mut forecast = self.forecast((&self.samples, &sample), &sample, quota_bytes);
        if let Some((first, last)) = self.batches.starts.front().zip(self.batches.starts.back()) {
            let of_batches = self.forecast((&self.batches.starts, last), &sample, quota_bytes);
            if of_batches.full_in_secs.unwrap_or(u64::MAX) < forecast.full_in_secs.unwrap_or(u64::MAX) {
                forecast = of_batches;
                self.growing_since = self.growing_since.into_iter().chain([first.at]).min();
            }
        }
        self.growing_since = forecast.growing.as_ref().and(self.growing_since.or(Some(sample.at)));
        forecast.growing_for = self.growing_since.map_or(Duration::ZERO, |since| sample.at - since + SPAN_MIN);
        self.samples.push_back(sample);
        forecast
    }

    /// Measures the growth from the `earlier` samples to `end`, and continues it from `now` on.
    fn forecast(
        &self,
        (earlier, end): (&VecDeque<Sample>, &Sample),
        now: &Sample,
        quota_bytes: Option<u64>,
    ) -> Forecast {
        let old_enough = || earlier.iter().filter(|sample| sample.at + SPAN_MIN <= end.at);
        let (oldest, uncompacted) = (old_enough().next(), old_enough().find(|sample| sample.at >= self.compacted_at));
        let rate = |group: Option<&Bytes>, with_history: bool| {
            let of = |from: Option<&Sample>, bytes: fn(Usage) -> u64| {
                let Some(from) = from else { return 0.0 };
                let (Some(before), Some(after)) = (from.usage_of(group), end.usage_of(group)) else { return 0.0 };
                (bytes(after) as f64 - bytes(before) as f64) / (end.at - from.at).as_secs_f64()
            };
            of(oldest, |usage| usage.bytes) + of(uncompacted.filter(|_| with_history), |usage| usage.history_bytes)
        };
        let overhead = (now.used_bytes as f64 / now.total.stored_bytes().max(1) as f64).clamp(1.0, OVERHEAD_MAX);
        let full_in = |rate: f64| {
            let free_bytes = quota_bytes.filter(|_| rate > 0.0)?.saturating_sub(now.used_bytes);
            Some(free_bytes as f64 / (rate * overhead))
        };
        // Memory holds history too, so its growth counts from the last compaction on.
        let memory_full_in = uncompacted.and_then(|from| {
            let grown = end.key_memory.0.checked_sub(from.key_memory.0).filter(|grown| *grown > 0)?;
            Some(
                now.key_memory.1.saturating_sub(now.key_memory.0) as f64 / grown as f64
                    * (end.at - from.at).as_secs_f64(),
            )
        });
        let with_history = now.at >= self.compacted_at + COMPACTION_AGE_MAX
            || full_in(rate(None, true)).into_iter().chain(memory_full_in).any(|secs| secs < HISTORY_HORIZON_SECS);
        let rates = Vec::from_iter(now.groups.iter().map(|(name, _)| rate(Some(name), with_history)));
        let total_rate = rate(None, with_history);
        let has_stopped = old_enough().next_back().is_some_and(|recent| recent.total == end.total);
        let fastest = now.groups.iter().zip(&rates).max_by(|(_, a), (_, b)| a.total_cmp(b));
        let growing = fastest.filter(|(_, rate)| **rate > 0.0 && total_rate > 0.0 && !has_stopped);
        let growing = growing.map(|((name, _), rate)| (name.clone(), *rate));
        let memory_full_in = memory_full_in.map(|secs| secs * (rate(None, true) / total_rate).max(1.0));
        let is_memory_first = memory_full_in.is_some_and(|secs| full_in(total_rate).is_none_or(|quota| secs < quota));
        let full_in_secs = if is_memory_first { memory_full_in } else { full_in(total_rate) };
        let full_in_secs = full_in_secs.filter(|_| growing.is_some()).map(|secs| secs as u64);
        let is_history = growing.is_some() && total_rate > 2.0 * rate(None, false);
        Forecast { rates, total_rate, is_history, growing, full_in_secs, is_memory_first, growing_for: Duration::ZERO }
    }
}

impl Sample {
    /// Returns the sample as it would be after a compaction of all history.
    pub(super) fn without_history(mut self, (file, memory): (Footprint, Footprint)) -> Sample {
        let groups = self.groups.iter_mut().map(|(_, usage)| usage);
        groups.chain([&mut self.total, &mut self.other]).for_each(|usage| usage.history_bytes = 0);
        Sample { used_bytes: file.live, key_memory: (memory.live, self.key_memory.1), compact_revision: 0, ..self }
    }

    /// Returns the usage of a group, or that of the store. A group that is not listed is empty, or at most as large as
    /// the smallest listed one.
    fn usage_of(&self, group: Option<&Bytes>) -> Option<Usage> {
        let Some(group) = group else { return Some(self.total) };
        match self.groups.iter().find(|(name, _)| name == group) {
            None if self.other == Usage::default() => Some(Usage::default()),
            found => found.or(self.groups.last()).map(|(_, usage)| *usage),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUOTA_BYTES: u64 = 10_000_000;

    /// Returns the forecast after `secs` seconds, for a group with the live bytes and the history that `sizes` returns.
    fn after(secs: u64, sizes: impl Fn(u64) -> [u64; 2]) -> Forecast {
        let mut growth = Growth::default();
        let forecasts = (0..=secs).step_by(2).map(|secs| {
            let [bytes, history_bytes] = sizes(secs);
            let total = Usage { keys: 1, bytes, history_bytes };
            let groups = Vec::from_iter((total.stored_bytes() > 0).then_some(("a/".into(), total)));
            let (at, used_bytes) = (Duration::from_secs(secs), total.stored_bytes());
            growth.add(Sample { at, used_bytes, total, groups, ..Sample::default() }, Some(QUOTA_BYTES))
        });
        forecasts.fold(Forecast::default(), |_, newest| newest)
    }

    #[test]
    fn names_the_group_that_grows_and_the_remaining_time() {
        assert_eq!(after(8, |secs| [secs * 1_000, 0]).full_in_secs, None);
        let forecast = after(100, |secs| [secs * 1_000, 0]);
        assert_eq!((forecast.growing, forecast.full_in_secs), (Some(("a/".into(), 1_000.0)), Some(9_900)));
        assert_eq!(forecast.growing_for, Duration::from_secs(100));
        assert_eq!(after(100, |secs| [secs.min(88) * 1_000, 0]).full_in_secs, None, "the growth has stopped");
    }

    #[test]
    fn advises_compaction_only_if_the_history_grows() {
        assert!(after(20, |secs| [1_000, secs * 100_000]).advice().is_some());
        assert_eq!(after(20, |secs| [secs * 100_000, 5_000_000]).advice(), None);
    }

    #[test]
    fn a_writer_of_batches_has_a_forecast_in_its_pauses() {
        for (period, background) in [(14, 0), (30, 0), (120, 0), (120, 1), (900, 1)] {
            let sizes = |secs: u64| [(secs / period).min(6) * 500_000 + secs * background, 0];
            for secs in (2 * period..7 * period).step_by(period as usize / 7) {
                assert!(after(secs, sizes).full_in_secs.is_some_and(|left| left <= 18 * period), "{period} {secs}");
            }
            assert!(after(9 * period + 60, sizes).full_in_secs.is_none_or(|left| left > 1_000_000), "{period}");
        }
        assert_eq!(after(230, |secs| [1 + u64::from(secs % 60 > 30) * 500_000, 0]).full_in_secs, None, "it cleans up");
    }

    #[test]
    fn the_memory_counts_if_it_is_full_first() {
        for (limit, expected) in [(1_000_000, (Some(80), true)), (u64::MAX, (Some(9_980), false))] {
            let mut growth = Growth::default();
            let [_, forecast] = [0, 20].map(|secs| {
                let total = Usage { keys: secs, bytes: secs * 1_000, history_bytes: 0 };
                let (at, groups, key_memory) =
                    (Duration::from_secs(secs), vec![("a/".into(), total)], (secs * 10_000, limit));
                growth.add(
                    Sample { at, used_bytes: total.bytes, key_memory, total, groups, ..Sample::default() },
                    Some(QUOTA_BYTES),
                )
            });
            assert_eq!((forecast.full_in_secs, forecast.is_memory_first), expected);
        }
    }

    #[test]
    fn history_counts_only_if_no_compaction_comes_in_time() {
        for secs in (0..1_000).step_by(26) {
            assert_eq!(after(secs, |secs| [1, secs % 300 * 1_000]).full_in_secs, None, "{secs}");
        }
        assert_eq!(after(1_000, |secs| [0, secs * 1_000]).full_in_secs, Some(9_000));
        assert_eq!(after(20, |secs| [0, secs * 100_000]).full_in_secs, Some(80));
    }
}
