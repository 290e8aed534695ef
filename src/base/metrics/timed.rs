//! Timer of a repeated operation. It updates Prometheus histograms, and keeps statistics of the last minute and the
//! duration of the current run.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use prometheus::Histogram;

use super::{
    time::Time,
    window::{Recent, Window},
};

/// Timer of a repeated operation. Cheap to clone; all clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct Timed {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    time: Time,
    histograms: Vec<Histogram>,
    window: Mutex<Window>,
    /// Start of the current run in nanoseconds, plus one. 0 if the operation is not running.
    began: AtomicU64,
}

impl Timed {
    pub(super) fn new(time: &Time, histograms: Vec<Histogram>) -> Timed {
        let inner =
            Inner { time: time.clone(), histograms, window: Mutex::new(Window::new()), began: AtomicU64::new(0) };
        Timed { inner: Arc::new(inner) }
    }

    /// Records the duration of one run.
    pub(crate) fn observe_at(&self, now: Duration, took: Duration) {
        for histogram in &self.inner.histograms {
            histogram.observe(took.as_secs_f64());
        }
        self.inner.window.lock().add(now, took);
    }

    /// Starts a run. Only one run may be in progress at a time.
    pub(crate) fn begin(&self) -> Running<'_> {
        self.begin_at(self.inner.time.now())
    }

    /// Like [`Timed::begin`], for a caller that has just read the clock.
    pub(crate) fn begin_at(&self, began: Duration) -> Running<'_> {
        let nanos = u64::try_from(began.as_nanos()).unwrap_or(u64::MAX - 1);
        self.inner.began.store(nanos + 1, Ordering::Release);
        Running { timed: self, began }
    }

    /// Returns statistics of the last minute, and the duration of the current run so far.
    pub(crate) fn recent(&self) -> Recent {
        let now = self.inner.time.now();
        let began = self.inner.began.load(Ordering::Acquire);
        let running = began.checked_sub(1).map(|began| now.saturating_sub(Duration::from_nanos(began)));
        Recent { running, ..self.inner.window.lock().recent(now) }
    }
}

/// A run in progress. If it is dropped before [`end`](Running::end), the run was aborted and is not recorded.
#[derive(Debug)]
pub(crate) struct Running<'a> {
    timed: &'a Timed,
    began: Duration,
}

impl Running<'_> {
    /// Returns the start time of the run.
    pub(crate) fn began(&self) -> Duration {
        self.began
    }

    /// Ends the run and records its duration without `other`, the time that another operation took during the run.
    /// Returns the end time.
    pub(crate) fn end_less(self, other: Duration) -> Duration {
        let now = self.timed.inner.time.now();
        self.timed.observe_at(now, now.saturating_sub(self.began).saturating_sub(other));
        now
    }

    /// Ends the run and records its duration. Returns the end time.
    pub(crate) fn end(self) -> Duration {
        self.end_less(Duration::ZERO)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.timed.inner.began.store(0, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use prometheus::HistogramOpts;

    use super::*;

    #[test]
    fn reports_the_current_run_and_records_it_when_it_ends() {
        let clock = Arc::new(AtomicU64::new(0));
        let secs = Arc::clone(&clock);
        let time = Time::new(move || Duration::from_secs(secs.load(Ordering::Relaxed)));
        let histogram = Histogram::with_opts(HistogramOpts::new("a", "b")).expect("a test's histogram");
        let timed = Timed::new(&time, vec![histogram.clone()]);
        assert_eq!(timed.recent(), Recent::default());

        let running = timed.begin();
        clock.store(9, Ordering::Relaxed);
        assert_eq!(timed.recent(), Recent { running: Some(Duration::from_secs(9)), ..Recent::default() });
        assert_eq!(running.end(), Duration::from_secs(9));
        let recent = timed.recent();
        assert_eq!((recent.count, recent.max, recent.running), (1, Duration::from_secs(9), None));
        assert_eq!(histogram.get_sample_sum(), 9.0);

        drop(timed.begin());
        assert_eq!((timed.recent().count, timed.recent().running), (1, None), "an aborted run is not recorded");
    }
}
