//! Changes of a key or a folder, as the watch service delivers them.

use std::{future::poll_fn, sync::Arc};

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::{
    api::{json::messages::observe, server::connections::Connection},
    error::ApiError,
    proto::etcdserverpb::{
        RangeRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    service::{Caller, WatchOutput, WatchSession},
    watch::EventBatch,
};

/// The keys that a client follows.
#[derive(Clone)]
pub(super) struct WatchedKeys {
    pub(super) connection: Arc<Connection>,
    pub(super) caller: Caller,
    pub(super) key: Bytes,
    /// End of the range; empty for a single key.
    pub(super) range_end: Bytes,
    /// True if events contain the previous state of the key.
    pub(super) with_previous: bool,
    pub(super) requires_leader: bool,
}

/// A running watch.
pub(super) struct Changes {
    /// Revision of the store when the watch began.
    pub(super) began_at: i64,
    connection: Arc<Connection>,
    session: WatchSession,
    /// Revision that the client has already seen, possibly on a member that is ahead of this one.
    since: i64,
    /// True if the next delivery must report `since` as its progress. The watch session reports no progress until this
    /// member reaches that revision.
    is_progress_due: bool,
}

/// An item that a watch delivers.
pub(super) enum Delivery {
    /// All changes of one or several revisions.
    Events(Arc<EventBatch>),
    /// All changes up to this revision have been delivered.
    Progress(i64),
    /// The watch has ended, because changes that it has not delivered are compacted.
    Compacted,
}

impl WatchedKeys {
    /// Checks that the client may read the keys and keep a stream open.
    pub(super) async fn check(&self) -> Result<(), ApiError> {
        self.connection.acquire_stream_permit()?;
        let (key, range_end) = (self.key.clone(), self.range_end.clone());
        let read = RangeRequest { key, range_end, limit: 1, serializable: true, ..Default::default() };
        self.connection.api().services.kv.range(&self.caller, &read).await?;
        Ok(())
    }

    /// Starts a watch for the changes after a revision.
    ///
    /// # Errors
    /// Fails if the client may not read the keys.
    pub(super) async fn changes_after(&self, revision: i64) -> Result<Changes, ApiError> {
        let connection = Arc::clone(&self.connection);
        connection.acquire_stream_permit()?;
        let mut session =
            connection.api().services.watch.open(self.caller.clone(), self.requires_leader, Some(connection.peer()));
        let create = WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision: revision.saturating_add(1),
            prev_kv: self.with_previous,
            ..Default::default()
        };
        session.handle(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
        let mut changes = Changes { began_at: 0, since: revision, is_progress_due: false, connection, session };
        match changes.output().await? {
            WatchOutput::Control(WatchResponse { canceled: true, cancel_reason, .. }) => {
                Err(ApiError::WatchRefused(cancel_reason))
            }
            WatchOutput::Control(WatchResponse { header, .. }) => {
                changes.began_at = header.map_or(0, |header| header.revision);
                Ok(changes)
            }
            WatchOutput::Events { .. } => Err(ApiError::Internal("a watch began with events".into())),
        }
    }
}

impl Changes {
    /// Requests a [`Delivery::Progress`], which follows all changes up to the current revision.
    pub(super) fn request_progress(&mut self) {
        if self.since > self.connection.api().services.kv.revision() {
            self.is_progress_due = true;
            return;
        }
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        self.session.handle(WatchRequest { request_union: Some(request) });
    }

    /// Waits for the next delivery.
    pub(super) async fn next(&mut self) -> Result<Delivery, ApiError> {
        if std::mem::take(&mut self.is_progress_due) {
            return Ok(Delivery::Progress(self.since));
        }
        let output = self.output().await?;
        observe(&self.connection.api().metrics, &output);
        match output {
            WatchOutput::Events { events, .. } => Ok(Delivery::Events(events)),
            WatchOutput::Control(response) if response.compact_revision > 0 => Ok(Delivery::Compacted),
            WatchOutput::Control(response) if response.canceled => Err(ApiError::WatchRefused(response.cancel_reason)),
            WatchOutput::Control(response) => {
                Ok(Delivery::Progress(response.header.map_or(0, |header| header.revision)))
            }
        }
    }

    /// Waits for changes until `deadline`. After that, requests and returns the current progress.
    pub(super) async fn wait(&mut self, deadline: Instant) -> Result<Delivery, ApiError> {
        let shutting_down = self.connection.api().shutting_down.clone();
        let waiting = async {
            if let Ok(delivery) = timeout_at(deadline, self.next()).await {
                return delivery;
            }
            self.request_progress();
            self.next().await
        };
        shutting_down.run_until_cancelled(waiting).await.unwrap_or(Err(ApiError::Stopped))
    }

    async fn output(&mut self) -> Result<WatchOutput, ApiError> {
        let api = Arc::clone(self.connection.api());
        loop {
            let is_finishing = self.session.is_finishing();
            tokio::select! {
                output = poll_fn(|context| self.session.poll_next(context)) => {
                    return output.ok_or_else(|| self.session.failure().unwrap_or(ApiError::Stopped));
                }
                () = api.watches_end.cancelled(), if !is_finishing => self.session.finish(),
            }
        }
    }
}
