//! State that all connections share.

use std::{io, sync::Arc, time::Duration};

use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use crate::{
    api::{
        listen::{budget::Budget, panics::contain},
        request::{access::Access, limits::Limits, login::Logins},
        telemetry::{
            meter::{Meter, OpenStreams},
            record::CallLog,
        },
    },
    base::{
        background,
        config::Transport,
        error::ApiError,
        memory::{HTTP2_REQUESTS_MAX, MemoryAccount},
        metrics::Metrics,
    },
    service::{Caller, FairSemaphore, Services},
};

/// Default maximum number of open requests on one HTTP/2 connection. A gRPC client uses a single connection, with an
/// open request for each lock that it waits for.
const HTTP2_STREAMS_DEFAULT: u32 = 2_000;

/// State that all connections share.
#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) services: Services,
    /// The services for a request for a lock that a limit does not allow to wait.
    pub(crate) services_without_waiting: Services,
    pub(crate) metrics: Metrics,
    pub(crate) limits: Limits,
    /// Logs and traces calls.
    pub(crate) call_log: CallLog,
    /// Rules for requests of browsers.
    pub(crate) access: Access,
    /// Tokens of clients that send a password with each request to the plain HTTP API.
    pub(crate) logins: Logins,
    /// Cancelled when the member begins to shut down: nothing new begins, and calls that wait for other clients end.
    pub(crate) shutting_down: CancellationToken,
    /// Calls that may still write. During a shutdown, watches stay open until all of these calls have ended.
    pub(crate) calls: TaskTracker,
    /// Cancelled when no call can write any more: watches end once they have delivered everything.
    pub(crate) watches_end: CancellationToken,
    /// Limits how many long range responses are written at once, so that CPU time remains for other requests.
    pub(crate) long_response_permits: FairSemaphore,
    pub(crate) memory_account: Arc<MemoryAccount>,
    /// Memory for large requests and for responses that are not sent in pieces.
    pub(crate) budget: Budget,
    /// Memory for range responses that are sent in pieces.
    pub(crate) long_answers_budget: Budget,
    /// Interval between pings to a client.
    pub(crate) ping_interval: Duration,
    /// If a client answers no pings or reads no data for this long, its connection is closed.
    pub(crate) stall_timeout: Duration,
    /// Cancelled when the shutdown timeout expires: the remaining connections are closed at once.
    pub(crate) abort: CancellationToken,
    /// Running tasks of listeners, connections and WebSockets.
    pub(crate) tasks: TaskTracker,
    /// Counts requests that have no route.
    pub(crate) other_requests: Arc<Meter>,
    /// Maximum number of open requests on one HTTP/2 connection.
    pub(crate) http2_streams_max: u32,
    /// Open WebSockets.
    pub(crate) sockets: OpenStreams,
    /// Open responses of JSON lines.
    pub(crate) line_streams: OpenStreams,
    /// Open gRPC streams.
    pub(crate) grpc_streams: OpenStreams,
}

impl Api {
    /// Returns the limit and the flag behind an error. Clients match etcd's texts as a whole, so the advice must travel
    /// beside the text.
    pub(crate) fn advice(&self, error: &ApiError) -> Option<String> {
        if let ApiError::DiskFull(_) = error {
            return self.services.core.history_advice(true);
        }
        if *error != ApiError::NoSpace {
            return self.limits.advice(error);
        }
        let quota = self.metrics.quota_backend_bytes.get();
        let quota = if quota > 0 { format!("{quota} bytes") } else { "unlimited".to_owned() };
        if let Some(advice) = self.services.core.history_advice(false) {
            return Some(format!("{advice}; the storage quota is {quota} (--quota-backend-bytes)"));
        }
        Some(format!(
            "the storage quota is {quota} (--quota-backend-bytes), and the keys must fit into memory: delete keys and \
             compact, or raise the limit"
        ))
    }

    /// # Errors
    /// The system has no random numbers.
    pub(crate) fn new(
        services: Services,
        metrics: Metrics,
        request_bytes_max: usize,
        streams_max: Option<u32>,
        transport: &Transport,
        call_log: CallLog,
    ) -> io::Result<Api> {
        let memory_account = Arc::clone(services.core.memory());
        Ok(Api {
            limits: Limits::new(request_bytes_max, services.kv.txn_ops_max()),
            call_log,
            access: Access::new(transport, &services.core.settings),
            logins: Logins::new()?,
            shutting_down: CancellationToken::new(),
            calls: TaskTracker::new(),
            watches_end: CancellationToken::new(),
            long_response_permits: FairSemaphore::new(background::threads_max()),
            budget: Budget::for_requests(&memory_account),
            long_answers_budget: Budget::for_responses(&memory_account),
            memory_account,
            ping_interval: transport.ping_interval,
            stall_timeout: transport.stall_timeout,
            abort: CancellationToken::new(),
            tasks: TaskTracker::new(),
            other_requests: Arc::new(Meter::new("other", &metrics)),
            http2_streams_max: streams_max.unwrap_or(HTTP2_STREAMS_DEFAULT).min(HTTP2_REQUESTS_MAX as u32),
            sockets: OpenStreams::new("websocket", &metrics),
            line_streams: OpenStreams::new("ndjson", &metrics),
            grpc_streams: OpenStreams::new("grpc", &metrics),
            services_without_waiting: services.without_waiting(),
            services,
            metrics,
        })
    }

    /// Returns the error for a route that etcd does not have. There, a token that can never work again is invalid.
    pub(crate) fn own_error<'e>(&self, caller: &Caller, error: &'e ApiError) -> &'e ApiError {
        let needs_login = *error == ApiError::AuthOldRevision && self.services.auth.is_outdated(caller);
        if needs_login { &ApiError::InvalidAuthToken } else { error }
    }

    /// Starts a further task for a connection. A panic ends only that task.
    pub(crate) fn spawn_for_client(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(contain(&self.metrics.front_end_panics, work));
    }

    /// Registers a call that may write. Watches stay open until the guard is dropped.
    pub(crate) fn begin_call(&self) -> Result<TaskTrackerToken, ApiError> {
        let call = self.calls.token();
        // A shutdown closes the tracker. Unlike `shutting_down`, it needs no lock that all threads share.
        if self.calls.is_closed() { Err(ApiError::Stopped) } else { Ok(call) }
    }
}
