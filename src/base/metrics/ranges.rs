//! Durations of range reads, without the time that the client takes to read the response.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use prometheus::{Histogram, HistogramVec};

/// Histograms of failed and of successful ranges. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct RangeDurations(Arc<[Histogram; 2]>);

impl RangeDurations {
    pub(super) fn new(durations: &HistogramVec) -> RangeDurations {
        RangeDurations(Arc::new(["false", "true"].map(|success| durations.with_label_values(&[success]))))
    }

    /// Records the duration of a whole range.
    pub(crate) fn observe(&self, took: Duration, success: bool) {
        self.0[usize::from(success)].observe(took.as_secs_f64());
    }

    /// Starts measuring a range.
    pub(crate) fn start(&self) -> RangeTimer {
        RangeTimer { durations: self.clone(), spent: Duration::ZERO }
    }
}

/// Measures one range, which may be read in several steps.
#[derive(Debug)]
pub(crate) struct RangeTimer {
    durations: RangeDurations,
    spent: Duration,
}

impl RangeTimer {
    /// Adds a step that began at `began` and ends now.
    pub(crate) fn add(&mut self, began: Instant) {
        self.spent += began.elapsed();
    }

    /// Adds the last step and records the total duration. A range is not recorded if its client disconnects before the
    /// end.
    pub(crate) fn end(&mut self, began: Instant, success: bool) {
        self.add(began);
        self.durations.observe(self.spent, success);
    }
}
