//! Tests of watch ids, cancellation, dropped streams and closing the hub.

use super::rig::*;
use crate::{
    base::memory::{ALL_WATCHES_BYTES_MAX, STREAM_WATCHES_BYTES_MAX},
    store::{
        mvcc::KeyRange,
        watch::{CreateError, WatchSpec, WatchStream, engine::NextStep},
    },
};

#[test]
fn chooses_the_next_free_id() {
    let mut rig = Rig::new();
    let stream = rig.open();
    let create = |stream: &WatchStream, watch_id| {
        stream.create(WatchSpec { watch_id, ..spec(single("a"), 0) }).map(|watch| watch.id)
    };
    assert_eq!(create(&stream, 1), Ok(1));
    assert_eq!(create(&stream, 0), Ok(0));
    assert_eq!(create(&stream, 0), Ok(2));
    assert_eq!(create(&stream, 2), Err(CreateError::DuplicateId));
    assert!(stream.cancel(0));
    assert!(!stream.cancel(0));
    assert_eq!(create(&stream, 0), Ok(3), "an id the hub chose is not chosen again");
    assert_eq!(create(&rig.open(), 2), Ok(2), "each stream has its own ids");
    rig.settle();
    assert_eq!(stream.pending_deliveries(), 5);
}

#[test]
fn rejects_invalid_watches_with_the_errors_of_etcd() {
    let rig = Rig::new();
    let stream = rig.open();
    let refused = |spec| stream.create(spec).unwrap_err().to_string();
    assert_eq!(refused(spec(bounded("b", "b"), 0)), "mvcc: watcher range is empty");
    assert_eq!(refused(spec(single("a"), -1)), "etcdserver: mvcc: required revision has been compacted");
    stream.create(WatchSpec { watch_id: 7, ..spec(single("a"), 0) }).unwrap();
    let again = WatchSpec { watch_id: 7, ..spec(single("a"), 0) };
    assert_eq!(refused(again), "mvcc: duplicate watch ID provided on the WatchStream");
    assert_eq!(rig.metrics.watcher_total.get(), 1);
}

#[test]
fn a_canceled_watch_receives_no_more_events() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.put("a", "1");
    rig.settle();
    assert!(stream.cancel(0));
    assert!(!stream.cancel(9));
    rig.put("a", "2");
    rig.settle();
    let got = drain(&stream);
    let of_watch_0: Vec<&String> = got.iter().filter(|shown| shown.starts_with("0@")).collect();
    assert_eq!(of_watch_0, ["0@1 created", "0@2: 2+a=1", "0@2 canceled"]);
    assert!(got.contains(&"1@3: 3+a=2".to_string()));
}

#[test]
fn a_canceled_watch_receives_no_events_before_the_hub_removes_it() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.settle();
    // Distribute the change directly: a new round would handle the cancel request first.
    let changes = rig.world.commit(&[("a", Some("1"))]).unwrap();
    stream.cancel(0);
    rig.engine.distribute(vec![changes], None);
    assert_eq!(drain(&stream), ["0@1 created", "0@2 canceled"]);
    rig.settle();
    assert_eq!(drain(&stream), [""; 0]);
}

#[test]
fn refusals_keep_the_order_of_the_requests() {
    let rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    stream.refuse("no".into());
    stream.cancel(0);
    assert_eq!(drain(&stream), ["0@1 created", "refused@1 no", "0@1 canceled"]);
}

/// Uses long keys to reach the limits with few watches.
#[test]
fn limits_the_memory_of_watches() {
    const KEY_BYTES: usize = 1 << 20;
    let mut rig = Rig::new();
    let long = spec(KeyRange::Single(vec![b'k'; KEY_BYTES].into()), 0);
    let fill = |stream: &WatchStream| {
        let created = std::iter::from_fn(|| stream.create(long.clone()).ok()).count();
        (created, stream.create(long.clone()).unwrap_err())
    };
    let per_stream = STREAM_WATCHES_BYTES_MAX / KEY_BYTES - 1;
    let first = rig.open();
    assert_eq!(fill(&first), (per_stream, CreateError::StreamFull));
    assert!(first.cancel(0));
    assert_eq!(fill(&first), (1, CreateError::StreamFull), "a canceled watch makes room");
    let mut others = Vec::new();
    while others.len() < ALL_WATCHES_BYTES_MAX / STREAM_WATCHES_BYTES_MAX {
        others.push(rig.open());
        if fill(others.last().unwrap()).1 == CreateError::MemberFull {
            break;
        }
    }
    let last = rig.open();
    assert_eq!(last.create(long.clone()), Err(CreateError::MemberFull));
    drop(others);
    assert!(last.create(long.clone()).is_ok());
    drop((first, last));
    rig.settle();
    assert_eq!(rig.shared.watches.usage()[0], 0);
}

#[test]
fn the_id_of_a_canceled_watch_can_be_reused() {
    let mut rig = Rig::new();
    let stream = rig.open();
    let seven = || WatchSpec { watch_id: 7, ..spec(single("a"), 2) };
    stream.create(seven()).unwrap();
    stream.cancel(7);
    stream.create(seven()).unwrap();
    rig.put("a", "1");
    rig.settle();
    assert_eq!(drain(&stream), ["7@1 created", "7@1 canceled", "7@1 created", "7@2: 2+a=1"]);
}

#[test]
fn dropping_a_stream_removes_its_state() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("a", "0");
    for start_revision in [0, 1, 9] {
        stream.create(WatchSpec { progress_notify: true, ..spec(everything(), start_revision) }).unwrap();
        stream.create(WatchSpec { progress_notify: true, ..spec(single("a"), start_revision) }).unwrap();
    }
    stream.request_progress();
    rig.put("a", "1");
    rig.settle();
    let metrics = rig.metrics.clone();
    let gauges =
        || [&metrics.watch_stream_total, &metrics.watcher_total, &metrics.pending_events_total].map(|g| g.get());
    assert_eq!(gauges(), [1, 6, 6]);
    drop(stream);
    assert_eq!(gauges(), [0, 0, 0]);
    rig.settle();
    assert!(rig.engine.streams.is_empty() && rig.engine.history_queue.is_empty());
    assert!(rig.engine.ticks.is_empty() && rig.engine.waiting.is_empty());
    assert!(rig.engine.watchers.is_empty());
    assert!(rig.engine.matcher.groups.is_empty());
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0);
}

#[test]
fn dropping_a_blocked_stream_removes_its_state() {
    let mut rig = Rig::with(crate::store::watch::HubOptions { stream_bytes_max: 10, ..options() }, 1 << 20);
    let stream = rig.open();
    stream.create(spec(everything(), 0)).unwrap();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.put("a", "1");
    rig.settle();
    assert_eq!(rig.metrics.slow_watcher_total.get(), 2);
    drop(stream);
    rig.put("a", "2");
    rig.settle();
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0);
    assert!(rig.engine.watchers.is_empty());
}

#[test]
fn close_ends_streams_after_the_queued_deliveries() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.put("a", "1");
    rig.settle();
    rig.shared.inbox.close();
    assert_eq!(rig.engine.round(), NextStep::Stop);
    assert_eq!(drain(&stream), ["0@1 created", "0@2: 2+a=1"]);
    assert!(is_ended(&stream));
    let late = rig.open();
    assert!(is_ended(&late));
    late.create(spec(single("a"), 0)).unwrap();
    assert!(is_ended(&late));
    drop((stream, late));
    assert_eq!((rig.metrics.watcher_total.get(), rig.metrics.watch_stream_total.get()), (0, 0));
}
