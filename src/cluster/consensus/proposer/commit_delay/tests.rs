use std::{cell::Cell, pin::pin};

use futures_util::{FutureExt as _, poll};
use tokio::time::advance;

use super::*;

const FAST: Duration = Duration::from_micros(300);
const SLOW: Duration = Duration::from_millis(6);
const IDLE: Pipeline = Pipeline { is_sole_voter: true, is_empty: true };

fn after(writes: usize, sync_time: Duration) -> CommitDelay {
    let mut delay = CommitDelay { sync_time, ..CommitDelay::default() };
    delay.observe(writes, sync_time);
    delay
}

fn small(requests: usize) -> Backlog {
    Backlog { requests, bytes: requests }
}

fn is_due(delay: &mut CommitDelay, backlog: Backlog) -> bool {
    delay.wait(IDLE, || backlog).now_or_never().is_some()
}

async fn time_of_wait(delay: &mut CommitDelay, backlog: Backlog) -> Duration {
    let began = Instant::now();
    delay.wait(IDLE, || backlog).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn does_not_delay_a_few_clients_or_large_requests() {
    for (sync_time, writes, bytes) in
        [(FAST, HALF_CONCURRENCY_MIN, HALF_BYTES_MAX), (SLOW, CONCURRENCY_MIN, BATCH_BYTES_MAX)]
    {
        assert!(is_due(&mut after(writes - 1, sync_time), small(1)));
        assert!(!is_due(&mut after(writes, sync_time), small(1)));
        assert!(!is_due(&mut after(64, sync_time), Backlog { requests: 1, bytes: bytes - 1 }));
        assert!(is_due(&mut after(64, sync_time), Backlog { requests: 1, bytes }));
    }
}

#[tokio::test(start_paused = true)]
async fn half_of_the_writers_end_the_delay_of_a_fast_sync_and_all_end_that_of_a_slow_one() {
    crate::base::clock::watchdog::arm();
    for (sync_time, wanted) in [(FAST, 32), (SLOW, 64)] {
        let (mut delay, began, requests) = (after(64, sync_time), Instant::now(), Cell::new(1));
        let trigger = delay.trigger();
        let mut waiting = pin!(delay.wait(IDLE, || small(requests.get())));
        while requests.get() < wanted {
            assert!(poll!(&mut waiting).is_pending());
            requests.set(requests.get() + 1);
            trigger.request_added(small(requests.get()));
        }
        waiting.await;
        assert_eq!(began.elapsed(), Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_waits_only_for_a_slow_sync() {
    let member = Pipeline { is_sole_voter: false, ..IDLE };
    let is_due = |sync_time| after(64, sync_time).wait(member, || small(1)).now_or_never().is_some();
    assert_eq!([FAST, SLOW].map(is_due), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_wait_keeps_its_deadline() {
    let mut delay = after(64, FAST);
    assert!(!is_due(&mut delay, small(1)));
    advance(HALF_DELAY_MAX).await;
    assert!(is_due(&mut delay, small(2)));
}

#[tokio::test(start_paused = true)]
async fn the_longest_wait_follows_the_time_of_a_sync() {
    crate::base::clock::watchdog::arm();
    let mut delay = after(64, FAST);
    delay.observe(64, Duration::from_secs(1));
    assert_eq!(time_of_wait(&mut delay, small(31)).await, HALF_DELAY_MAX, "one slow sync changes nothing");
    for (sync_time, limit) in [(SLOW, SLOW), (Duration::from_secs(1), SYNC_TIME_MAX)] {
        (0..100).for_each(|_| delay.observe(64, sync_time));
        assert_eq!(time_of_wait(&mut delay, small(63)).await, limit);
    }
}

#[tokio::test(start_paused = true)]
async fn the_writers_of_an_entry_in_flight_get_their_time_after_its_end() {
    crate::base::clock::watchdog::arm();
    let mut delay = after(64, SLOW);
    assert!(delay.wait(Pipeline { is_empty: false, ..IDLE }, || small(30)).now_or_never().is_none());
    advance(SLOW * 5 / 2).await;
    delay.observe(64, SLOW);
    assert_eq!(time_of_wait(&mut delay, small(30)).await, SLOW);
}

#[tokio::test(start_paused = true)]
async fn a_single_writer_waits_only_at_the_very_end_of_a_burst() {
    crate::base::clock::watchdog::arm();
    for (sync_time, pause, waits) in [(FAST, FAST, 1), (SLOW, FAST, 1), (FAST, 2 * SLOW, 0), (SLOW, 2 * SLOW, 0)] {
        let (mut delay, mut delayed) = (after(10_000, sync_time), 0);
        advance(pause).await;
        for _ in 0..1_000 {
            delayed += usize::from(!time_of_wait(&mut delay, small(1)).await.is_zero());
            delay.observe(1, sync_time);
        }
        assert_eq!(delayed, waits);
    }
}

#[tokio::test(start_paused = true)]
async fn writers_that_never_all_return_are_rarely_delayed() {
    crate::base::clock::watchdog::arm();
    let (mut delay, mut delayed) = (after(12, SLOW), 0);
    for _ in 0..10_000 {
        delayed += usize::from(!time_of_wait(&mut delay, small(6)).await.is_zero());
        delay.observe(12, SLOW);
    }
    assert!((1..30).contains(&delayed), "{delayed}");
}

#[tokio::test(start_paused = true)]
async fn the_estimate_follows_a_falling_load() {
    let mut delay = after(64, FAST);
    assert!(!is_due(&mut delay, small(10)));
    (0..64).for_each(|_| delay.observe(20, FAST));
    assert!(is_due(&mut delay, small(10)));
}
