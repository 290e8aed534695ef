//! Tests of clients that do not read their stream, and of a hub that falls behind.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use super::rig::*;
use crate::{
    base::memory::{INBOX_BYTES_MAX, Use},
    store::watch::{Delivery, HubOptions, WatchSpec, WatchStream},
};

/// Reads a stream until there are no more deliveries. Returns the revisions of the events.
fn read_on(rig: &mut Rig, stream: &WatchStream) -> Vec<i64> {
    let mut revisions = Vec::new();
    loop {
        rig.settle();
        let Some(delivery) = next(stream) else { return revisions };
        if let Delivery::Events { events, .. } = delivery {
            revisions.extend(events.iter().map(|event| event.record.revision.main));
        }
    }
}

#[test]
fn a_slow_client_receives_all_events_within_the_byte_limit() {
    let limits = HubOptions { stream_bytes_max: 10_000, catch_up_bytes_max: 3_000, ..options() };
    let mut rig = Rig::with(limits, 1 << 20);
    let (slow, fast) = (rig.open(), rig.open());
    slow.create(spec(everything(), 0)).unwrap();
    fast.create(spec(everything(), 0)).unwrap();
    let value = "v".repeat(1000);
    let mut live = Vec::new();
    for _ in 0..100 {
        rig.put("a", &value);
        live.extend(read_on(&mut rig, &fast));
    }
    let all: Vec<i64> = (2..102).collect();
    assert_eq!(live, all, "the other does not notice");
    assert!(rig.metrics.pending_events_total.get() <= 9);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 1);
    assert_eq!(read_on(&mut rig, &slow), all);
    assert_eq!((rig.metrics.pending_events_total.get(), rig.metrics.slow_watcher_total.get()), (0, 0));
}

#[test]
fn delivers_a_revision_larger_than_the_byte_limit() {
    let mut rig = Rig::with(HubOptions { stream_bytes_max: 100, ..options() }, 1 << 20);
    let stream = rig.open();
    stream.create(spec(everything(), 0)).unwrap();
    let value = "v".repeat(1000);
    rig.put("a", &value);
    rig.put("a", &value);
    assert_eq!(read_on(&mut rig, &stream), [2, 3]);
}

#[test]
fn a_compaction_cancels_a_blocked_watch() {
    let mut rig = Rig::with(HubOptions { stream_bytes_max: 10, catch_up_revisions_max: 1, ..options() }, 1 << 20);
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    for value in ["1", "2", "3", "4"] {
        rig.put("a", value);
    }
    rig.settle();
    rig.world.compacted.store(4, Ordering::SeqCst);
    assert_eq!(drain(&stream), ["0@1 created"]);
    rig.settle();
    assert_eq!(drain(&stream), ["0@5 canceled compact=4"]);
}

#[test]
fn watches_of_a_stream_read_history_in_turn() {
    let limits = HubOptions { stream_bytes_max: 1_000, catch_up_revisions_max: 1, ..options() };
    let mut rig = Rig::with(limits, 1 << 20);
    let value = "v".repeat(700);
    for _ in 0..5 {
        rig.put("a", &value);
    }
    let stream = rig.open();
    for _ in 0..3 {
        stream.create(spec(single("a"), 2)).unwrap();
    }
    let mut order = Vec::new();
    loop {
        rig.settle();
        match next(&stream) {
            Some(Delivery::Events { watch_id, .. }) => order.push(watch_id),
            Some(_) => {}
            None => break,
        }
    }
    assert_eq!(order.len(), 15);
    for (at, turn) in order.chunks(3).enumerate() {
        let mut ids = turn.to_vec();
        ids.sort_unstable();
        assert_eq!(ids, [0, 1, 2], "turn {at} of {order:?}");
    }
}

#[test]
fn reads_history_if_the_inbox_dropped_changes() {
    let mut rig = Rig::with(HubOptions { catch_up_revisions_max: 3, ..options() }, 1_000);
    let stream = rig.open();
    stream.create(spec(everything(), 0)).unwrap();
    stream.create(spec(single("a"), 15)).unwrap();
    rig.settle();
    rig.put("a", "x");
    rig.settle();
    for _ in 0..20 {
        rig.put("a", "x");
    }
    assert_eq!(rig.engine.distributed, 2);
    let mut of_watch = [Vec::new(), Vec::new()];
    rig.settle();
    while let Some(delivery) = next(&stream) {
        if let Delivery::Events { watch_id, events, .. } = delivery {
            of_watch[watch_id as usize].extend(events.iter().map(|event| event.record.revision.main));
        }
    }
    assert_eq!(of_watch[0], (2..=22).collect::<Vec<i64>>());
    assert_eq!(of_watch[1], (15..=22).collect::<Vec<i64>>());
}

#[test]
fn delivers_live_changes_between_two_reads() {
    let mut rig = Rig::with(HubOptions { catch_up_revisions_max: 2, ..options() }, 1 << 20);
    for _ in 0..100 {
        rig.put("old", "x");
    }
    rig.settle();
    let (replay, live) = (rig.open(), rig.open());
    live.create(spec(single("new"), 0)).unwrap();
    replay.create(spec(single("old"), 1)).unwrap();
    rig.round();
    rig.put("new", "1");
    rig.round();
    assert_eq!(drain(&live), ["0@101 created", "0@102: 102+new=1"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 1, "the replay is still on its way");
    assert_eq!(read_on(&mut rig, &replay).len(), 100);
}

#[test]
fn watches_that_need_the_same_history_share_reads_and_events() {
    let mut rig = Rig::new();
    for _ in 0..10 {
        rig.put("a", "x");
    }
    rig.settle();
    let streams = [rig.open(), rig.open()];
    for stream in &streams {
        stream.create(spec(everything(), 2)).unwrap();
    }
    rig.settle();
    let lists: Vec<_> = streams
        .iter()
        .flat_map(|stream| std::iter::from_fn(|| next(stream)))
        .filter_map(|delivery| if let Delivery::Events { events, .. } = delivery { Some(events) } else { None })
        .collect();
    assert_eq!(lists.len(), 2);
    assert!(std::sync::Arc::ptr_eq(&lists[0], &lists[1]));
}

/// Live events wait for at most one step of catching up, no matter how many watches replay history.
#[test]
fn a_thousand_reads_do_not_delay_live_events() {
    let limits = HubOptions { catch_up_revisions_max: 10, ..options() };
    let mut rig = Rig::with(limits, 1 << 20);
    for _ in 0..200 {
        rig.put("old", "v");
    }
    rig.settle();
    let (busy, live) = (rig.open(), rig.open());
    for _ in 0..1000 {
        busy.create(spec(single("old"), 2)).unwrap();
    }
    live.create(spec(single("new"), 0)).unwrap();
    rig.round();
    assert_eq!(drain(&live), ["0@201 created"]);
    for revision in 202..212 {
        rig.put("new", "v");
        rig.round();
        assert_eq!(drain(&live), [format!("0@{revision}: {revision}+new=v")]);
        assert!(rig.metrics.slow_watcher_total.get() > 0, "replays still go on");
    }
    let mut told = 0;
    while told < 200 * 1000 {
        told += read_on(&mut rig, &busy).len();
    }
    assert_eq!((told, rig.metrics.slow_watcher_total.get()), (200_000, 0));
}

/// Returns a rig whose only stream has a limit of 10 KB, and may borrow up to 100 KB.
fn borrowing() -> (Rig, WatchStream) {
    let mut rig =
        Rig::with(HubOptions { stream_bytes_max: 10_000, borrowed_bytes_max: 100_000, ..options() }, INBOX_BYTES_MAX);
    let stream = rig.open();
    stream.create(spec(everything(), 0)).unwrap();
    assert!(read_on(&mut rig, &stream).is_empty());
    (rig, stream)
}

/// Distributes events of about 1 KB that were applied at this time. Returns the number of queued events.
fn burst(rig: &mut Rig, count: usize, applied_at: Instant) -> i64 {
    burst_of(rig, count, 871, applied_at)
}

/// Like [`burst`], with values of this size. Each event counts 129 bytes more.
fn burst_of(rig: &mut Rig, count: usize, value_bytes: usize, applied_at: Instant) -> i64 {
    for _ in 0..count {
        let changes = rig.world.commit(&[("a", Some(&"v".repeat(value_bytes)))]).unwrap();
        rig.engine.distribute(vec![changes], Some(applied_at));
    }
    rig.metrics.pending_events_total.get()
}

#[test]
fn a_stream_borrows_for_a_burst_up_to_its_limit() {
    let (mut rig, stream) = borrowing();
    assert_eq!((burst(&mut rig, 100, Instant::now()), stream.fell_behind_at(0).is_some()), (100, false));
    assert_eq!((burst(&mut rig, 50, Instant::now()), stream.fell_behind_at(0).is_some()), (100, true));
    assert_eq!(read_on(&mut rig, &stream), Vec::from_iter(2..152));
    assert_eq!((burst(&mut rig, 1, Instant::now()), stream.fell_behind_at(0).is_some()), (1, false));
}

#[test]
fn a_watch_is_behind_from_the_first_event_that_did_not_fit() {
    let ((mut rig, stream), first) = (borrowing(), Instant::now());
    let [overflow, later] = [1, 2].map(|millis| first + std::time::Duration::from_millis(millis));
    burst(&mut rig, 100, first);
    burst(&mut rig, 1, overflow);
    burst(&mut rig, 1, later);
    assert_eq!(stream.fell_behind_at(0), Some(overflow));
}

#[test]
fn a_watch_has_fallen_behind_if_the_inbox_dropped_its_changes() {
    let mut rig = Rig::with(options(), 1_000);
    let stream = rig.open();
    stream.create(spec(everything(), 0)).unwrap();
    rig.settle();
    (0..20).for_each(|_| rig.put("a", "x"));
    assert_eq!(read_on(&mut rig, &stream), Vec::from_iter(2..22));
    assert!(stream.fell_behind_at(0).is_some());
    burst(&mut rig, 1, Instant::now());
    assert!(stream.fell_behind_at(0).is_none());
}

#[test]
fn a_watch_stays_behind_while_another_one_of_its_stream_gets_live_events() {
    let mut rig =
        Rig::with(HubOptions { stream_bytes_max: 10_000, borrowed_bytes_max: 10_000, ..options() }, INBOX_BYTES_MAX);
    let stream = rig.open();
    let [busy, quiet] = ["a", "b"].map(|key| stream.create(spec(single(key), 0)).unwrap().id);
    assert!(read_on(&mut rig, &stream).is_empty());
    burst(&mut rig, 50, Instant::now());
    assert!(next(&stream).is_some());

    let changes = rig.world.commit(&[("b", Some("1"))]).unwrap();
    rig.engine.distribute(vec![changes], Some(Instant::now()));
    assert_eq!([busy, quiet].map(|id| stream.fell_behind_at(id).is_some()), [true, false]);

    // The client can use the id again, for a watch that resumes.
    assert!(stream.cancel(busy));
    assert!(stream.fell_behind_at(busy).is_none());
}

#[test]
fn a_long_queue_borrows_only_for_large_events() {
    for (value_bytes, queued, has_fallen_behind) in [(382, 1_024, true), (383, 2_000, false)] {
        let mut rig = Rig::with(
            HubOptions { stream_bytes_max: 100_000, borrowed_bytes_max: 10_000_000, ..options() },
            INBOX_BYTES_MAX,
        );
        let stream = rig.open();
        stream.create(spec(everything(), 0)).unwrap();
        assert!(read_on(&mut rig, &stream).is_empty());
        assert_eq!(burst_of(&mut rig, 2_000, value_bytes, Instant::now()), queued);
        assert_eq!(stream.fell_behind_at(0).is_some(), has_fallen_behind);
        assert_eq!(read_on(&mut rig, &stream), Vec::from_iter(2..2_002));
    }
}

#[test]
fn a_stream_borrows_only_while_its_client_reads() {
    let ((mut rig, stream), start) = (borrowing(), Instant::now());
    let after = |millis| start + Duration::from_millis(millis);
    assert_eq!(burst(&mut rig, 20, start), 20);
    assert!(next(&stream).is_some());
    assert_eq!(burst(&mut rig, 20, after(5_000)), 39);
    assert_eq!(burst(&mut rig, 20, after(5_999)), 59);
    assert_eq!(burst(&mut rig, 20, after(6_000)), 59);
    assert_eq!(read_on(&mut rig, &stream), Vec::from_iter(3..82));
}

#[test]
fn a_stream_borrows_nothing_for_history_or_while_other_events_take_the_memory() {
    let (mut rig, stream) = borrowing();
    let others = rig.shared.history.memory.charge(Use::Events, 1 << 30);
    assert_eq!(burst(&mut rig, 50, Instant::now()), 10);
    drop((others, stream));
    let resumed = rig.open();
    resumed.create(spec(everything(), 2)).unwrap();
    rig.settle();
    assert!((1..=10).contains(&rig.metrics.pending_events_total.get()) && resumed.fell_behind_at(0).is_none());
}

#[test]
fn a_cold_file_reads_the_previous_values_of_waiting_changes_together() {
    let mut rig = Rig::with(HubOptions { catch_up_revisions_max: 2, ..options() }, 1 << 20);
    let stream = rig.open();
    stream.create(WatchSpec { prev_kv: true, ..spec(single("a"), 0) }).unwrap();
    stream.create(spec(single("b"), 0)).unwrap();
    for is_cold in [false, true] {
        rig.world.is_cold.store(is_cold, Ordering::SeqCst);
        ["a", "b", "a", "c", "a"].into_iter().for_each(|key| rig.put(key, "value"));
        rig.settle();
    }
    assert_eq!(*rig.world.prefetches.lock(), [[7, 9, 11]]);
}
