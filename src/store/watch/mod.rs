//! Watch hub: matches changes with watches and delivers the events to client streams.
//!
//! Every watch receives its events in revision order, exactly once and without gaps, and a revision is never split. If
//! history that a watch needs is compacted, the watch is canceled. Header revisions of a stream never decrease. `apply`
//! never waits for a watch.
//!
//! Lock order: a stream's queue, then the inbox. No other lock is taken while the inbox is locked.
//!
//! The hub does not depend on the wire format of events or on the source of changes, and does not check permissions.

mod catch_up;
mod delivery;
mod distribute;
mod engine;
mod event;
mod event_list;
mod history;
mod history_queue;
mod history_read;
mod hub;
mod inbox;
mod intervals;
mod lag;
mod matcher;
mod progress;
mod recent_changes;
mod report;
mod schedule;
mod shared;
mod skipped;
mod spec;
mod stream_queue;
#[cfg(test)]
mod tests;
mod watch_stream;

pub(crate) use self::skipped::SKIPPED_REASON;
pub(crate) use self::{
    delivery::{Delivery, StreamClient},
    event::{Event, EventBatch},
    hub::Hub,
    report::{HubReport, StreamReport},
    shared::HubOptions,
    spec::{CreateError, WatchKey, WatchSpec},
    watch_stream::WatchStream,
};
