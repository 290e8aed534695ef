//! A request with everything that its handler needs, and the reads and responses that handlers share.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{
    Method, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, ETAG, EXPECT, HeaderMap, HeaderName, HeaderValue,
        X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};
use serde::Serialize;
use tokio::time::interval;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    parameters::Parameters,
    problem::{Failure, bad_request, unavailable},
};
use crate::{
    api::{
        json::reply,
        request::{credentials, digests, options::CallOptions},
        server::{
            budget::Memory,
            connections::{self, Connection},
        },
        state::Api,
        telemetry::{meter::Call, record::CallRecord},
    },
    apply::Reservation,
    error::ApiError,
    proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    service::{Caller, RangeRead, UnaryResponse, read_error},
};

/// Header with the current revision of the store.
const REVISION_HEADER: HeaderName = HeaderName::from_static("revgate-revision");

/// Headers that prevent browsers from running values as scripts, and make caches check for changes.
pub(super) const SAFE_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
];

/// A request whose URL and headers were read.
pub(super) struct Context<'a, 'r> {
    pub(super) connection: &'a Arc<Connection>,
    pub(super) head: &'a Parts,
    pub(super) caller: Caller,
    pub(super) parameters: Parameters,
    /// Time until the deadline of the client, if it has one.
    pub(super) remaining: Option<Duration>,
    /// True if a watch must end when this member has no leader.
    pub(super) requires_leader: bool,
    pub(super) record: &'a mut CallRecord<'r>,
    /// Metrics of the call. A handler that streams its response takes this value.
    pub(super) call: &'a mut Option<Call>,
    pub(super) memory: Memory<'a>,
    /// Guard that keeps watches open during a shutdown until they have delivered the writes of this call.
    call_guard: Option<TaskTrackerToken>,
    /// Memory reserved for the message of a large response. Held until the response is complete.
    _message_memory: Option<Reservation>,
}

impl<'a, 'r> Context<'a, 'r> {
    pub(super) fn new(
        connection: &'a Arc<Connection>,
        head: &'a Parts,
        parameters: Parameters,
        CallOptions { timeout: remaining, requires_leader }: CallOptions,
        (record, call): (&'a mut CallRecord<'r>, &'a mut Option<Call>),
    ) -> Result<Context<'a, 'r>, Failure> {
        let mut caller = credentials::of_request(&head.headers, connection.certificate_name());
        caller.client_key = connections::share(connection);
        let memory = Memory::new(connection.account());
        let call_guard = Some(begin_call(connection.api())?);
        Ok(Context {
            connection,
            head,
            caller,
            parameters,
            remaining,
            requires_leader,
            record,
            call,
            memory,
            call_guard,
            _message_memory: None,
        })
    }

    pub(super) fn api(&self) -> &'a Api {
        self.connection.api()
    }

    pub(super) fn method(&self) -> &'a Method {
        &self.head.method
    }

    pub(super) fn headers(&self) -> &'a HeaderMap {
        &self.head.headers
    }

    /// Reads the whole request body.
    pub(super) async fn read_body(&mut self, body: Body) -> Result<Bytes, Failure> {
        let api = self.api();
        let waits_for_continue = self.headers().contains_key(EXPECT);
        // A slow upload must not delay a shutdown.
        self.call_guard = None;
        let body = api.limits.read_body(body, waits_for_continue, &mut self.memory).await?;
        api.metrics.client_received_bytes.inc_by(body.len() as u64);
        self.record.body_received(body.len());
        digests::check(self.headers(), &body)?;
        self.call_guard = Some(begin_call(api)?);
        Ok(body)
    }

    /// Fails if a write that takes no body has one. The client may believe that the body limits the write.
    pub(super) async fn refuse_body(&mut self, body: Body) -> Result<(), Failure> {
        if self.read_body(body).await?.is_empty() {
            return Ok(());
        }
        Err(bad_request("This request takes no body. To set a value, use PUT. For conditions, use If-Match."))
    }

    /// Waits for a change or a lock. Regularly uses the client's token, so that the token does not expire.
    pub(super) async fn stay_logged_in<T>(&self, wait: impl Future<Output = T>) -> T {
        let auth = &self.api().services.auth;
        let Some(ttl) = auth.token_ttl().filter(|_| self.caller.token.is_some()) else { return wait.await };
        let mut uses = interval(ttl / 2);
        let mut wait = pin!(wait);
        loop {
            tokio::select! {
                outcome = &mut wait => return outcome,
                _ = uses.tick() => auth.is_known(&self.caller),
            };
        }
    }

    /// Reads one key. Returns the current revision of the store as well.
    pub(super) async fn read_key(&mut self, request: RangeRequest) -> Result<(i64, Option<KeyValue>), Failure> {
        self.record.range(&request);
        let read = self.api().services.kv.range(&self.caller, &request).await?;
        let RangeRead { header, mut cursor, mut timer, .. } = read;
        let (began, mut found) = (Instant::now(), None);
        let outcome = cursor.next_chunk(1, &mut |kv| found = Some(kv.to_owned()));
        timer.end(began, outcome.is_ok());
        outcome.map_err(read_error)?;
        self.record.request_executed();
        self.record.set_revision(Some(&header));
        self.memory.reserve(found.as_ref().map_or(0, |kv| kv.value.len())).await?;
        Ok((header.revision, found))
    }

    /// Records that the request was executed, and returns the message of its response.
    pub(super) fn complete<T>(&mut self, response: UnaryResponse<T>) -> T {
        self.record.request_executed();
        if let Some(stages) = response.stages {
            self.record.set_write_stages(stages);
        }
        self._message_memory = response.memory;
        response.response
    }

    /// Returns a response whose body holds the reserved memory until the client has read it.
    pub(super) fn respond(
        self,
        content_type: HeaderValue,
        body: impl AsRef<[u8]> + Into<Bytes> + Send + 'static,
        revision: i64,
    ) -> Response {
        let mut response = reply::holding(content_type, body, self.memory.into_grant(), self.connection.account());
        response.headers_mut().insert(REVISION_HEADER, revision.into());
        response.headers_mut().extend(SAFE_HEADERS);
        response
    }

    /// Returns a JSON response.
    pub(super) fn json(self, status: StatusCode, body: &impl Serialize, revision: i64) -> Result<Response, Failure> {
        let mut text = serde_json::to_vec(body).map_err(|error| ApiError::Internal(error.to_string()))?;
        text.push(b'\n');
        let mut response = self.respond(HeaderValue::from_static("application/json"), text, revision);
        *response.status_mut() = status;
        Ok(response)
    }
}

fn begin_call(api: &Api) -> Result<TaskTrackerToken, Failure> {
    api.begin_call().map_err(|error| unavailable(error.to_string()))
}

/// Adds the entity tag of a key, which is the revision of its last change.
pub(super) fn set_etag(response: &mut Response, revision: i64) {
    let tag = HeaderValue::from_str(&format!("\"{revision}\"")).expect("a number is a valid header value");
    response.headers_mut().insert(ETAG, tag);
}
