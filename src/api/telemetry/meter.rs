//! Request metrics by route, method and HTTP status. RPCs also have metrics with the names of etcd's gRPC metrics, so
//! that existing dashboards work.
//!
//! The metrics of successful calls are looked up only once. A call without a response, because its client disconnected,
//! counts as cancelled. Labels come from fixed lists, never from client input.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use hyper::{Method as HttpMethod, StatusCode};
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge};

use crate::base::{
    error::{ApiError, Code},
    metrics::Metrics,
};

/// Methods that have their own label.
const METHODS: [&str; 7] = ["POST", "GET", "PUT", "DELETE", "HEAD", "OPTIONS", "CONNECT"];
pub(super) const OTHER_METHOD: &str = "other";
/// Status classes, used as labels of response times.
const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The method and arrival time of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrival {
    /// Position in [`METHODS`], or their number for another method.
    method: usize,
    at: Instant,
}

impl Arrival {
    pub(crate) fn of(method: &HttpMethod) -> Arrival {
        let method = METHODS.into_iter().position(|known| known == method.as_str()).unwrap_or(METHODS.len());
        Arrival { method, at: Instant::now() }
    }

    /// Returns the name of the method, from a fixed list.
    pub(crate) fn method(&self) -> &'static str {
        METHODS.get(self.method).unwrap_or(&OTHER_METHOD)
    }

    /// Returns the arrival time of the request.
    pub(crate) fn at(&self) -> Instant {
        self.at
    }
}

/// Metrics of one route.
#[derive(Debug)]
pub(crate) struct Meter {
    route: &'static str,
    requests: IntCounterVec,
    durations: HistogramVec,
    /// Metrics of successful responses, by method. `other` has no entry.
    successes: [Successes; METHODS.len()],
    calls: IntCounterVec,
    successful_calls: OnceLock<IntCounter>,
    /// Durations of failed and of successful calls, for a route that is not an RPC.
    call_durations: [OnceLock<Histogram>; 2],
    rpc: Option<RpcMeter>,
}

/// Metrics of the successful responses to one method. Each appears with its first use: streams, for example, are counted
/// but have no duration.
#[derive(Debug, Default)]
struct Successes {
    ok: OnceLock<IntCounter>,
    created: OnceLock<IntCounter>,
    durations: OnceLock<Histogram>,
}

/// Metrics of the gRPC method that a route stands for.
#[derive(Debug)]
struct RpcMeter {
    labels: [&'static str; 3],
    started: IntCounter,
    /// Shared by all unary routes, or by all streaming routes.
    client_requests: IntCounter,
    handled: IntCounterVec,
    handled_successfully: OnceLock<IntCounter>,
    handling: Option<HistogramVec>,
    handled_in: OnceLock<Histogram>,
    succeeded: Histogram,
    failed: Histogram,
}

impl Meter {
    /// Creates the metrics of a route that is not an RPC.
    pub(crate) fn new(route: &'static str, metrics: &Metrics) -> Meter {
        Meter {
            route,
            requests: metrics.http_requests.clone(),
            durations: metrics.http_request_duration.clone(),
            successes: Default::default(),
            calls: metrics.requests.clone(),
            successful_calls: OnceLock::new(),
            call_durations: Default::default(),
            rpc: None,
        }
    }

    /// Creates the metrics of a route that is an RPC.
    pub(crate) fn of_rpc(route: &'static str, labels: [&'static str; 3], metrics: &Metrics) -> Meter {
        let [kind, _, method] = labels;
        let client_kind = if kind == "unary" { "unary" } else { "stream" };
        let rpc = RpcMeter {
            labels,
            started: metrics.rpc_started.with_label_values(&labels),
            client_requests: metrics.client_requests.with_label_values(&[client_kind, "unknown"]),
            handled: metrics.rpc_handled.clone(),
            handled_successfully: OnceLock::new(),
            handling: metrics.rpc_handling.clone(),
            handled_in: OnceLock::new(),
            succeeded: metrics.request_duration.with_label_values(&[method, "true"]),
            failed: metrics.request_duration.with_label_values(&[method, "false"]),
        };
        Meter { rpc: Some(rpc), ..Meter::new(route, metrics) }
    }

    /// Returns the path of the route in metrics and logs.
    pub(crate) fn route(&self) -> &'static str {
        self.route
    }

    /// Counts a response of a route that is not an RPC, and records its duration.
    pub(crate) fn record(&self, arrival: &Arrival, status: StatusCode) {
        self.count(arrival, status);
        self.observe(arrival, status, arrival.at.elapsed());
    }

    fn count(&self, arrival: &Arrival, status: StatusCode) {
        let requests = || self.requests.with_label_values(&[self.route, arrival.method(), status.as_str()]);
        match (self.successes.get(arrival.method), status) {
            (Some(successes), StatusCode::OK) => successes.ok.get_or_init(requests).inc(),
            (Some(successes), StatusCode::CREATED) => successes.created.get_or_init(requests).inc(),
            _ => requests().inc(),
        }
    }

    fn observe(&self, arrival: &Arrival, status: StatusCode, duration: Duration) {
        let durations = || self.durations_of(arrival.method(), status);
        match self.successes.get(arrival.method).filter(|_| status.is_success()) {
            Some(successes) => successes.durations.get_or_init(durations).observe(duration.as_secs_f64()),
            None => durations().observe(duration.as_secs_f64()),
        }
    }

    fn durations_of(&self, method: &str, status: StatusCode) -> Histogram {
        let class = usize::from(status.as_u16() / 100).clamp(1, STATUS_CLASSES.len()) - 1;
        self.durations.with_label_values(&[self.route, method, STATUS_CLASSES[class]])
    }

    /// Counts the start of a call. Dropping the returned value counts its end.
    pub(crate) fn start(self: &Arc<Self>, arrival: Arrival) -> CallMeter {
        if let Some(rpc) = &self.rpc {
            rpc.started.inc();
            rpc.client_requests.inc();
        }
        CallMeter { meter: Arc::clone(self), arrival, status: None, code: Code::Canceled, excuse: None, duration: None }
    }
}

/// A result that is no fault of the member, although alerts would count its code as one.
#[derive(Clone, Copy, Debug)]
enum Excuse {
    QuotaExceeded,
    WaitExpired,
}

/// Metrics of a call in progress.
#[derive(Debug)]
pub(crate) struct CallMeter {
    meter: Arc<Meter>,
    arrival: Arrival,
    /// HTTP status, once the response is counted.
    status: Option<StatusCode>,
    code: Code,
    excuse: Option<Excuse>,
    /// Duration of the call, once it is recorded.
    duration: Option<Duration>,
}

impl CallMeter {
    /// Measures the duration from now on.
    pub(crate) fn restart(&mut self) {
        self.arrival.at = Instant::now();
    }

    /// Records the result of the call. Without a result, the call counts as cancelled. `waits_for_clients` is true if
    /// only other clients can have delayed the call.
    pub(crate) fn set_result(&mut self, failure: Option<&ApiError>, waits_for_clients: bool) {
        self.code = failure.map_or(Code::Ok, ApiError::code);
        // The end of a token is no failure of the server.
        if matches!(failure, Some(ApiError::TokenEnded)) {
            self.code = Code::Unauthenticated;
        }
        self.excuse = match failure {
            Some(ApiError::QuotaExceeded(_) | ApiError::RateExceeded(_)) => Some(Excuse::QuotaExceeded),
            Some(ApiError::DeadlineExceeded) if waits_for_clients => Some(Excuse::WaitExpired),
            _ => None,
        };
    }

    /// Counts the HTTP response, unless it is counted already.
    pub(crate) fn count_response(&mut self, status: StatusCode) {
        if self.status.is_none() {
            self.status = Some(status);
            self.meter.count(&self.arrival, status);
        }
    }

    /// Records the time until the whole response was handed to the connection. Not used for streams, because their
    /// duration is up to the client. Returns the current time.
    pub(crate) fn observe_duration(&mut self) -> Instant {
        let now = Instant::now();
        let duration = now - self.arrival.at;
        self.duration = Some(duration);
        self.meter.observe(&self.arrival, self.status.unwrap_or_default(), duration);
        if let Some(rpc) = &self.meter.rpc {
            let histogram = if self.code == Code::Ok { &rpc.succeeded } else { &rpc.failed };
            histogram.observe(duration.as_secs_f64());
        }
        now
    }

    /// Adds the recorded duration to the histogram of RPCs, which the alerts read. The route is the type.
    pub(crate) fn observe_like_rpc(&self, metrics: &Metrics) {
        let is_success = self.code == Code::Ok;
        let create = || metrics.request_duration.with_label_values(&[self.meter.route, &is_success.to_string()]);
        let histogram = self.meter.call_durations[usize::from(is_success)].get_or_init(create);
        histogram.observe(self.duration.unwrap_or_default().as_secs_f64());
    }
}

impl Drop for CallMeter {
    fn drop(&mut self) {
        let method = self.meter.rpc.as_ref().map_or(self.meter.route, |rpc| rpc.labels[2]);
        let calls = |code| self.meter.calls.with_label_values(&[method, code]);
        match (self.code, self.excuse) {
            (Code::Ok, _) => self.meter.successful_calls.get_or_init(|| calls(Code::Ok.name())).inc(),
            (_, Some(Excuse::QuotaExceeded)) => calls("QuotaExceeded").inc(),
            (_, Some(Excuse::WaitExpired)) => calls("WaitExpired").inc(),
            (code, None) => calls(code.name()).inc(),
        }
        let Some(rpc) = &self.meter.rpc else { return };
        let [kind, service, method] = rpc.labels;
        let handled = || rpc.handled.with_label_values(&[kind, service, method, self.code.name()]);
        match self.code {
            Code::Ok => rpc.handled_successfully.get_or_init(handled).inc(),
            _ => handled().inc(),
        }
        if let Some(handling) = &rpc.handling {
            // As in etcd, this includes streams. The alerting rules of etcd select unary calls only.
            let handled_in = rpc.handled_in.get_or_init(|| handling.with_label_values(&rpc.labels));
            let duration = match method {
                // These calls wait for other clients, which those rules would report as a slow member.
                "Lock" | "Campaign" => Duration::ZERO,
                _ => self.duration.unwrap_or_else(|| self.arrival.at.elapsed()),
            };
            handled_in.observe(duration.as_secs_f64());
        }
    }
}

/// The number of open streams of one kind.
#[derive(Clone, Debug)]
pub(crate) struct OpenStreams(IntGauge);

/// Counts a stream as open until the guard is dropped.
#[derive(Debug)]
pub(crate) struct OpenStream(IntGauge);

impl OpenStreams {
    /// Creates the counter for `kind`, which must come from a fixed list.
    pub(crate) fn new(kind: &'static str, metrics: &Metrics) -> OpenStreams {
        OpenStreams(metrics.http_streams.with_label_values(&[kind]))
    }

    /// Counts a stream as open until the returned guard is dropped.
    pub(crate) fn open(&self) -> OpenStream {
        self.0.inc();
        OpenStream(self.0.clone())
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::base::metrics::{Detail, Time};

    #[test]
    fn a_wait_for_other_clients_is_no_slow_call() {
        let metrics = Metrics::with(Time::system(), Detail::Extensive);
        for (method, is_slow) in [("Put", true), ("Lock", false), ("Campaign", false)] {
            let labels = ["unary", "service", method];
            let arrival = Arrival { method: 0, at: Instant::now().checked_sub(Duration::from_secs(1)).unwrap() };
            drop(Arc::new(Meter::of_rpc("/", labels, &metrics)).start(arrival));
            let handled = metrics.rpc_handling.as_ref().unwrap().with_label_values(&labels);
            assert_eq!((handled.get_sample_count(), handled.get_sample_sum() >= 1.0), (1, is_slow), "{method}");
        }
    }
}
