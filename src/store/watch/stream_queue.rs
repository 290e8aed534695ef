//! Queue of deliveries for the client of one stream, and the watches of the stream.
//!
//! The lock of the queue is held only briefly. While it is held, only two other things are allowed: locking the inbox,
//! so that commands arrive in the order of the changes they report, and reading the store's revision. Wakers are called
//! after the lock is released.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    task::Waker,
    time::{Duration, Instant},
};

use prometheus::IntGauge;

use super::{
    delivery::{Delivery, StreamClient},
    event::{EventBatch, Supply},
    spec::WatchKey,
};
use crate::{
    base::{metrics::Metrics, sync::Mutex},
    store::limits::Hold,
};

/// Size of a delivery without events, as counted toward the byte limit.
const CONTROL_DELIVERY_BYTES: usize = 128;
/// While memory is short, a queue holds only `1 / SHORT_MEMORY_SHARE` of its byte limit.
const SHORT_MEMORY_SHARE: usize = 64;
/// A client that has not taken an event for this time does not read, and its queue borrows no more memory.
const UNREAD_TIME_MAX: Duration = Duration::from_secs(1);
/// A queue with this many deliveries borrows no memory for small events. Each delivery is a message for the client,
/// whereas the history combines many revisions into one.
const LONG_QUEUE_DELIVERIES: usize = 1_024;
/// Events below this mean size are small, in bytes. Larger ones cost too much to read again from the history.
const SMALL_EVENT_BYTES: usize = 512;

/// The part of a stream that the hub's thread and the client's task share.
#[derive(Debug)]
pub(super) struct StreamQueue {
    pub(super) number: u64,
    pub(super) client: StreamClient,
    pub(super) opened_at: Instant,
    pub(super) queue: Mutex<Queue>,
}

#[derive(Debug)]
pub(super) struct Queue {
    pub(super) deliveries: VecDeque<(Delivery, usize)>,
    pub(super) bytes: usize,
    bytes_max: usize,
    /// Size up to which the queue may grow with borrowed memory, in bytes.
    borrowed_bytes_max: usize,
    /// Time of the first live events that were queued since the client took a delivery.
    unread_since: Option<Instant>,
    /// Watches whose last live events did not fit or were dropped, by id, and the time of those events.
    pub(super) fallen_behind: HashMap<i64, Instant>,
    pending_events: IntGauge,
    buffered_bytes: IntGauge,
    /// Highest header revision so far. Header revisions of a stream never decrease.
    pub(super) header: i64,
    pub(super) waker: Option<Waker>,
    /// Current watches, by id.
    pub(super) watches: HashMap<i64, WatchEntry>,
    /// Memory of the watches, in bytes.
    pub(super) watches_bytes: usize,
    /// Serial numbers of canceled watches that the hub's thread has not removed yet. Their events are dropped.
    pub(super) canceled: HashSet<u64>,
    next_id: i64,
    /// True if a delivery did not fit. The hub is notified once half of the byte limit is free.
    is_full: bool,
    /// True if no more deliveries will be queued.
    pub(super) ended: bool,
}

/// A current watch.
#[derive(Debug)]
pub(super) struct WatchEntry {
    pub(super) serial: u64,
    pub(super) memory: Hold,
    /// Revision of the last queued event.
    #[cfg(debug_assertions)]
    pub(super) delivered: i64,
}

impl StreamQueue {
    pub(super) fn new(
        number: u64,
        client: StreamClient,
        (bytes_max, borrowed_bytes_max): (usize, usize),
        metrics: &Metrics,
    ) -> StreamQueue {
        let queue = Queue {
            deliveries: VecDeque::new(),
            bytes: 0,
            bytes_max,
            borrowed_bytes_max,
            unread_since: None,
            fallen_behind: HashMap::new(),
            pending_events: metrics.pending_events_total.clone(),
            buffered_bytes: metrics.watch_buffered_bytes.clone(),
            header: 0,
            waker: None,
            watches: HashMap::new(),
            watches_bytes: 0,
            canceled: HashSet::new(),
            next_id: 0,
            is_full: false,
            ended: false,
        };
        StreamQueue { number, client, opened_at: Instant::now(), queue: Mutex::new(queue) }
    }

    /// Ends the stream after the deliveries that are already queued. Returns the task to wake.
    pub(super) fn end(&self) -> Option<Waker> {
        let mut queue = self.queue.lock();
        queue.ended = true;
        queue.waker.take()
    }
}

impl Queue {
    /// Queues events. Returns `false` if they do not fit: [`Queue::pop`] then reports when half of the byte limit is
    /// free.
    pub(super) fn push_events(
        &mut self,
        (key, fragment): (WatchKey, bool),
        header: i64,
        events: &Arc<EventBatch>,
        applied_at: Option<Instant>,
        wakes: &mut Vec<Waker>,
    ) -> bool {
        if self.canceled.contains(&key.serial) {
            return true;
        }
        let bytes_max = self.bytes_max_for(events, applied_at);
        let fits = self.fits(events.bytes, bytes_max);
        match applied_at {
            Some(at) if !fits => _ = self.fallen_behind.insert(key.id, at),
            // A removal would hash the id even if the set is empty.
            Some(_) if !self.fallen_behind.is_empty() => _ = self.fallen_behind.remove(&key.id),
            _ => {}
        }
        if !fits {
            return false;
        }
        if !self.ended {
            self.pending_events.add(events.len() as i64);
            self.buffered_bytes.add(events.bytes as i64);
            let (revision, events, bytes) = (self.raise_header(header), events.clone(), events.bytes);
            let WatchKey { id: watch_id, serial } = key;
            #[cfg(debug_assertions)]
            if let (Some(watch), Some(first), Some(last)) =
                (self.watches.get_mut(&watch_id), events.first(), events.last())
                && watch.serial == serial
            {
                let before = std::mem::replace(&mut watch.delivered, last.record.revision.main);
                assert!(before < first.record.revision.main, "a watch gets each revision once, and in order");
            }
            let delivery = Delivery::Events { watch_id, serial, revision, events, applied_at, fragment };
            wakes.extend(self.push(delivery, bytes));
        }
        true
    }

    /// Records that the hub has dropped live events that a watch may need.
    pub(super) fn mark_fallen_behind(&mut self, key: WatchKey) {
        if self.watches.get(&key.id).is_some_and(|watch| watch.serial == key.serial) {
            self.fallen_behind.insert(key.id, Instant::now());
        }
    }

    /// Returns the size up to which the queue takes events. History can wait in the store, so only live events borrow.
    fn bytes_max_for(&mut self, events: &EventBatch, applied_at: Option<Instant>) -> usize {
        let is_read = applied_at.is_some_and(|at| at - *self.unread_since.get_or_insert(at) < UNREAD_TIME_MAX);
        let are_small = events.bytes < events.len() * SMALL_EVENT_BYTES;
        let is_history_cheaper = are_small && self.deliveries.len() >= LONG_QUEUE_DELIVERIES;
        match events.supply {
            // A stream that is behind reads from the history instead.
            Supply::Short => self.bytes_max / SHORT_MEMORY_SHARE,
            Supply::Ample if is_read && !is_history_cheaper => self.bytes_max.max(self.borrowed_bytes_max),
            Supply::Ample | Supply::Enough => self.bytes_max,
        }
    }

    /// Queues a progress notification. Returns `false` if the queue is full or the client has already received a higher
    /// revision.
    pub(super) fn push_progress(&mut self, watch_id: i64, revision: i64, wakes: &mut Vec<Waker>) -> bool {
        if self.header > revision || !self.fits(CONTROL_DELIVERY_BYTES, self.bytes_max) {
            return false;
        }
        self.header = revision;
        wakes.extend(self.push_control(Delivery::Progress { watch_id, revision }));
        true
    }

    /// Queues a delivery without events. Returns the task to wake.
    pub(super) fn push_control(&mut self, delivery: Delivery) -> Option<Waker> {
        self.push(delivery, CONTROL_DELIVERY_BYTES)
    }

    fn push(&mut self, delivery: Delivery, bytes: usize) -> Option<Waker> {
        if self.ended {
            return None;
        }
        self.bytes += bytes;
        self.deliveries.push_back((delivery, bytes));
        self.waker.take()
    }

    /// Removes the next delivery. Also returns `true` if the hub waits for space and half of the byte limit is free.
    pub(super) fn pop(&mut self) -> Option<(Delivery, bool)> {
        let (delivery, bytes) = self.deliveries.pop_front()?;
        self.bytes -= bytes;
        self.unread_since = None;
        self.update_gauges(&delivery, bytes);
        let has_drained = self.is_full && self.bytes <= self.bytes_max / 2;
        self.is_full &= !has_drained;
        Some((delivery, has_drained))
    }

    /// Ends the stream. Returns the deliveries that were queued.
    pub(super) fn clear(&mut self) -> VecDeque<(Delivery, usize)> {
        self.ended = true;
        self.bytes = 0;
        let deliveries = std::mem::take(&mut self.deliveries);
        deliveries.iter().for_each(|(delivery, bytes)| self.update_gauges(delivery, *bytes));
        deliveries
    }

    fn update_gauges(&self, removed: &Delivery, bytes: usize) {
        if let Delivery::Events { events, .. } = removed {
            self.pending_events.sub(events.len() as i64);
            self.buffered_bytes.sub(bytes as i64);
        }
    }

    /// Removes a watch and queues its [`Delivery::Canceled`]. Returns the task to wake, or `None` if there is no such
    /// watch.
    pub(super) fn end_watch(
        &mut self,
        key: WatchKey,
        header: i64,
        compact_revision: i64,
        reason: String,
    ) -> Option<Option<Waker>> {
        let bytes = self.watches.get(&key.id).filter(|watch| watch.serial == key.serial)?.memory.amount();
        self.watches.remove(&key.id);
        self.fallen_behind.remove(&key.id);
        self.watches_bytes -= bytes;
        let revision = self.raise_header(header);
        let WatchKey { id: watch_id, serial } = key;
        let delivery = Delivery::Canceled { watch_id, serial, revision, compact_revision, reason };
        Some(self.push_control(delivery))
    }

    /// Returns an id that no current watch has.
    pub(super) fn next_id(&mut self) -> i64 {
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Raises the header revision to at least `revision`, and returns it.
    pub(super) fn raise_header(&mut self, revision: i64) -> i64 {
        self.header = self.header.max(revision);
        self.header
    }

    /// Returns the revision of the first queued event.
    pub(super) fn first_revision(&self) -> Option<i64> {
        self.deliveries.iter().find_map(|(delivery, _)| match delivery {
            Delivery::Events { events, .. } => events.first().map(|event| event.record.revision.main),
            _ => None,
        })
    }

    /// Returns `true` if `bytes` more fit. An empty queue accepts any size, because a revision is never split.
    fn fits(&mut self, bytes: usize, bytes_max: usize) -> bool {
        let fits = self.deliveries.is_empty() || self.bytes + bytes <= bytes_max;
        self.is_full |= !fits;
        fits
    }
}
