//! The steps of a call, in every front end: metering, options, credentials, deadline, memory, the guard against a
//! shutdown, stage times, and the log record.
//!
//! A step that every call needs belongs in [`Call::admit`] or [`Call::finish`], or in both [`Call::execute`] and
//! [`Call::write`].

use std::sync::Arc;

use axum::{body::Body, extract::Request, http::request::Parts, response::Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body::Body as _;
use hyper::{
    HeaderMap, StatusCode, Version,
    header::{EXPECT, HeaderName, HeaderValue},
};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    admission::Admission,
    messages::{Response as _, Unary},
};
use crate::{
    api::{
        codec::{compression::Reserved, reply::add_advice},
        connection::{
            connections::{self, Connection},
            exchange::Exchange,
            state::Api,
        },
        listen::budget::{Grant, Memory, uncounted_bytes_max},
        request::{FrontEnd, credentials, digests, options::CallOptions},
        telemetry::{
            meter::{CallMeter, Meter},
            record::CallRecord,
        },
    },
    base::{
        error::ApiError,
        metrics::{Stage, StageTimes},
    },
    service::{Caller, Count, IdempotencyKey, UnaryResponse, Write, WriteResult},
    store::{
        apply::Reservation,
        limits::{IDEMPOTENCY_LIMIT, LimitKind},
    },
};

/// Prefix of the routes of gRPC's health probes.
const PROBE_ROUTES: &str = "/grpc.health.";

const REPLAYED_HEADER: HeaderName = HeaderName::from_static("idempotent-replayed");

/// Maximum number of headers of a call. Many small ones take much more memory than their size.
const HEADERS_MAX: usize = 256;

/// The handler of a request of this size panics.
#[cfg(test)]
pub(crate) const PANICKING_REQUEST_BYTES: usize = 100_003;

/// The pending result of a step that borrows its call.
pub(crate) type Step<'a, T> = BoxFuture<'a, Result<T, ApiError>>;

/// A call in progress. If it is dropped before [`Call::finish`], it counts as cancelled.
pub(crate) struct Call {
    pub(crate) connection: Arc<Connection>,
    pub(crate) caller: Caller,
    pub(crate) record: CallRecord,
    pub(crate) memory: Memory,
    /// True if a stream must end when this member has no leader.
    pub(super) requires_leader: bool,
    is_probe: bool,
    pub(super) count: Count,
    pub(super) front_end: FrontEnd,
    pub(super) version: Version,
    pub(super) deadline: Option<Instant>,
    /// `None` once a stream has taken over the metrics.
    pub(super) meter: Option<CallMeter>,
    /// Guard that keeps watches open during a shutdown, until they can deliver the writes of this call.
    guard: Option<TaskTrackerToken>,
    pub(super) admission: Admission,
    write: Option<AppliedWrite>,
    /// True if the result is that of an earlier request with the same idempotency key.
    is_replayed: bool,
}

/// The last write of a call.
struct AppliedWrite {
    revision: i64,
    stages: Box<StageTimes>,
    /// Memory of a large response, until the budget of requests counts it.
    reservation: Option<Reservation>,
}

/// Runs a call over HTTP. `handle` decodes the request and encodes the response, and `fail` encodes an error.
pub(crate) fn serve(
    mut call: Call,
    request: Request,
    handle: impl for<'a> FnOnce(&'a mut Call, Parts, Body) -> Step<'a, Response>,
    fail: impl FnOnce(&Call, &ApiError) -> Response,
) -> impl Future<Output = Response> {
    let (head, body) = request.into_parts();
    // The future of an `async fn` would hold the call and the request twice.
    async move {
        let result = match call.admit(&head.headers).await {
            Ok(()) => within(call.deadline, handle(&mut call, head, body)).await,
            Err(error) => Err(error),
        };
        let result = match result {
            // Authentication may have been disabled while an anonymous read waited for the leader.
            Ok(_)
                if call.caller.token.is_none()
                    && let Err(refusal) = call.check_served() =>
            {
                Err(refusal)
            }
            Ok(response) => call.reserve_for(response).await,
            Err(error) => Err(error),
        };
        let (mut response, error) = match result {
            Ok(response) => (response, None),
            Err(error) => (fail(&call, &error), Some(error)),
        };
        if let Some(error @ ApiError::TooManyRequests) = &error {
            add_advice(response.headers_mut(), call.advice(error));
        }
        if call.is_replayed && error.as_ref().is_none_or(ApiError::is_refusal) {
            response.headers_mut().insert(REPLAYED_HEADER, HeaderValue::from_static("true"));
        }
        call.finish(response.status(), error.as_ref());
        response
    }
}

/// Returns the credentials of a client. Other members are asked for a token that this member does not know yet.
pub(crate) async fn identify(connection: &Connection, front_end: FrontEnd, headers: &HeaderMap) -> Caller {
    let mut caller = credentials::of(front_end, headers, connection.certificate_name());
    caller.client_key = connections::share(connection);
    let services = &connection.api().services;
    if let Some(token) = &caller.token {
        services.auth.wait_for_key(token).await;
    }
    if let Some(token) = &caller.token
        && services.has_peers()
        && credentials::without_scheme(token, "Basic ").is_none()
        && services.auth.needs_lookup(token)
    {
        Box::pin(services.auth.look_up(token)).await;
    }
    caller
}

/// Waits for a result, at most until the client's deadline.
pub(crate) async fn within<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    match deadline {
        None => work.await,
        Some(deadline) => timeout_at(deadline, work).await.unwrap_or(Err(ApiError::DeadlineExceeded)),
    }
}

impl Call {
    /// Counts the start of a call, and begins its log record.
    pub(crate) fn begin(front_end: FrontEnd, meter: &Arc<Meter>, exchange: Exchange, request: &Request) -> Call {
        let Exchange { connection, arrival, slot } = exchange;
        let endpoint = (arrival.method(), meter.route());
        Call {
            record: connection.api().call_log.begin(endpoint, arrival.at(), request.headers()),
            memory: Memory::new(connection.account()),
            meter: Some(meter.start(arrival)),
            version: request.version(),
            caller: Caller::default(),
            requires_leader: false,
            is_probe: front_end == FrontEnd::Grpc && meter.route().starts_with(PROBE_ROUTES),
            count: Count::Exact,
            deadline: None,
            guard: None,
            admission: Admission::new(slot),
            write: None,
            is_replayed: false,
            connection,
            front_end,
        }
    }

    /// Reads the options and the credentials of the client.
    pub(crate) async fn admit(&mut self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.check_served()?;
        let api = self.connection.api();
        if headers.len() > HEADERS_MAX {
            return Err(ApiError::LimitExceeded(format!("it has more than {HEADERS_MAX} headers")));
        }
        self.admission.check(headers)?;
        let CallOptions { timeout, requires_leader, omits_count, is_brief } =
            CallOptions::read(self.front_end, headers)?;
        if requires_leader && !api.services.has_leader() {
            return Err(ApiError::NoLeader);
        }
        self.requires_leader = requires_leader;
        self.count = if omits_count { Count::Omitted } else { Count::Exact };
        self.admission.is_brief = is_brief;
        self.deadline = timeout.map(|timeout| Instant::from_std(self.record.began()) + timeout);
        let caller = async {
            let mut caller = identify(&self.connection, self.front_end, headers).await;
            if self.front_end == FrontEnd::Kv {
                api.logins.log_in(&api.services.auth, headers, &mut caller).await?;
            }
            Ok(caller)
        };
        self.caller = within(self.deadline, caller).await?;
        Ok(())
    }

    /// Applies the rule for who is served. Probes are exempt.
    fn check_served(&self) -> Result<(), ApiError> {
        if self.is_probe { Ok(()) } else { self.connection.check_served() }
    }

    pub(crate) fn api(&self) -> &Api {
        self.connection.api()
    }

    /// Returns [`Api::own_error`] for the client of this call.
    pub(crate) fn own_error<'e>(&self, error: &'e ApiError) -> &'e ApiError {
        self.api().own_error(&self.caller, error)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Fails if the client's deadline has passed.
    pub(crate) fn check_deadline(&self) -> Result<(), ApiError> {
        let has_passed = self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        if has_passed { Err(ApiError::DeadlineExceeded) } else { Ok(()) }
    }

    /// Reads the whole body of a request, and checks it against the checksums in the headers.
    pub(crate) async fn read_body(&mut self, headers: &HeaderMap, body: Body) -> Result<Bytes, ApiError> {
        let api = self.connection.api();
        let upload = self.connection.begin_upload();
        let body = api.limits.read_body(body, headers.contains_key(EXPECT), &mut self.memory).await?;
        drop(upload);
        api.metrics.client_received_bytes.inc_by(body.len() as u64);
        self.request_received(body.len())?;
        if digests::are_present(headers) {
            digests::check(headers, &body)?;
        }
        Ok(body)
    }

    /// Waits until the request may use `bytes` in total for its parsed form.
    pub(crate) async fn reserve_parsed(&mut self, bytes: usize) -> Result<(), ApiError> {
        self.memory.reserve(bytes).await
    }

    /// Accepts a complete request, unless the member shuts down. Only such a request delays a shutdown: a slow upload
    /// must not.
    pub(crate) fn request_received(&mut self, bytes: usize) -> Result<(), ApiError> {
        #[cfg(test)]
        assert_ne!(bytes, PANICKING_REQUEST_BYTES, "a test has asked for this panic");
        self.record.body_received(bytes);
        self.check_served()?;
        self.accept()
    }

    /// Like [`Call::request_received`], for a request that is complete with its headers.
    pub(crate) fn request_has_no_body(&mut self) -> Result<(), ApiError> {
        // Only the check of a token can have taken time.
        match self.caller.token {
            Some(_) => self.record.body_received(0),
            None => self.record.request_needs_no_reading(),
        }
        self.accept()
    }

    fn accept(&mut self) -> Result<(), ApiError> {
        self.check_deadline()?;
        self.guard = Some(self.api().begin_call()?);
        Ok(())
    }

    /// Waits for other clients, until the member shuts down.
    pub(crate) async fn wait<T>(&self, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        self.api().shutting_down.run_until_cancelled(work).await.unwrap_or(Err(ApiError::Stopped))
    }

    /// Passes a request to its service.
    pub(crate) async fn execute<R: Unary>(&mut self, request: R) -> Result<R::Response, ApiError> {
        request.check_conditions()?;
        self.record.request_parsed();
        request.describe(&mut self.record);
        let may_wait = !R::WAITS_FOR_CLIENTS || self.begin_lock_wait();
        self.memory.reserve(request.response_memory(&self.connection.api().services)).await?;
        let services = if may_wait { &self.api().services } else { &self.api().services_without_waiting };
        let execution = request.execute(services, &self.caller);
        let answer = if R::WAITS_FOR_CLIENTS { self.wait(execution).await? } else { execution.await? };
        let revision = answer.response.header().map(|header| header.revision);
        Ok(self.executed(answer, revision))
    }

    /// Like [`Call::execute`], for a write of `/kv`.
    pub(crate) async fn write(&mut self, write: Write, key: Option<IdempotencyKey>) -> Result<WriteResult, ApiError> {
        self.record.request_parsed();
        self.record.write(&write);
        let kv = &self.connection.api().services.kv;
        self.memory.reserve(kv.write_memory(&write)).await?;
        let answer = match key {
            None => kv.write(&self.caller, write).await?,
            // Boxed to keep the future of a plain put small.
            Some(key) => Box::pin(kv.write_once(&self.caller, write, key)).await?,
        };
        self.is_replayed = answer.response.is_replayed;
        let revision = answer.response.revision;
        Ok(self.executed(answer, Some(revision)))
    }

    /// Like [`Call::execute`], for any other request that is no RPC.
    pub(crate) async fn run<T>(
        &mut self,
        execution: impl Future<Output = Result<UnaryResponse<T>, ApiError>>,
    ) -> Result<T, ApiError> {
        self.record.request_parsed();
        let answer = execution.await?;
        Ok(self.executed(answer, Some(self.api().services.kv.revision())))
    }

    fn executed<T>(&mut self, answer: UnaryResponse<T>, revision: Option<i64>) -> T {
        self.record.executed_at(std::time::Instant::now(), revision);
        if let Some(stages) = answer.stages {
            let revision = revision.unwrap_or(0);
            let reservation = answer.memory.filter(|reserved| reserved.bytes() > self.memory.bytes() as u64);
            self.write = Some(AppliedWrite { revision, stages, reservation });
        }
        answer.response
    }

    /// Returns an encoded response that holds its memory until the client has read it.
    pub(crate) async fn hold(&mut self, response: Vec<u8>) -> Result<Bytes, ApiError> {
        Ok(match self.reserve_response(response.len()).await? {
            Some(grant) => grant.attach_response(response, self.connection.account()),
            None => response.into(),
        })
    }

    /// Adds its memory to a response, unless it is a stream.
    async fn reserve_for(&mut self, mut response: Response) -> Result<Response, ApiError> {
        if let Some(bytes) = response.body().size_hint().exact()
            && let Some(grant) = self.reserve_response(usize::try_from(bytes).unwrap_or(usize::MAX)).await?
        {
            response.extensions_mut().insert(Reserved(Arc::new(grant)));
        }
        Ok(response)
    }

    /// Returns the memory for a complete response, or `None` if the response is too small to be counted.
    async fn reserve_response(&mut self, bytes: usize) -> Result<Option<Grant>, ApiError> {
        self.record.set_response_bytes(bytes);
        let grant = match self.memory.take_grant() {
            None if bytes > uncounted_bytes_max(self.version) => self.connection.account().take(bytes).await.map(Some),
            grant => Ok(grant),
        };
        let Some(write) = &mut self.write else { return grant };
        write.reservation = None;
        // The error of the budget would tell the client that its write was refused.
        grant.map_err(|_| ApiError::AnswerDropped { revision: write.revision })
    }

    /// Counts the HTTP response of a WebSocket, whose call continues after the handshake.
    pub(crate) fn upgrade(&mut self) {
        if let Some(meter) = &mut self.meter {
            meter.count_response(StatusCode::SWITCHING_PROTOCOLS);
        }
    }

    /// Measures the duration of the call from now on. A WebSocket can be open long before its request arrives.
    pub(crate) fn restart(&mut self) {
        self.record.restart();
        if let Some(meter) = &mut self.meter {
            meter.restart();
        }
    }

    /// Records the result and the duration of the call. A stream records its own when it ends.
    pub(crate) fn finish(mut self, mut status: StatusCode, error: Option<&ApiError>) {
        self.record.set_result(error);
        if matches!(error, Some(ApiError::TooManyLeases(_))) {
            self.admission.refused_by = LimitKind::Leases.name().into();
            self.record_refusal();
        }
        if error == Some(&ApiError::IdempotencyTableFull) {
            self.admission.refused_by = IDEMPOTENCY_LIMIT.into();
            self.record_refusal();
        }
        if error == Some(&ApiError::TooManyRequests) {
            self.record_refusal();
            // gRPC sends its errors with status 200.
            status = if status == StatusCode::OK { StatusCode::TOO_MANY_REQUESTS } else { status };
        }
        if let Some(AppliedWrite { stages, .. }) = self.write.take() {
            let metrics = &self.connection.api().metrics;
            let now = metrics.time.now();
            metrics.stages.of(Stage::Respond).observe_at(now, now.saturating_sub(stages.applied_at));
            self.record.set_write_stages(stages);
        }
        if let Some(meter) = &mut self.meter {
            // Without a leader, a call also waits for the cluster.
            let has_leader = || self.connection.api().services.has_leader();
            meter.set_result(error, self.admission.is_waiting && has_leader());
            meter.count_response(status);
            self.record.set_end(meter.observe_duration());
            if self.front_end == FrontEnd::Kv && !self.admission.is_waiting {
                meter.observe_like_rpc(&self.connection.api().metrics);
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.record.end(&self.api().call_log, || self.client());
    }
}
