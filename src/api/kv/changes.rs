//! Changes of a key or a folder, as the watch driver delivers them.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    decode::{self, Batch, PART_BYTES},
    events::EventWriter,
};
use crate::{
    api::pipeline::{
        call::within,
        watch::{Watch, Watcher},
    },
    base::{error::ApiError, kubernetes::plain_bytes, proto::etcdserverpb::RangeRequest},
    service::{Count, NameFilter, WatchRefusal},
    store::{
        limits::Hold,
        mvcc::{KeyRange, Selection},
        watch::{CreateError, Delivery, EventBatch, WatchSpec},
    },
};

/// Maximum number of events in a decoded part.
const PART_EVENTS_MAX: usize = 256;

/// The keys that a client follows.
pub(super) struct WatchedKeys {
    pub(super) watcher: Watcher,
    pub(super) writer: EventWriter,
    pub(super) key: Bytes,
    /// End of the range; empty for a single key.
    pub(super) range_end: Bytes,
    /// The watched keys within that range; `None` for all of them.
    pub(super) selection: Option<Arc<Selection>>,
    /// True if events contain the previous state of the key.
    pub(super) with_previous: bool,
    /// True if the client accepts a member without a quorum.
    pub(super) is_stale: bool,
    /// Memory for the next watch. Boxed, because every idle watch holds these keys.
    pub(super) reserved: Option<Box<Hold>>,
}

/// A running watch.
pub(super) struct Changes {
    /// Revision of the store when the watch began.
    pub(super) began_at: i64,
    watch: Watch<EventWriter>,
    writer: EventWriter,
    /// A batch that is not completely decoded yet, and the position of its next event.
    undecoded: Option<(Arc<EventBatch>, usize)>,
    /// Revision that the client has already seen, possibly on a member that is ahead of this one.
    since: i64,
    is_stale: bool,
}

impl WatchedKeys {
    /// Checks that the client may read the keys, and catches up with the leader unless the watch is stale.
    pub(super) async fn check(&self) -> Result<(), ApiError> {
        let (key, range_end) = (self.key.clone(), self.range_end.clone());
        let read = RangeRequest { key, range_end, limit: 1, serializable: self.is_stale, ..Default::default() };
        let services = &self.watcher.connection.api().services;
        tokio::select! {
            biased;
            read = services.kv.open_range(&self.watcher.caller, &read, self.filter(), Count::Omitted) => read.map(drop),
            () = services.watch.leader_lost() => Err(ApiError::NoLeader),
        }
    }

    pub(super) fn filter(&self) -> NameFilter {
        NameFilter { selection: self.selection.clone(), ..NameFilter::default() }
    }

    fn spec(&self, since: i64) -> WatchSpec {
        let next = since.saturating_add(1);
        // The state before a jump is also the state at its end.
        let jump = self.watcher.connection.api().services.kv.jump_over(next).filter(|jump| jump.from == since);
        WatchSpec {
            range: KeyRange::new(self.key.clone(), self.range_end.clone()),
            start_revision: jump.map_or(next, |jump| jump.to),
            prev_kv: self.with_previous,
            progress_notify: false,
            no_put: false,
            no_delete: false,
            fragment: false,
            watch_id: 0,
        }
    }

    /// Takes the memory for a watch that starts after the response has begun, and so could not report a refusal.
    pub(super) fn reserve(&mut self) -> Result<(), ApiError> {
        self.reserved = Some(Box::new(self.watcher.reserve(&self.spec(0), self.selection.as_deref())?));
        Ok(())
    }

    /// Starts a watch for the changes after a revision. Fails if the client may not read the keys.
    pub(super) async fn changes_after(&mut self, since: i64) -> Result<Changes, ApiError> {
        let mut watch = self.watcher.clone().or_requiring_leader(!self.is_stale).open(self.writer);
        let reserved = self.reserved.take().map(|memory| *memory);
        watch.session.create(self.spec(since), self.selection.clone(), reserved).map_err(|refusal| match refusal {
            WatchRefusal::Denied(error) => error,
            WatchRefusal::Invalid(CreateError::MemberFull) => {
                self.watcher.connection.note_refused_watch();
                ApiError::TooManyRequests
            }
            WatchRefusal::Invalid(error) => ApiError::Malformed(error.to_string()),
        })?;
        match watch.next(&mut ()).await? {
            Delivery::Created { revision, .. } => Ok(Changes {
                began_at: revision,
                watch,
                writer: self.writer,
                undecoded: None,
                since,
                is_stale: self.is_stale,
            }),
            _ => Err(ApiError::Internal("a watch began without its confirmation".into())),
        }
    }
}

impl Changes {
    /// Returns the error with which the client has lost its login or its permission.
    pub(super) fn take_revocation(&mut self) -> Option<ApiError> {
        self.watch.session.take_revocation()
    }

    /// Returns true if live changes are ready, and need no decoding.
    pub(super) fn are_ready(&self) -> bool {
        !self.writer.values.are_decoded() && matches!(self.watch.session.peek(), (1.., true))
    }

    /// Waits for changes until `deadline`, and after that for the current progress.
    ///
    /// # Errors
    /// [`ApiError::Compacted`] if changes that the watch has not delivered are compacted.
    pub(super) async fn wait(&mut self, deadline: Instant) -> Result<Delivered, ApiError> {
        if let Some((events, start)) = self.undecoded.take() {
            return Box::pin(self.decode_part(events, start)).await;
        }
        let mut deadline = Some(deadline);
        let delivery = loop {
            // Pinned here, because `within` would hold the future twice.
            let next = within(deadline.take(), pin!(self.watch.next(&mut ()))).await;
            match next {
                Err(ApiError::DeadlineExceeded) if !self.is_stale => {
                    Box::pin(self.watch.connection.api().services.watch.catch_up()).await?;
                    self.watch.session.request_progress();
                }
                // The session reports no progress until this member reaches that revision.
                Err(ApiError::DeadlineExceeded) if self.since > self.watch.connection.api().services.kv.revision() => {
                    break Delivery::Progress { watch_id: 0, revision: self.since };
                }
                Err(ApiError::DeadlineExceeded) => self.watch.session.request_progress(),
                delivery => break delivery?,
            }
        };
        if let Delivery::Events { events, .. } = &delivery
            && self.writer.values.are_decoded()
        {
            let events = Arc::clone(events);
            // Records the delivery, and releases the memory that the driver has reserved for it.
            self.watch.encode(delivery)?;
            // Boxed, because every idle watch holds this future.
            return Box::pin(self.decode_part(events, 0)).await;
        }
        let (revision, has_changes) = match delivery {
            Delivery::Events { ref events, .. } => (events.last().map_or(0, |event| event.record.revision.main), true),
            Delivery::Progress { revision, .. } | Delivery::Created { revision, .. } => (revision, false),
            Delivery::Canceled { compact_revision: 1.., .. } => return Err(ApiError::Compacted),
            Delivery::Canceled { reason, .. } | Delivery::Refused { reason, .. } => {
                return Err(ApiError::WatchRefused(reason));
            }
        };
        Ok(Delivered { revision, has_changes, is_partial: false, text: self.watch.encode(delivery)?.into_bytes() })
    }

    /// Decodes the next events of a batch. One revision can have any number of events, so its text comes in parts.
    async fn decode_part(&mut self, events: Arc<EventBatch>, start: usize) -> Result<Delivered, ApiError> {
        let sizes = events[start..events.len().min(start + PART_EVENTS_MAX)].iter().map(|event| {
            plain_bytes(&event.record.kv.value) + event.previous.as_ref().map_or(0, |kv| plain_bytes(&kv.value))
        });
        let Batch { entries, largest_bytes } = Batch::of(sizes);
        let positions = start..start + entries;
        let (writer, batch) = (self.writer, Arc::clone(&events));
        let (text, end) = decode::part(&self.watch.connection, largest_bytes, move |connection, out| {
            writer.changes(out, &batch, positions, PART_BYTES, connection.api().services.kv.stamps())
        })
        .await?;
        let revision = events[..end].last().map_or(0, |event| event.record.revision.main);
        let is_partial = events.get(end).is_some_and(|next| next.record.revision.main == revision);
        self.undecoded = (end < events.len()).then_some((events, end));
        Ok(Delivered { revision, has_changes: true, is_partial, text })
    }
}

/// Changes, or a report of progress.
pub(super) struct Delivered {
    /// Revision up to which the client has all changes, unless `is_partial` is set.
    pub(super) revision: i64,
    pub(super) has_changes: bool,
    /// True if more changes of this revision follow.
    pub(super) is_partial: bool,
    pub(super) text: Bytes,
}
