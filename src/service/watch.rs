//! The watch service: creates watches for client requests, and turns deliveries of the hub into responses.
//!
//! The hub decides which events each watch gets. This module builds the same responses as etcd: it adds headers and
//! error texts, and splits large responses for watches that allow it.

mod fragment;
mod permissions;
#[cfg(test)]
mod tests;
mod token_guard;

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::BoxFuture};
use thiserror::Error;
use tokio::time::{sleep, timeout};

use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{
            self as pb, WatchCreateRequest, WatchResponse, watch_create_request::FilterType,
            watch_request::RequestUnion,
        },
    },
    cluster::node::WorkKind,
    store::{
        limits::{Client, Hold, LimitKind, LoggedRange},
        mvcc::{KeyRange, Selection, StampReader},
        watch::{CreateError, Delivery, EventBatch, HubReport, StreamClient, WatchSpec, WatchStream},
    },
};

use self::{permissions::PermittedWatches, token_guard::TokenGuard};
use crate::cluster::node::{Caller, Core};

/// Watch ID of responses that belong to no watch: refusals, and progress notifications for the whole stream.
const NO_WATCH_ID: i64 = -1;

/// A stream with this many unsent responses accepts no more requests from its client.
const WAITING_RESPONSES_MAX: usize = 512;

/// The service for watch streams. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WatchService {
    pub(super) core: Core,
    pub(super) response_bytes_max: usize,
    /// If the client of a stream requires a leader, the stream ends after this time without one.
    pub(super) leaderless_max: Duration,
}

impl WatchService {
    /// Returns a future that resolves when a stream that requires a leader must end.
    pub(crate) fn leader_lost(&self) -> impl Future<Output = ()> + use<> {
        self.core.leaderless(self.leaderless_max)
    }

    /// Waits until this member has every acknowledged write, so that its progress is that of the cluster.
    pub(crate) async fn catch_up(&self) -> Result<(), ApiError> {
        let attempts = async {
            loop {
                match self.core.ensure_linearizable().await {
                    // An election or a burst of reads must not disconnect every idle client.
                    Err(ApiError::LeaderChanged | ApiError::TooManyRequests) => sleep(self.leaderless_max / 10).await,
                    result => return result.map(drop),
                }
            }
        };
        tokio::select! {
            biased;
            result = timeout(self.core.request_timeout, attempts) => result.unwrap_or(Err(ApiError::Timeout)),
            () = self.leader_lost() => Err(ApiError::NoLeader),
        }
    }

    /// Opens a stream for one client. Dropping it cancels all its watches. With `requires_leader`, the stream ends
    /// after some time without a leader. `peer` is the address of the client and appears in reports.
    pub(crate) fn open(&self, caller: Caller, requires_leader: bool, peer: Option<SocketAddr>) -> WatchSession {
        let leaderless = requires_leader.then(|| self.leader_lost().boxed());
        WatchSession {
            permitted: PermittedWatches::default(),
            token: TokenGuard::new(&self.core, &caller),
            leaderless,
            failure: None,
            core: self.core.clone(),
            stream: self.core.open_stream(self.client(&caller, peer)),
            response_bytes_max: self.response_bytes_max,
            waiting: VecDeque::new(),
            finishing: false,
            route: "other",
            caller,
        }
    }

    /// Takes the memory for a watch that is created later. Returns `None` and records the refusal if the member is full.
    pub(crate) fn reserve(
        &self,
        spec: &WatchSpec,
        selection: Option<&Selection>,
        caller: &Caller,
        peer: SocketAddr,
        route: &'static str,
    ) -> Option<Hold> {
        let client = Client::new(&self.client(caller, Some(peer)).user, Some(peer));
        let memory = self.core.limits.watches.take(&client, spec.memory_bytes(selection));
        if memory.is_none() {
            record_refusal(&self.core, route, &client, &spec.range);
        }
        memory
    }

    /// Returns the client's address and user for reports. The user is empty if the token is invalid. In that case all
    /// watches of the client are refused.
    fn client(&self, caller: &Caller, peer: Option<SocketAddr>) -> StreamClient {
        let user = self.core.identify(caller).map(|identity| identity.user).unwrap_or_default();
        StreamClient { peer, user: user.into() }
    }

    /// Returns a report on the streams of this member. It lists at most `streams_max` streams, those with the largest
    /// lag. Only operators and users with the role `root` may call this.
    pub(crate) async fn report(&self, caller: &Caller, streams_max: usize) -> Result<HubReport, ApiError> {
        self.core.require_observer(caller)?;
        Ok(self.core.hide_users(caller, self.core.hub_report(streams_max).await?))
    }
}

/// The cause of a refused watch. Its text is the `cancel_reason` of etcd's protocol.
#[derive(Debug, Error)]
pub(crate) enum Refusal {
    /// The client may not watch the keys, or the member serves no watches.
    #[error("{}", permissions::reason(.0))]
    Denied(ApiError),
    /// The watch is invalid, or exceeds a limit.
    #[error(transparent)]
    Invalid(CreateError),
}

/// A response to the client, with a complete header.
#[derive(Debug)]
pub(crate) enum WatchOutput {
    /// A response without events.
    Control(WatchResponse),
    /// A response with events. The events may be shared with other streams. A large response is already split if the
    /// watch allows it.
    Events {
        /// Complete header. Its revision is the revision of the store at the time of the delivery, and never lower than
        /// the revision of an event.
        header: pb::ResponseHeader,
        /// ID of the watch that the events belong to.
        watch_id: i64,
        /// True if more events of the same revisions follow in the next response.
        fragment: bool,
        /// The events, in order.
        events: Arc<EventBatch>,
    },
}

/// A watch stream of one client.
pub(crate) struct WatchSession {
    core: Core,
    /// Credentials that are used for all watches of the stream.
    caller: Caller,
    permitted: PermittedWatches,
    token: Option<Box<TokenGuard>>,
    stream: WatchStream,
    response_bytes_max: usize,
    /// Remaining pieces of a split response. They are returned before new deliveries from the hub.
    waiting: VecDeque<Delivery>,
    /// True if the stream ends after all events in the store are delivered.
    finishing: bool,
    /// The route under which refusals at a limit are counted.
    pub(crate) route: &'static str,
    /// Reason why the member ended the stream.
    failure: Option<ApiError>,
    /// Resolves after too much time without a leader. `None` if the client does not require a leader.
    leaderless: Option<BoxFuture<'static, ()>>,
}

impl WatchSession {
    /// Returns true if the transport may pass more requests to [`WatchSession::handle`]. Each request adds a response
    /// to the queue, even if the client reads none, so the transport must check this to limit the queue. Returns false
    /// only while too many responses wait for the client, and after a call of [`WatchSession::finish`].
    pub(crate) fn takes_requests(&self) -> bool {
        !self.finishing && self.waiting.len() + self.stream.pending_deliveries() < WAITING_RESPONSES_MAX
    }

    /// Handles a request of the client. Unknown and empty requests are ignored, as in etcd. If a watch cannot be
    /// created, the response has both `created` and `canceled` set, and the `watch_id` -1.
    pub(crate) fn handle(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => {
                if let Err(refusal) = self.create(watch_spec(create), None, None) {
                    self.stream.refuse(refusal.to_string());
                }
            }
            // As in etcd, there is no response if the watch does not exist.
            Some(RequestUnion::CancelRequest(cancel)) => drop(self.stream.cancel(cancel.watch_id)),
            Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
            None => {}
        }
    }

    /// Handles a request from the network. An unreadable request is refused like an invalid watch, so the other watches
    /// continue. If the member is full and the stream has no other watches, the stream ends with an error after which
    /// clients retry. After a refusal, they would give up the watch.
    pub(crate) fn receive(&mut self, request: Result<pb::WatchRequest, ApiError>) {
        self.token.iter_mut().for_each(|token| token.needs_progress = true);
        match request {
            Ok(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }) => {
                match self.create(watch_spec(create), None, None) {
                    Ok(()) => {}
                    Err(Refusal::Invalid(CreateError::MemberFull)) if self.permitted.is_empty() => {
                        self.failure = Some(ApiError::TooManyRequests);
                    }
                    Err(refusal) => self.stream.refuse(refusal.to_string()),
                }
            }
            Ok(request) => self.handle(request),
            Err(error) => self.stream.refuse(permissions::reason(&error)),
        }
    }

    /// Creates a watch, or returns the reason why it is refused. As in etcd, only a negative revision is refused before
    /// permissions are checked. The permissions must cover the whole requested range, even if it has no end.
    pub(crate) fn create(
        &mut self,
        spec: WatchSpec,
        selection: Option<Arc<Selection>>,
        reserved: Option<Hold>,
    ) -> Result<(), Refusal> {
        if spec.start_revision < 0 {
            return Err(Refusal::Invalid(CreateError::NegativeRevision));
        }
        let (core, stream, route, range) = (&self.core, &self.stream, self.route, spec.range.clone());
        let create = || {
            stream.create_watch(spec, selection.clone(), reserved).map_err(|refusal| {
                if refusal == CreateError::MemberFull {
                    record_refusal(core, route, &stream.client(), &range);
                }
                Refusal::Invalid(refusal)
            })
        };
        self.permitted.create(core, &self.caller, range.clone(), selection.clone(), create)
    }

    /// Returns the error with which the client has last lost its login or the permission for a watch.
    pub(crate) fn take_revocation(&mut self) -> Option<ApiError> {
        self.permitted.revocation.take().map(|error| *error)
    }

    /// Returns a reader for the stamps of delivered events.
    pub(crate) fn stamps(&self) -> StampReader<'_> {
        self.core.figures().stamps()
    }

    /// Requests a progress notification for the whole stream.
    pub(crate) fn request_progress(&self) {
        self.stream.request_progress();
    }

    /// Ends the session once it has delivered all events that are in the store at the time of this call. Call this
    /// after the last write was acknowledged.
    pub(crate) fn finish(&mut self) {
        self.finishing = true;
        self.stream.finish();
    }

    /// Returns true after a call of [`WatchSession::finish`].
    pub(crate) fn is_finishing(&self) -> bool {
        self.finishing
    }

    /// Returns the reason why the member ended the stream. A shutdown is not a failure and returns `None`.
    pub(crate) fn failure(&self) -> Option<ApiError> {
        self.failure.clone()
    }

    /// Returns [`next_bytes`](Self::next_bytes), and false if the next response was read from history.
    pub(crate) fn peek(&self) -> (usize, bool) {
        if self.waiting.is_empty() { self.stream.peek() } else { (0, true) }
    }

    /// Returns the time of the last live events of a watch, if it has to read them from history.
    pub(crate) fn fell_behind_at(&self, watch_id: i64) -> Option<Instant> {
        self.stream.fell_behind_at(watch_id)
    }

    /// Polls for the next response. Returns `None` when the member shuts down, or when it has ended the stream for the
    /// reason in [`WatchSession::failure`].
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<WatchOutput>> {
        self.poll_delivery(context).map(|delivery| Some(self.output(delivery?)))
    }

    /// Like [`poll_next`](Self::poll_next), without etcd's messages. A large delivery is already split if its watch
    /// allows it, and `fragment` is true in each piece but the last.
    pub(crate) fn poll_delivery(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        if let Some(piece) = self.waiting.pop_front() {
            return Poll::Ready(Some(piece));
        }
        if let Some(leaderless) = self.leaderless.as_mut()
            && leaderless.poll_unpin(context).is_ready()
        {
            self.leaderless = None;
            self.failure = Some(ApiError::NoLeader);
        }
        if let Some(token) = &mut self.token
            && self.failure.is_none()
        {
            self.failure = token.check(context, (&self.core, &self.caller), &mut self.permitted, &self.stream);
        }
        if self.failure.is_some() {
            return Poll::Ready(None);
        }
        loop {
            let polled = self.stream.poll_next(context);
            // Checked after the waker is registered, because a new mode wakes each stream only once.
            if !self.permitted.is_empty()
                && let Err(error) = self.core.admit(WorkKind::Deliver)
            {
                self.failure = Some(error);
                return Poll::Ready(None);
            }
            // An incomplete copy has revisions without events, so a shutdown must not wait for them.
            if self.finishing && polled.is_pending() && self.core.admit(WorkKind::Watch).is_err() {
                self.failure = Some(ApiError::Stopped);
                return Poll::Ready(None);
            }
            let Some(delivery) = ready!(polled) else { return Poll::Ready(None) };
            if let Some(delivery) = self.permit(delivery) {
                self.token.iter_mut().for_each(|token| token.record(&delivery));
                return Poll::Ready(Some(self.split(delivery)));
            }
        }
    }

    /// Drops events that the client may no longer see. Permissions may have changed since the last delivery.
    fn permit(&mut self, delivery: Delivery) -> Option<Delivery> {
        for (key, reason) in self.permitted.take_revoked(&self.core, &self.caller) {
            self.stream.revoke(key, reason);
        }
        match delivery {
            Delivery::Events { serial, .. } if !self.permitted.contains(serial) => return None,
            // The client would resume after the dropped events. A request gets its response after the end of the watch.
            Delivery::Progress { watch_id, .. } if self.permitted.has_ending() => {
                if watch_id == -1 {
                    self.request_progress();
                }
                return None;
            }
            Delivery::Canceled { serial, .. } => self.permitted.remove(serial),
            _ => {}
        }
        Some(delivery)
    }

    /// Returns the next delivery if one is ready, so that a transport can combine several in one write. It registers no
    /// waker: after `None`, call [`WatchSession::poll_delivery`] to wait.
    pub(crate) fn try_delivery(&mut self) -> Option<Delivery> {
        match self.poll_delivery(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(delivery) => delivery,
            Poll::Pending => None,
        }
    }

    /// Returns the first piece of a delivery, and queues the others.
    fn split(&mut self, delivery: Delivery) -> Delivery {
        let Delivery::Events { watch_id, serial, revision, events, applied_at, fragment: true } = delivery else {
            return delivery;
        };
        let piece = |events, fragment| Delivery::Events { watch_id, serial, revision, events, applied_at, fragment };
        let pieces = fragment::split(&events, self.response_bytes_max);
        if let last @ 1.. = pieces.len().saturating_sub(1) {
            let mut end = 0;
            let part = |piece: &Vec<_>| {
                end += piece.len();
                events.part(end - piece.len()..end)
            };
            let pieces = pieces.iter().map(part).enumerate();
            self.waiting.extend(pieces.map(|(index, events)| piece(Arc::new(events), index < last)));
        }
        self.waiting.pop_front().unwrap_or_else(|| piece(events, false))
    }

    /// Converts a delivery of [`poll_delivery`](Self::poll_delivery) to etcd's response.
    pub(crate) fn output(&self, delivery: Delivery) -> WatchOutput {
        let Delivery::Events { watch_id, revision, events, fragment, .. } = delivery else {
            let (revision, response) = control_response(delivery);
            return WatchOutput::Control(WatchResponse { header: Some(self.core.header(revision)), ..response });
        };
        WatchOutput::Events { header: self.core.header(revision), watch_id, fragment, events }
    }
}

fn record_refusal(core: &Core, route: &'static str, client: &Client, range: &KeyRange) {
    core.limits.record_refusal(route, LimitKind::Watches.name(), client, Some(&logged(range).text()));
}

fn logged(range: &KeyRange) -> LoggedRange {
    match range {
        KeyRange::Single(key) | KeyRange::From(key) => LoggedRange::new(key, &[]),
        KeyRange::Bounded { start, end } => LoggedRange::new(start, end),
    }
}

/// Converts a create request for the hub. As in etcd, an empty key means "\0", so an empty key with the range end "\0"
/// covers all keys.
fn watch_spec(request: WatchCreateRequest) -> WatchSpec {
    let filters = |kind: FilterType| request.filters.contains(&(kind as i32));
    let (no_put, no_delete) = (filters(FilterType::Noput), filters(FilterType::Nodelete));
    let key: &[u8] = if request.key.is_empty() { b"\0" } else { &request.key };
    WatchSpec {
        // The keys are copied, so that the watch does not keep the buffer of the request in memory.
        range: KeyRange::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end)),
        start_revision: request.start_revision,
        progress_notify: request.progress_notify,
        no_put,
        no_delete,
        prev_kv: request.prev_kv,
        fragment: request.fragment,
        watch_id: request.watch_id,
    }
}

/// Returns the revision for the header, and the response without a header.
fn control_response(delivery: Delivery) -> (i64, WatchResponse) {
    match delivery {
        Delivery::Created { watch_id, revision } => {
            (revision, WatchResponse { watch_id, created: true, ..Default::default() })
        }
        Delivery::Progress { watch_id, revision } => (revision, WatchResponse { watch_id, ..Default::default() }),
        Delivery::Refused { revision, reason } => {
            let response = WatchResponse {
                watch_id: NO_WATCH_ID,
                created: true,
                canceled: true,
                cancel_reason: reason,
                ..Default::default()
            };
            (revision, response)
        }
        Delivery::Canceled { watch_id, revision, compact_revision, reason, .. } => {
            let response = WatchResponse {
                watch_id,
                canceled: true,
                compact_revision,
                cancel_reason: reason,
                ..Default::default()
            };
            // As in etcd, the response for a watch that was canceled by a compaction contains only the compact
            // revision.
            (if compact_revision == 0 { revision } else { 0 }, response)
        }
        Delivery::Events { watch_id, revision, .. } => (revision, WatchResponse { watch_id, ..Default::default() }),
    }
}
