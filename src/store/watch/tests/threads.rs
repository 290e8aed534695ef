//! Tests of the hub with its real threads. Clients park their thread until they are woken.

use std::{
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
};

use super::rig::*;
use crate::{
    base::memory::INBOX_BYTES_MAX,
    store::watch::{Delivery, Hub, HubOptions, StreamClient, WatchSpec, WatchStream, shared::Shared},
};

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

pub(super) fn wait_next(stream: &WatchStream) -> Option<Delivery> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match stream.poll_next(&mut Context::from_waker(&waker)) {
            Poll::Ready(delivery) => return delivery,
            Poll::Pending => thread::park(),
        }
    }
}

fn start(rig: &Rig, options: HubOptions) -> Hub {
    Hub::spawn(Shared::new(rig.world.history(), options, &rig.metrics, INBOX_BYTES_MAX), rig.clock.clone())
}

#[test]
fn concurrent_watches_receive_every_revision_once_and_in_order() {
    const REVISIONS: i64 = 500;
    let rig = Rig::new();
    let limits = HubOptions { stream_bytes_max: 2_000, catch_up_revisions_max: 7, ..options() };
    let hub = start(&rig, limits);
    let readers: Vec<_> = [0, 1, 100, 0, 1]
        .into_iter()
        .map(|start_revision| {
            let stream = hub.open_stream(StreamClient::default());
            stream.create(spec(everything(), start_revision)).unwrap();
            thread::spawn(move || {
                let mut expected = start_revision.max(2);
                while expected <= REVISIONS {
                    let Some(Delivery::Events { events, .. }) = wait_next(&stream) else { continue };
                    for event in events.iter() {
                        assert_eq!(event.record.revision.main, expected);
                        expected += 1;
                    }
                }
            })
        })
        .collect();
    while rig.world.revision() < REVISIONS {
        hub.notify(rig.world.commit(&[("k", Some("v"))]).unwrap());
    }
    for reader in readers {
        reader.join().unwrap();
    }
    assert_eq!(rig.metrics.watch_stream_total.get(), 0);
}

#[test]
fn the_thread_checks_the_clock_when_it_wakes_up() {
    let rig = Rig::new();
    let hub = start(&rig, options());
    let stream = hub.open_stream(StreamClient::default());
    stream.create(WatchSpec { progress_notify: true, ..spec(everything(), 0) }).unwrap();
    // The response proves that the watch exists and its progress tick is scheduled.
    stream.request_progress();
    assert_eq!(show(&wait_next(&stream).unwrap()), "0@1 created");
    assert_eq!(show(&wait_next(&stream).unwrap()), "-1@1 progress");
    rig.clock.advance(options().progress_interval * 2);
    hub.report(0, drop);
    assert_eq!(show(&wait_next(&stream).unwrap()), "0@1 progress");
}

#[test]
fn close_wakes_waiting_clients() {
    let rig = Rig::new();
    let hub = start(&rig, options());
    let stream = hub.open_stream(StreamClient::default());
    let reader = thread::spawn(move || wait_next(&stream).is_none());
    hub.close();
    hub.close();
    assert!(reader.join().unwrap());
}

#[test]
fn dropping_the_last_handle_stops_the_threads() {
    let rig = Rig::new();
    let hub = start(&rig, options());
    let stream = hub.clone().open_stream(StreamClient::default());
    drop(hub);
    assert!(wait_next(&stream).is_none());
}

#[cfg(target_os = "linux")]
#[test]
fn history_is_read_at_normal_priority() {
    let own = || rustix::process::getpriority_process(None).unwrap();
    let rig = Rig::new();
    rig.world.commit(&[("a", Some("1"))]).unwrap();
    let mut history = rig.world.history();
    let read = std::mem::replace(&mut history.changes_since, Box::new(|_, _, _| Ok(Vec::new())));
    let (priorities, read_with) = std::sync::mpsc::channel();
    history.changes_since = Box::new(move |from, revisions_max, bytes_max| {
        priorities.send(own()).unwrap();
        read(from, revisions_max, bytes_max)
    });
    let hub = Hub::spawn(Shared::new(history, options(), &rig.metrics, INBOX_BYTES_MAX), rig.clock.clone());
    let stream = hub.open_stream(StreamClient::default());
    stream.create(spec(everything(), 1)).unwrap();
    assert_eq!(read_with.recv().unwrap(), own());
    hub.close();
}
