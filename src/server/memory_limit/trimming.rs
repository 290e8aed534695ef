//! Decides when the allocator returns its free pages to the system.
//!
//! The allocator keeps the pages between its blocks. A search for them stops other threads, and a member under load
//! would soon need them again. So a member trims only after its load has gone, or while its size restricts it.

use std::time::Duration;

/// A process is idle if it has used less than `1 / IDLE_DIVISOR` of a processor.
const IDLE_DIVISOR: u32 = 10;
/// An idle member trims if its uncounted memory has grown by this much, and by `1 / GROWTH_DIVISOR` of the process.
const GROWTH_BYTES_MIN: u64 = 4 << 20;
const GROWTH_DIVISOR: u64 = 8;
/// The pause after a trim is this many times its duration.
const PAUSE_FACTOR: u32 = 200;

/// The state of the process at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Reading {
    /// Time since the first reading.
    pub(super) time: Duration,
    pub(super) processor_time: Duration,
    pub(super) anonymous_bytes: u64,
    /// The part of the anonymous memory that the account does not count.
    pub(super) uncounted_bytes: u64,
    /// True if the size of the process restricts keys or clients.
    pub(super) is_restricted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Trimming {
    previous: Option<Reading>,
    /// The lowest uncounted memory since an idle member has last trimmed, in bytes.
    floor_bytes: Option<u64>,
    is_idle: bool,
    paused_until: Duration,
}

impl Trimming {
    /// Records a reading, and returns true if a trim is due.
    pub(super) fn is_due(&mut self, now: Reading) -> bool {
        self.is_idle = self.previous.replace(now).is_some_and(|previous| {
            now.processor_time.saturating_sub(previous.processor_time) * IDLE_DIVISOR < now.time - previous.time
        });
        let floor_bytes = self.floor_bytes.insert(self.floor_bytes.unwrap_or(u64::MAX).min(now.uncounted_bytes));
        let has_grown =
            now.uncounted_bytes - *floor_bytes >= GROWTH_BYTES_MIN.max(now.anonymous_bytes / GROWTH_DIVISOR);
        now.time >= self.paused_until && (now.is_restricted || (self.is_idle && has_grown))
    }

    /// Records a trim, with the processor time that it took and the reading after it.
    pub(super) fn trimmed(&mut self, took: Duration, after: Reading) {
        self.paused_until = after.time + took * PAUSE_FACTOR;
        // Under load, the uncounted memory includes blocks that are still to be freed.
        if self.is_idle {
            self.floor_bytes = Some(after.uncounted_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDLE: u64 = 10;
    const BUSY: u64 = 500;

    /// A process with 100 MiB of counted memory.
    #[derive(Default)]
    struct Process {
        trimming: Trimming,
        reading: Reading,
        trim_time: Duration,
    }

    impl Process {
        /// Runs for some seconds, and returns the number of trims. No trim frees anything.
        fn run(&mut self, seconds: u64, busy_millis: u64, uncounted_mib: u64) -> usize {
            let Process { trimming, reading, trim_time } = self;
            (reading.uncounted_bytes, reading.anonymous_bytes) = (uncounted_mib << 20, (100 + uncounted_mib) << 20);
            let trims = (0..seconds).filter(|_| {
                reading.time += Duration::from_secs(1);
                reading.processor_time += Duration::from_millis(busy_millis);
                trimming.is_due(*reading).then(|| trimming.trimmed(*trim_time, *reading)).is_some()
            });
            trims.count()
        }
    }

    #[test]
    fn trims_once_after_a_load_that_has_left_much_memory() {
        let mut process = Process::default();
        assert_eq!(process.run(100, IDLE, 5), 0);
        assert_eq!(process.run(100, IDLE, 15), 0, "little has grown");
        assert_eq!(process.run(100, BUSY, 80), 0, "the load goes on");
        assert_eq!(process.run(100, IDLE, 80), 1);
    }

    #[test]
    fn a_restricted_member_trims_under_load_within_a_share_of_its_time() {
        let mut process = Process::default();
        assert_eq!(process.run(1, IDLE, 5), 0);
        process.reading.is_restricted = true;
        assert_eq!(process.run(100, BUSY, 80), 100);
        process.trim_time = Duration::from_millis(100);
        assert_eq!(process.run(100, BUSY, 80), 5);
        process.reading.is_restricted = false;
        assert_eq!(process.run(100, IDLE, 80), 1, "the load has freed more since");
    }
}
