//! Decides if a watch stream is late because of its member, or because of its client.
//!
//! From a late event on, the time between two deliveries is divided. The stream has waited for the member while the hub
//! had the event, and while its worker thread did not react. It has waited for its client during the rest. A balance
//! adds the first part, and subtracts the second.

use std::time::{Duration, Instant};

use crate::api::listen::responsiveness::Sample;

/// An older event is late.
pub(super) const EVENT_AGE_MAX: Duration = Duration::from_millis(100);
/// From this balance on, the member is the reason, in seconds.
const BLAME_SECS: f32 = 0.05;
/// The upper limit of the balance lets it follow a client that slows down, in seconds.
const BALANCE_SECS_MAX: f32 = 0.2;
/// At this balance, the client is slow, in seconds. Its history then counts as that of a client that resumes.
const BALANCE_SECS_MIN: f32 = -1.0;

/// The balance of a stream that is late, or that was late a moment ago.
#[derive(Debug)]
pub(super) struct Lag {
    balance_secs: f32,
    /// Time of the last delivery, and the state of the thread then.
    taken: (Instant, Sample),
    /// Time at which the connection could take the next delivery, and its wait for the thread until then.
    asked: Option<(Instant, Duration)>,
}

impl Lag {
    /// Begins with an event of this age. The time until now counts for the member if the connection was waiting for the
    /// event. Otherwise it counts for the client, because its cause is unknown.
    pub(super) fn new(age: Duration, was_awaited: bool, now: Instant, sample: Sample) -> Lag {
        let late_secs = age.saturating_sub(EVENT_AGE_MAX).as_secs_f32();
        let balance_secs = if was_awaited { late_secs } else { -late_secs }.clamp(BALANCE_SECS_MIN, BALANCE_SECS_MAX);
        Lag { balance_secs, taken: (now, sample), asked: None }
    }

    /// Records that the connection can take a delivery. Only the first call after a delivery counts.
    pub(super) fn ask(&mut self, now: Instant, sample: Sample) {
        let (taken_at, earlier) = self.taken;
        self.asked.get_or_insert((now, sample.delay_after(earlier, now).min(now.saturating_duration_since(taken_at))));
    }

    /// Like [`Lag::ask`], after a wait for memory, which then counts for the client.
    pub(super) fn ask_again(&mut self, now: Instant, sample: Sample) {
        self.asked = None;
        self.ask(now, sample);
    }

    /// Records a delivery. `applied_at` is `None` for history.
    pub(super) fn take(&mut self, applied_at: Option<Instant>, now: Instant, sample: Sample) {
        if applied_at.is_none() && self.is_client_slow() {
            return;
        }
        self.ask(now, sample);
        let Some((asked_at, for_thread)) = self.asked.take() else { return };
        let for_hub = now.saturating_duration_since(applied_at.map_or(asked_at, |applied_at| applied_at.max(asked_at)));
        let for_member = for_thread + for_hub;
        let for_client = now.saturating_duration_since(self.taken.0).saturating_sub(for_member);
        let change_secs = for_member.as_secs_f32() - for_client.as_secs_f32();
        self.balance_secs = (self.balance_secs + change_secs).clamp(BALANCE_SECS_MIN, BALANCE_SECS_MAX);
        self.taken = (now, sample);
    }

    /// Returns true if the stream has mostly waited for the member.
    pub(super) fn is_due_to_member(&self) -> bool {
        self.balance_secs >= BLAME_SECS
    }

    /// Returns true if the stream has waited much longer for its client than for the member. A delivery that was ready
    /// at once does not end that.
    pub(super) fn is_client_slow(&self) -> bool {
        self.balance_secs <= BALANCE_SECS_MIN + BALANCE_SECS_MAX
    }

    /// Returns true if a stream that is on time again need not keep its balance.
    pub(super) fn is_settled(&self) -> bool {
        self.balance_secs <= 0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stream whose events are all late, on a clock in milliseconds.
    struct Stream {
        lag: Lag,
        start: Instant,
        now: Instant,
        idle_count: u64,
    }

    impl Stream {
        fn new(age_ms: u64) -> Stream {
            let start = Instant::now();
            let lag = Lag::new(Duration::from_millis(age_ms), false, start, Sample { idle_count: 0, since: start });
            Stream { lag, start, now: start, idle_count: 0 }
        }

        /// Takes a delivery after waits for the client, for the thread, and for the hub.
        fn step(&mut self, [client, thread, hub]: [u64; 3], is_live: bool) -> bool {
            let [client, thread, hub] = [client, thread, hub].map(Duration::from_millis);
            self.idle_count += u64::from(!client.is_zero());
            self.now += client + thread;
            let sample = Sample { idle_count: self.idle_count, since: self.now - thread - Duration::from_millis(5) };
            self.lag.ask(self.now, sample);
            self.now += hub;
            self.lag.take(is_live.then_some(self.start), self.now, sample);
            self.lag.is_due_to_member()
        }

        /// Returns the number of 100 such deliveries for which the member is the reason.
        fn blamed(&mut self, waits: [u64; 3], is_live: bool) -> usize {
            (0..100).filter(|_| self.step(waits, is_live)).count()
        }
    }

    #[test]
    fn a_busy_or_throttled_member_is_the_reason() {
        for (waits, is_live) in [([0, 2, 0], true), ([20, 80, 0], true), ([1, 0, 10], true), ([1, 0, 10], false)] {
            assert!(Stream::new(101).blamed(waits, is_live) >= 70, "{waits:?}");
        }
    }

    #[test]
    fn the_member_is_the_reason_at_once_if_the_connection_was_waiting_for_the_event() {
        let now = Instant::now();
        let first =
            |was_awaited| Lag::new(Duration::from_secs(1), was_awaited, now, Sample { idle_count: 0, since: now });
        assert!(first(true).is_due_to_member() && first(false).is_client_slow());
    }

    #[test]
    fn a_slow_client_is_the_reason_even_on_a_busy_member() {
        for waits in [[1, 0, 0], [5, 0, 0], [30, 20, 0], [500, 80, 100]] {
            assert_eq!([true, false].map(|is_live| Stream::new(101).blamed(waits, is_live)), [0, 0], "{waits:?}");
        }
    }

    #[test]
    fn a_wait_for_the_memory_of_other_clients_is_not_the_members_delay() {
        let mut stream = Stream::new(101);
        let sample = |now| Sample { idle_count: 1, since: now };
        stream.lag.ask(stream.now, sample(stream.now));
        stream.now += Duration::from_secs(1);
        stream.lag.ask_again(stream.now, sample(stream.now));
        assert!(!stream.step([0, 0, 0], true));
    }

    #[test]
    fn a_client_that_stalls_ends_the_blame_and_catches_up_at_its_own_cost() {
        let mut stream = Stream::new(101);
        assert!(stream.blamed([0, 10, 0], true) > 0);
        assert!(!stream.step([5_000, 0, 0], true));
        assert_eq!(stream.blamed([0, 1, 0], true) + stream.blamed([0, 10, 50], false), 0);
        assert_eq!(Stream::new(5_000).blamed([0, 10, 50], false), 0);
    }
}
