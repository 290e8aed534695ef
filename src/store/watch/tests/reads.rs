//! Tests of events that happen during a read of history. The test decides when the read ends.

use std::{
    sync::{Arc, Mutex, atomic::Ordering, mpsc},
    thread,
};

use super::{rig::*, threads::wait_next};
use crate::{
    base::memory::INBOX_BYTES_MAX,
    store::watch::{Delivery, Hub, HubOptions, StreamClient, WatchSpec, shared::Shared},
};

/// Returns a rig with revisions 2 to 4 in its history, all of key `a`.
fn rig_with_history(options: HubOptions) -> Rig {
    let mut rig = Rig::with(options, 1 << 20);
    for value in ["1", "2", "3"] {
        rig.put("a", value);
    }
    rig.settle();
    rig
}

#[test]
fn distributes_live_events_while_history_is_read() {
    let mut rig = rig_with_history(options());
    let (behind, live) = (rig.open(), rig.open());
    behind.create(spec(single("a"), 2)).unwrap();
    live.create(spec(single("a"), 0)).unwrap();
    rig.settle_without_reads();
    rig.put("a", "4");
    rig.settle_without_reads();
    assert_eq!(drain(&live), ["0@4 created", "0@5: 5+a=4"]);
    assert_eq!(drain(&behind), ["0@4 created"]);
    rig.settle();
    assert_eq!(drain(&behind), ["0@5: 2+a=1 3+a=2 4+a=3 5+a=4"]);
}

/// The read covers history up to revision 4. Revisions 5 and 6 are distributed before the hub receives the result of
/// the read.
#[test]
fn continues_with_changes_that_were_distributed_during_the_read() {
    let mut rig = rig_with_history(options());
    let stream = rig.open();
    stream.create(WatchSpec { prev_kv: true, ..spec(single("a"), 3) }).unwrap();
    rig.settle_without_reads();
    assert!(rig.read_history());
    rig.put("a", "4");
    rig.put("b", "5");
    rig.settle_without_reads();
    assert_eq!(drain(&stream), ["0@4 created", "0@6: 3+a=2(1) 4+a=3(2)", "0@6: 5+a=4(3)"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0, "it follows live");
    assert!(!rig.read_history(), "and needs no other read");
    rig.put("a", "6");
    rig.settle_without_reads();
    assert_eq!(drain(&stream), ["0@7: 7+a=6(4)"]);
}

#[test]
fn reads_again_if_too_many_changes_were_distributed_during_the_read() {
    let mut rig = rig_with_history(HubOptions { stream_bytes_max: 16 << 20, ..options() });
    let stream = rig.open();
    stream.create(spec(single("a"), 4)).unwrap();
    rig.settle_without_reads();
    assert!(rig.read_history());
    let value = "v".repeat(600 * 1024);
    rig.put("b", &value);
    rig.put("b", &value);
    rig.put("a", "5");
    rig.settle_without_reads();
    assert_eq!(drain(&stream), ["0@4 created", "0@7: 4+a=3"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 1);
    rig.settle();
    assert_eq!(drain(&stream), ["0@7: 7+a=5"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0);
}

#[test]
fn reads_again_if_the_inbox_dropped_changes_during_the_read() {
    let mut rig = Rig::with(options(), 2_000);
    rig.put("a", "1");
    rig.settle();
    let stream = rig.open();
    stream.create(spec(single("a"), 2)).unwrap();
    rig.settle_without_reads();
    assert!(rig.read_history());
    let value = "v".repeat(1000);
    for _ in 0..3 {
        rig.put("b", &value);
    }
    rig.put("a", "2");
    rig.settle();
    assert_eq!(drain(&stream), ["0@2 created", "0@6: 2+a=1", "0@6: 6+a=2"]);
    assert_eq!(rig.metrics.slow_watcher_total.get(), 0);
}

/// The events that were already read are still delivered. The watch is canceled only when it needs the next read.
#[test]
fn delivers_a_read_that_finished_before_a_compaction() {
    let mut rig = rig_with_history(HubOptions { catch_up_revisions_max: 1, ..options() });
    let stream = rig.open();
    stream.create(spec(single("a"), 2)).unwrap();
    rig.settle_without_reads();
    assert!(rig.read_history());
    rig.world.compacted.store(4, Ordering::SeqCst);
    rig.settle();
    assert_eq!(drain(&stream), ["0@4 created", "0@4: 2+a=1", "0@4 canceled compact=4"]);
}

#[test]
fn a_compaction_cancels_all_watches_that_need_its_revisions() {
    let mut rig = rig_with_history(options());
    let stream = rig.open();
    stream.create(spec(single("a"), 2)).unwrap();
    rig.settle_without_reads();
    // After the read was requested, create two more watches: the first also needs compacted history, the second does
    // not.
    stream.create(spec(single("a"), 3)).unwrap();
    stream.create(spec(single("a"), 4)).unwrap();
    rig.world.compacted.store(4, Ordering::SeqCst);
    rig.settle();
    let ends = ["0@4 canceled compact=4", "1@4 canceled compact=4", "2@4: 4+a=3"];
    assert_eq!(drain(&stream)[3..], ends.map(str::to_string));
}

#[test]
fn a_read_for_a_canceled_watch_is_not_delivered_to_another() {
    let mut rig = rig_with_history(options());
    let (first, second) = (rig.open(), rig.open());
    let id = first.create(spec(single("a"), 2)).unwrap().id;
    rig.settle_without_reads();
    assert!(rig.read_history());
    assert!(first.cancel(id));
    rig.settle_without_reads();
    // This watch reuses the slot of the canceled one, and also needs history.
    second.create(spec(single("a"), 2)).unwrap();
    rig.settle();
    assert_eq!(drain(&first), ["0@4 created", "0@4 canceled"]);
    assert_eq!(drain(&second), ["0@4 created", "0@4: 2+a=1 3+a=2 4+a=3"]);
}

#[test]
fn after_a_failed_read_the_next_watch_reads() {
    let mut rig = rig_with_history(options());
    let stream = rig.open();
    let id = stream.create(spec(single("a"), 2)).unwrap().id;
    stream.create(spec(single("a"), 3)).unwrap();
    rig.world.broken.store(true, Ordering::SeqCst);
    rig.settle_without_reads();
    assert!(rig.read_history());
    assert!(stream.cancel(id));
    rig.world.broken.store(false, Ordering::SeqCst);
    rig.settle();
    assert_eq!(drain(&stream)[2..], ["0@4 canceled", "1@4: 3+a=2 4+a=3"].map(str::to_string));
}

/// Starts a hub whose reads of history are blocked. The receiver gets a message when a read has started. Dropping the
/// sender lets all reads continue.
fn held_hub(rig: &Rig) -> (Hub, mpsc::Receiver<()>, mpsc::Sender<()>) {
    let (begun, has_begun) = mpsc::channel();
    let (release, released) = mpsc::channel::<()>();
    let mut history = rig.world.history();
    let (read, gate) = (history.changes_since, Mutex::new((begun, released)));
    history.changes_since = Box::new(move |from, revisions_max, bytes_max| {
        let gate = gate.lock().unwrap();
        // Ignore errors: the test may have dropped its ends of the channels.
        let _ = gate.0.send(());
        let _ = gate.1.recv();
        read(from, revisions_max, bytes_max)
    });
    let shared = Shared::new(history, options(), &rig.metrics, INBOX_BYTES_MAX);
    (Hub::spawn(shared, rig.clock.clone()), has_begun, release)
}

#[test]
fn a_slow_read_does_not_block_the_hub() {
    crate::base::clock::watchdog::arm();
    let rig = rig_with_history(options());
    let (hub, has_begun, release) = held_hub(&rig);
    let (behind, live) = (hub.open_stream(StreamClient::default()), hub.open_stream(StreamClient::default()));
    behind.create(spec(single("a"), 2)).unwrap();
    has_begun.recv().unwrap();
    live.create(spec(single("a"), 0)).unwrap();
    assert_eq!(show(&wait_next(&live).unwrap()), "0@4 created");
    hub.notify(rig.world.commit(&[("a", Some("4"))]).unwrap());
    assert_eq!(show(&wait_next(&live).unwrap()), "0@5: 5+a=4");
    drop(release);
    assert_eq!(show(&wait_next(&behind).unwrap()), "0@4 created");
    assert_eq!(show(&wait_next(&behind).unwrap()), "0@5: 2+a=1 3+a=2 4+a=3 5+a=4");
}

#[test]
fn close_waits_for_a_read_in_progress() {
    crate::base::clock::watchdog::arm();
    let rig = rig_with_history(options());
    let (hub, has_begun, release) = held_hub(&rig);
    let stream = hub.open_stream(StreamClient::default());
    stream.create(spec(single("a"), 2)).unwrap();
    assert_eq!(show(&wait_next(&stream).unwrap()), "0@4 created");
    has_begun.recv().unwrap();
    let closing = thread::spawn(move || hub.close());
    assert!(wait_next(&stream).is_none());
    assert!(!closing.is_finished(), "the store must not be closed under a read");
    drop(release);
    closing.join().unwrap();
}

#[test]
fn separate_reads_share_large_events() {
    let mut rig = Rig::new();
    rig.put("a", &"v".repeat(1_000));
    let mut read = |prev_kv| {
        let stream = rig.open();
        stream.create(WatchSpec { prev_kv, ..spec(single("a"), 1) }).unwrap();
        rig.settle();
        std::iter::from_fn(|| next(&stream)).find_map(|delivery| match delivery {
            Delivery::Events { events, .. } => events.first().cloned(),
            _ => None,
        })
    };
    for prev_kv in [false, true] {
        let (first, second) = (read(prev_kv).unwrap(), read(prev_kv).unwrap());
        assert!(Arc::ptr_eq(&first, &second));
    }
}
