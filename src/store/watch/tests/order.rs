//! Tests of the events that a watch receives, and of the revision at which it starts.

use std::sync::{Arc, atomic::Ordering};

use super::rig::*;
use crate::store::watch::{Delivery, HubOptions, WatchSpec};

#[test]
fn a_watch_without_a_start_revision_receives_new_events() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("a", "old");
    rig.settle();
    assert_eq!(stream.create(spec(single("a"), 0)).unwrap().id, 0);
    rig.put("a", "1");
    rig.put("b", "2");
    rig.settle();
    rig.commit(&[("a", None)]);
    rig.settle();
    assert_eq!(drain(&stream), ["0@2 created", "0@4: 3+a=1", "0@5: 5-a"]);
}

#[test]
fn a_new_watch_starts_after_the_revision_of_the_store() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("a", "1");
    let late = rig.world.commit(&[("a", Some("2"))]).unwrap();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.settle();
    rig.shared.inbox.push_changes(late);
    rig.put("a", "3");
    rig.settle();
    assert_eq!(drain(&stream), ["0@3 created", "0@4: 4+a=3"]);
}

#[test]
fn a_watch_receives_changes_that_were_distributed_before_it_was_added() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    // The change is distributed before the hub has handled the command that creates the watch.
    rig.engine.distribute(vec![rig.world.commit(&[("a", Some("1"))]).unwrap()], None);
    rig.settle();
    rig.put("a", "2");
    rig.settle();
    assert_eq!(drain(&stream), ["0@1 created", "0@2: 2+a=1", "0@3: 3+a=2"]);
}

#[test]
fn change_sets_from_before_the_start_are_read_from_history() {
    let mut rig = Rig::new();
    let early = rig.world.commit(&[("a", Some("1"))]).unwrap();
    rig.restart();
    let stream = rig.open();
    stream.create(spec(single("a"), 0)).unwrap();
    stream.create(spec(single("a"), 2)).unwrap();
    rig.settle();
    rig.shared.inbox.push_changes(early);
    rig.settle();
    assert_eq!(drain(&stream), ["0@2 created", "1@2 created", "1@2: 2+a=1"]);
    assert_eq!(rig.engine.distributed, 2);
}

#[test]
fn a_watch_can_start_in_the_future() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(spec(single("a"), 4)).unwrap();
    for value in ["1", "2", "3", "4"] {
        rig.put("a", value);
    }
    rig.settle();
    assert_eq!(drain(&stream), ["0@1 created", "0@5: 4+a=3 5+a=4"]);
}

#[test]
fn a_watch_from_the_past_continues_live() {
    let mut rig = Rig::with(HubOptions { catch_up_revisions_max: 2, ..options() }, 1 << 20);
    for value in ["1", "2", "3", "4"] {
        rig.put("a", value);
    }
    rig.settle();
    let stream = rig.open();
    stream.create(spec(everything(), 3)).unwrap();
    // The watcher reads this change from history before the hub receives it. The event must be delivered only once.
    let late = rig.world.commit(&[("b", Some("6"))]).unwrap();
    rig.settle();
    rig.shared.inbox.push_changes(late);
    rig.put("c", "7");
    rig.settle();
    assert_eq!(drain(&stream), ["0@5 created", "0@5: 3+a=2 4+a=3", "0@6: 5+a=4 6+b=6", "0@7: 7+c=7"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0);
}

#[test]
fn events_of_a_transaction_stay_together_and_in_order() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("c", "0");
    stream.create(spec(everything(), 2)).unwrap();
    stream.create(spec(bounded("b", "d"), 0)).unwrap();
    rig.commit(&[("d", Some("1")), ("c", None), ("b", Some("2")), ("a", Some("3"))]);
    rig.settle();
    assert_eq!(drain(&stream)[2..], ["1@3: 3-c 3+b=2", "0@3: 2+c=0 3+d=1 3-c 3+b=2 3+a=3"].map(str::to_string));
}

#[test]
fn filters_omit_events() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(WatchSpec { no_put: true, ..spec(single("a"), 0) }).unwrap();
    stream.create(WatchSpec { no_delete: true, ..spec(single("a"), 0) }).unwrap();
    stream.create(WatchSpec { no_delete: true, no_put: true, ..spec(single("a"), 0) }).unwrap();
    rig.put("a", "1");
    rig.settle();
    rig.commit(&[("a", None)]);
    rig.settle();
    stream.request_progress();
    rig.settle();
    assert_eq!(drain(&stream)[3..], ["1@2: 2+a=1", "0@3: 3-a", "-1@3 progress"].map(str::to_string));
}

#[test]
fn the_previous_value_is_from_before_the_transaction() {
    let mut rig = Rig::new();
    let stream = rig.open();
    stream.create(WatchSpec { prev_kv: true, ..spec(everything(), 0) }).unwrap();
    rig.put("a", "1");
    rig.commit(&[("a", Some("2")), ("b", Some("x"))]);
    rig.commit(&[("a", None)]);
    rig.put("a", "3");
    rig.settle();
    assert_eq!(drain(&stream)[1..], ["0@5: 2+a=1 3+a=2(1) 3+b=x 4-a(2) 5+a=3"].map(str::to_string));
}

#[test]
fn omits_a_compacted_previous_value() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("a", "1");
    rig.put("a", "2");
    rig.put("a", "3");
    rig.world.compacted.store(3, Ordering::SeqCst);
    stream.create(WatchSpec { prev_kv: true, ..spec(single("a"), 3) }).unwrap();
    rig.settle();
    assert_eq!(drain(&stream), ["0@4 created", "0@4: 3+a=2 4+a=3(2)"]);
}

#[test]
fn a_watch_that_starts_below_the_compaction_is_canceled() {
    let mut rig = Rig::new();
    let stream = rig.open();
    for value in ["1", "2", "3"] {
        rig.put("a", value);
    }
    rig.settle();
    rig.world.compacted.store(3, Ordering::SeqCst);
    stream.create(spec(single("a"), 2)).unwrap();
    stream.create(spec(single("a"), 1)).unwrap();
    stream.create(spec(single("a"), 3)).unwrap();
    rig.settle();
    let got = drain(&stream);
    assert_eq!(got[..3], ["0@4 created", "1@4 created", "2@4 created"]);
    assert_eq!(got[3..], ["1@4 canceled compact=3", "0@4 canceled compact=3", "2@4: 3+a=2 4+a=3"]);
    assert_eq!((rig.metrics.watcher_total.get(), rig.metrics.slow_watcher_total.get()), (1, 0));
    assert!(!stream.cancel(0), "it is gone");
}

#[test]
fn a_failed_read_cancels_the_watch_with_a_reason() {
    let mut rig = Rig::new();
    let stream = rig.open();
    rig.put("a", "1");
    rig.settle();
    stream.create(WatchSpec { prev_kv: true, ..spec(single("a"), 0) }).unwrap();
    stream.create(spec(single("a"), 0)).unwrap();
    rig.settle();
    rig.world.broken.store(true, Ordering::SeqCst);
    stream.create(spec(single("a"), 2)).unwrap();
    rig.put("a", "2");
    rig.settle();
    let got = drain(&stream);
    let reason = |revision| format!("damaged record at revision {revision}.0: bad tag");
    assert!(got.contains(&format!("0@3 canceled {}", reason(2))), "{got:?}");
    assert!(got.contains(&format!("2@3 canceled {}", reason(2))), "{got:?}");
    assert!(got.contains(&"1@3: 3+a=2".to_string()), "{got:?}");
}

#[test]
fn watches_share_events() {
    let mut rig = Rig::new();
    let streams = [rig.open(), rig.open(), rig.open()];
    for (stream, prev_kv) in streams.iter().zip([false, false, true]) {
        stream.create(WatchSpec { prev_kv, ..spec(everything(), 0) }).unwrap();
    }
    streams[0].create(spec(single("a"), 0)).unwrap();
    rig.put("a", "1");
    rig.settle();
    let lists: Vec<_> = streams
        .iter()
        .flat_map(|stream| std::iter::from_fn(|| next(stream)))
        .filter_map(|delivery| if let Delivery::Events { events, .. } = delivery { Some(events) } else { None })
        .collect();
    assert_eq!(lists.len(), 4);
    // Both watches of the first stream and the watch of the second stream share one event. The third stream has another
    // one, with `prev_kv`.
    assert!(lists[..3].iter().all(|list| Arc::ptr_eq(&list[0], &lists[0][0])));
    assert!(!Arc::ptr_eq(&lists[3][0], &lists[0][0]));
    assert!(lists[..3].iter().filter(|list| Arc::ptr_eq(list, &lists[2])).count() == 2);
    assert_eq!(rig.metrics.events_total.get(), 4);
}
