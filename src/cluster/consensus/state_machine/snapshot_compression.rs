//! Decides whether the chunks of a snapshot are compressed.
//!
//! Compression saves time on a slow network, and costs time on a fast one. The limit can also be a processor or the disk
//! of either member, so only a measurement tells. The sender keeps one kind of chunks for a run, and then tries the other.

use std::time::Duration;

/// Part of the file in a trial and in the first run, in bytes. It is several times as large as the queues of both sides.
const TRIAL_BYTES: u64 = 32 << 20;
/// Part of the file in each further run, in bytes. It doubles while the trials fail.
const RUN_BYTES_MIN: u64 = 256 << 20;
const RUN_BYTES_MAX: u64 = 1 << 30;
/// A trial fails early if it takes this much longer than the run did for the same bytes.
const TRIAL_LAG_MAX: Duration = Duration::from_millis(60);

/// Bytes of the file, and the time of their delivery.
#[derive(Clone, Copy, Debug, Default)]
struct Delivered {
    bytes: u64,
    time: Duration,
}

#[derive(Debug)]
pub(super) struct CompressionChoice {
    compresses: bool,
    /// The chunks of the current run or trial.
    delivered: Delivered,
    /// The run before the current trial; `None` during a run.
    rival: Option<Delivered>,
    run_bytes: u64,
}

impl CompressionChoice {
    /// Begins with compression, because plain chunks lose more time where they are the wrong choice.
    pub(super) fn new() -> CompressionChoice {
        CompressionChoice { compresses: true, delivered: Delivered::default(), rival: None, run_bytes: TRIAL_BYTES }
    }

    pub(super) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Records the delivery of `bytes` of the file, which were read while the choice was `compresses`.
    pub(super) fn record(&mut self, compresses: bool, bytes: u64, time: Duration) {
        if compresses != self.compresses {
            return;
        }
        self.delivered = Delivered { bytes: self.delivered.bytes + bytes, time: self.delivered.time + time };
        match self.rival {
            Some(rival) => self.judge_trial(rival),
            None if self.delivered.bytes >= self.run_bytes => self.begin(!compresses, Some(self.delivered)),
            None => {}
        }
    }

    fn judge_trial(&mut self, rival: Delivered) {
        let Delivered { bytes, time } = self.delivered;
        let (rival_time, is_complete) = (rival.time.mul_f64(bytes as f64 / rival.bytes as f64), bytes >= TRIAL_BYTES);
        if is_complete && time < rival_time {
            self.run_bytes = RUN_BYTES_MIN;
            self.begin(self.compresses, None);
        } else if is_complete || time > rival_time + TRIAL_LAG_MAX {
            self.run_bytes = (2 * self.run_bytes).clamp(RUN_BYTES_MIN, RUN_BYTES_MAX);
            self.begin(!self.compresses, None);
        }
    }

    fn begin(&mut self, compresses: bool, rival: Option<Delivered>) {
        (self.compresses, self.delivered, self.rival) = (compresses, Delivered::default(), rival);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns the time of a transfer in percent of the shortest possible one. `millis` returns the times of a plain and
    /// of a compressed chunk with this number.
    fn percent_of_best(chunks: u64, millis: impl Fn(u64) -> [u64; 2]) -> u64 {
        let (mut choice, mut read_ahead) = (CompressionChoice::new(), VecDeque::from([true; 2]));
        let (mut total, mut best) = (0, 0);
        for times in (0..chunks).map(millis) {
            read_ahead.push_back(choice.compresses());
            let compresses = read_ahead.pop_front().expect("was filled above");
            let time = times[usize::from(compresses)];
            choice.record(compresses, 1 << 20, Duration::from_millis(time));
            (total, best) = (total + time, best + times[0].min(times[1]));
        }
        total * 100 / best
    }

    #[test]
    fn a_transfer_takes_little_longer_than_with_the_faster_kind() {
        for times in [[3, 5], [2, 5], [5, 5], [9, 5], [90, 22], [9_000, 2_200]] {
            let percent = percent_of_best(2_000, |_| times);
            assert!(percent <= 110, "{times:?}: {percent} %");
        }
    }

    #[test]
    fn a_trial_on_a_slow_network_ends_after_a_few_chunks() {
        assert!(percent_of_best(64, |_| [9_000, 2_200]) <= 115);
    }

    #[test]
    fn the_choice_follows_a_network_that_changes() {
        for (before, after) in [([3, 5], [9, 5]), ([9, 5], [3, 5])] {
            let percent = percent_of_best(10_000, |chunk| if chunk < 3_000 { before } else { after });
            assert!(percent <= 115, "{before:?}: {percent} %");
        }
    }
}
