//! Drives a watch session for every front end: passes on requests, reserves memory, encodes deliveries, and finishes
//! at a shutdown.
//!
//! A delivery is encoded only when the connection can take it, so a slow client delays only its own stream.

use std::{
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::{Duration, Instant},
};

use bytes::{Buf as _, BufMut as _};
use futures_util::{StreamExt as _, stream};
use tokio::task::yield_now;

use super::{
    call::Call,
    lag::{EVENT_AGE_MAX, Lag},
    stream::Requests,
};
use crate::{
    api::{
        codec::{shared_text::SharedText, watch_encoder::WatchEncoder},
        connection::connections::Connection,
        listen::budget::{Grant, uncounted_bytes_max},
    },
    base::{error::ApiError, proto::etcdserverpb::WatchRequest},
    service::{Caller, ResponseStream, WatchSession},
    store::{
        limits::Hold,
        mvcc::Selection,
        watch::{Delivery, WatchSpec},
    },
};

/// The delivery of a change of this key panics.
#[cfg(test)]
pub(crate) const PANICKING_KEY: &str = "panic-in-a-watch";

/// The client of a call, which can open watches after the call has ended.
#[derive(Clone)]
pub(crate) struct Watcher {
    pub(crate) connection: Arc<Connection>,
    pub(crate) caller: Caller,
    route: &'static str,
    requires_leader: bool,
    pub(crate) uncounted_bytes_max: usize,
}

impl Watcher {
    /// Returns the client of a call. Fails at a limit on streams.
    pub(crate) fn of(call: &mut Call) -> Result<Watcher, ApiError> {
        call.begin_waiting()?;
        Ok(Watcher {
            connection: Arc::clone(&call.connection),
            caller: call.caller.clone(),
            route: call.record.route(),
            requires_leader: call.requires_leader,
            uncounted_bytes_max: uncounted_bytes_max(call.version),
        })
    }

    /// Makes the sessions end without a leader if `is_required` is true, even if the call has not asked for that.
    pub(crate) fn or_requiring_leader(self, is_required: bool) -> Watcher {
        Watcher { requires_leader: self.requires_leader || is_required, ..self }
    }

    /// Takes the memory for a watch that is created later. Fails at the limit on watches.
    pub(crate) fn reserve(&self, spec: &WatchSpec, selection: Option<&Selection>) -> Result<Hold, ApiError> {
        let service = &self.connection.api().services.watch;
        service.reserve(spec, selection, &self.caller, self.connection.peer(), self.route).ok_or_else(|| {
            self.connection.note_refused_watch();
            ApiError::TooManyRequests
        })
    }

    /// Opens a session without watches.
    pub(crate) fn open<E: WatchEncoder>(&self, encoder: E) -> Watch<E> {
        let (connection, uncounted_bytes_max) = (Arc::clone(&self.connection), self.uncounted_bytes_max);
        let service = &connection.api().services.watch;
        let mut session = service.open(self.caller.clone(), self.requires_leader, Some(connection.peer()));
        session.route = self.route;
        Watch {
            session,
            connection,
            encoder,
            has_requests: true,
            must_yield: false,
            was_awaited: false,
            uncounted_bytes_max,
            memory: None,
            lag: None,
        }
    }
}

/// A watch session with the encoder of its client.
pub(crate) struct Watch<E> {
    pub(crate) session: WatchSession,
    pub(crate) connection: Arc<Connection>,
    encoder: E,
    /// False after the client's last request.
    has_requests: bool,
    /// True after a delivery of history. More is always ready, and would delay the live watches of the thread.
    must_yield: bool,
    /// True if the connection had to wait for the delivery that is encoded next.
    was_awaited: bool,
    uncounted_bytes_max: usize,
    /// Memory for the next delivery, and the size of that delivery in bytes.
    memory: Option<(Grant, usize)>,
    /// `None` while the events are on time.
    lag: Option<Box<Lag>>,
}

impl<E: WatchEncoder> Watch<E> {
    /// Waits for the next delivery, and handles requests meanwhile. A watch always ends with an error. Cancel safe.
    pub(crate) async fn next(&mut self, requests: &mut impl Requests<WatchRequest>) -> Result<Delivery, ApiError> {
        if let Some(lag) = &mut self.lag {
            let now = Instant::now();
            lag.ask(now, self.connection.responsiveness().sample(now));
        }
        if std::mem::take(&mut self.must_yield) {
            yield_now().await;
        }
        let connection = Arc::clone(&self.connection);
        loop {
            let mut has_waited = false;
            let takes_requests = self.has_requests && self.session.takes_requests();
            let is_finishing = self.session.is_finishing();
            // A delivery stays in the queue of the session until its memory is reserved.
            let delivery = poll_fn(|context| match self.unreserved_bytes() {
                Some(bytes) => Poll::Ready(Err(bytes)),
                None => {
                    let polled = self.session.poll_delivery(context);
                    has_waited |= polled.is_pending();
                    polled.map(Ok)
                }
            });
            tokio::select! {
                delivery = delivery => match delivery {
                    Ok(delivery) => {
                        connection.check_served()?;
                        self.was_awaited = has_waited;
                        return delivery.ok_or_else(|| self.failure());
                    }
                    // Boxed, because every idle watch holds this future.
                    Err(bytes) => Box::pin(self.reserve(bytes)).await?,
                },
                request = requests.next(), if takes_requests => match request? {
                    Some(request) => self.session.receive(request),
                    None => self.has_requests = false,
                },
                () = connection.api().watches_end.cancelled(), if !is_finishing => self.session.finish(),
            }
        }
    }

    /// Returns the error that has ended the session.
    fn failure(&self) -> ApiError {
        let error = self.session.failure().unwrap_or(ApiError::Stopped);
        if error == ApiError::TooManyRequests {
            self.connection.note_refused_watch();
        }
        error
    }

    /// Returns the next delivery if it is ready, so that a front end can write several together.
    pub(crate) fn try_next(&mut self) -> Option<Delivery> {
        if self.must_yield || self.unreserved_bytes().is_some() { None } else { self.session.try_delivery() }
    }

    /// Returns the size of the next delivery if this stream needs memory for it, and has reserved none yet. Streams share
    /// the text of live events, but each reads its own history.
    fn unreserved_bytes(&self) -> Option<usize> {
        let (batch_bytes, is_live) = self.session.peek();
        let reserved_bytes = self.memory.as_ref().map_or(self.uncounted_bytes_max, |(_, bytes)| *bytes);
        // Near the limit, even a shared text waits for memory.
        (batch_bytes > reserved_bytes && (!is_live || self.is_near_limit())).then_some(batch_bytes)
    }

    fn is_near_limit(&self) -> bool {
        self.connection.api().memory_account.is_near_limit()
    }

    async fn reserve(&mut self, bytes: usize) -> Result<(), ApiError> {
        // Waiting for memory while holding some could block other streams.
        self.memory = None;
        // Watchers that do not read must not take the little that requests then have.
        let account = if self.is_near_limit() { self.connection.long_answers() } else { self.connection.account() };
        // Memory for the events, and for the message that contains them.
        let mut memory = account.take(bytes.saturating_mul(2)).await?;
        memory.hold_by_client(account);
        self.memory = Some((memory, bytes));
        // Clients hold the memory that the stream has waited for, so a pause of the writes would not shorten the wait.
        if let Some(lag) = &mut self.lag {
            let now = Instant::now();
            lag.ask_again(now, self.connection.responsiveness().sample(now));
        }
        Ok(())
    }

    /// Encodes a delivery. A large one holds its memory until the client has read it.
    pub(crate) fn encode(&mut self, delivery: Delivery) -> Result<SharedText, ApiError> {
        #[cfg(test)]
        if let Delivery::Events { events, .. } = &delivery {
            assert!(events.iter().all(|event| event.record.kv.key != PANICKING_KEY), "a test has asked for this panic");
        }
        match &delivery {
            Delivery::Events { applied_at: Some(applied_at), events, .. } => {
                self.note_live(*applied_at, events.memory_bytes())
            }
            Delivery::Events { applied_at: None, watch_id, events, .. } => {
                self.note_history(*watch_id, events.memory_bytes())
            }
            _ => {}
        }
        self.was_awaited = false;
        let text = self.encoder.encode(&self.session, delivery)?;
        let bytes = text.remaining();
        Ok(match self.memory.take() {
            Some((mut memory, _)) => {
                memory.resize(bytes);
                memory.hold_by_client(self.connection.account());
                text.holding(memory)
            }
            None if bytes > self.uncounted_bytes_max => {
                text.holding(self.connection.control().note_unread_events(bytes as u64))
            }
            None => text,
        })
    }

    /// Measures the age of live events, and reports them if they are late because of the member.
    fn note_live(&mut self, applied_at: Instant, bytes: usize) {
        let now = Instant::now();
        let age = now.saturating_duration_since(applied_at);
        self.connection.api().metrics.watch_delivery_duration.observe(age.as_secs_f64());
        if age <= EVENT_AGE_MAX && self.lag.as_ref().is_none_or(|lag| lag.is_settled()) {
            self.lag = None;
        } else if self.update_lag(Some(applied_at), age, now) && age > EVENT_AGE_MAX {
            self.connection.api().services.core.write_pacer.report_late(age, bytes);
        }
    }

    /// Reports history as late only if the member has made a live watch fall behind.
    fn note_history(&mut self, watch_id: i64, bytes: usize) {
        self.must_yield = true;
        let is_client_slow = self.lag.as_ref().is_some_and(|lag| lag.is_client_slow());
        let late_since = self.session.fell_behind_at(watch_id);
        let late_since =
            late_since.filter(|_| !is_client_slow && self.update_lag(None, Duration::ZERO, Instant::now()));
        let pacer = &self.connection.api().services.core.write_pacer;
        match late_since {
            Some(since) => pacer.report_late(since.elapsed(), bytes),
            None => pacer.report_resumed(bytes),
        }
    }

    /// Records a delivery. Returns true if the stream has mostly waited for the member.
    fn update_lag(&mut self, applied_at: Option<Instant>, age: Duration, now: Instant) -> bool {
        let sample = self.connection.responsiveness().sample(now);
        let lag = self.lag.get_or_insert_with(|| Box::new(Lag::new(age, self.was_awaited, now, sample)));
        lag.take(applied_at, now, sample);
        lag.is_due_to_member()
    }

    /// Encodes a delivery, and appends further small ones that are ready. Each frame costs both sides more than a small
    /// message.
    fn encode_frame(&mut self, delivery: Delivery) -> Result<SharedText, ApiError> {
        let (mut last, mut earlier) = (self.encode(delivery)?, Vec::new());
        while E::SHARES_FRAMES
            && earlier.len() + last.remaining() < self.uncounted_bytes_max
            && (1..=self.uncounted_bytes_max).contains(&self.session.peek().0)
            && let Some(delivery) = self.try_next()
        {
            earlier.put(std::mem::replace(&mut last, self.encode(delivery)?));
        }
        if earlier.is_empty() {
            return Ok(last);
        }
        earlier.put(last);
        Ok(earlier.into())
    }

    /// Returns the encoded deliveries.
    pub(crate) fn serve(self, requests: impl Requests<WatchRequest> + 'static) -> ResponseStream<SharedText> {
        let texts = stream::unfold(Box::new((self, requests)), |mut state| async move {
            let (watch, requests) = &mut *state;
            let text = watch.next(requests).await.and_then(|delivery| watch.encode_frame(delivery));
            Some((text, state))
        });
        texts.boxed()
    }
}
