//! Records of calls, for the log lines of slow calls and for traces.
//!
//! A record contains sizes, counts, revisions, and the time that each stage took. It never contains a value, a password
//! or a token. It contains the folder of a key, but the first bytes of its name only if the configuration enables that.

use std::time::{Duration, Instant};

use hyper::{HeaderMap, StatusCode};

use super::trace::{FinishedCall, Trace, Tracing};
use crate::{
    base::{
        config::SlowRequestLog,
        error::{ApiError, Code},
        metrics::StageTimes,
        proto::etcdserverpb::{self as pb, request_op::Request as Operation},
    },
    service::{Add, Write},
    store::{
        limits::{Client, LogLimit, LoggedRange},
        mvcc::KeyRange,
    },
};

/// Longest key prefix in a log line, in bytes.
const KEY_PREFIX_BYTES_MAX: usize = 16;
/// Names of the stages of a call: receiving the body, parsing it, executing the request (including the wait for
/// consensus), and writing the response.
const STAGES: [&str; 4] = ["read", "parse", "execute", "respond"];
/// HTTP status for a call whose client has disconnected. It appears only in traces.
const CLIENT_GONE: u16 = 499;

const LOG_PERIOD: Duration = Duration::from_secs(10);
/// Maximum number of lines in that time: for one client and route, and for all.
const CLIENT_LINES_MAX: usize = 30;
const LINES_MAX: usize = 200;

/// Settings for the logging and tracing of calls.
#[derive(Debug)]
pub(crate) struct CallLog {
    /// Calls that take longer than this are logged. Zero disables the log lines.
    slow: Duration,
    /// True if key prefixes are logged.
    logs_key_prefixes: bool,
    limit: LogLimit<(&'static str, String)>,
    tracing: Option<Tracing>,
}

impl CallLog {
    pub(crate) fn new(log: &SlowRequestLog, tracing: Option<Tracing>) -> CallLog {
        let limit = LogLimit::with_lines(LOG_PERIOD, CLIENT_LINES_MAX, LINES_MAX);
        CallLog { slow: log.slow, logs_key_prefixes: log.key_prefixes, limit, tracing }
    }

    /// Sends the waiting traces, for a limited time.
    pub(crate) async fn stop(&self) {
        if let Some(tracing) = &self.tracing {
            tracing.stop().await;
        }
    }

    /// Begins the record of a call.
    pub(crate) fn begin(
        &self,
        (method, route): (&'static str, &'static str),
        began: Instant,
        headers: &HeaderMap,
    ) -> CallRecord {
        CallRecord {
            slow: self.slow,
            logs_key_prefixes: self.logs_key_prefixes,
            route,
            began,
            read: None,
            parsed: None,
            executed: None,
            ended: None,
            trace: self.tracing.as_ref().and_then(|tracing| tracing.begin(method, headers)).map(Box::new),
            code: Code::Canceled,
            status: CLIENT_GONE,
            waits_for_clients: false,
            request_bytes: 0,
            answer_bytes: 0,
            write: None,
            details: Details::default(),
        }
    }
}

/// The record of one call.
#[derive(Debug)]
pub(crate) struct CallRecord {
    slow: Duration,
    logs_key_prefixes: bool,
    route: &'static str,
    began: Instant,
    /// Time when the body was received.
    read: Option<Instant>,
    /// Time when the body was parsed.
    parsed: Option<Instant>,
    /// Time when the service had executed the request, including the wait for consensus.
    executed: Option<Instant>,
    /// Time when the response was complete, if the clock was read for the metrics.
    ended: Option<Instant>,
    /// Boxed, because few calls are sampled.
    trace: Option<Box<Trace>>,
    code: Code,
    /// HTTP status.
    status: u16,
    waits_for_clients: bool,
    request_bytes: usize,
    answer_bytes: usize,
    /// Time that each stage of a write took, if the call is slow enough to be logged. Boxed, because few calls are that
    /// slow.
    write: Option<Box<StageTimes>>,
    details: Details,
}

/// Details of the request and its result. `None` where they do not apply.
#[derive(Debug, Default)]
struct Details {
    range: Option<LoggedRange>,
    key_bytes: Option<usize>,
    key_prefix: Option<Box<str>>,
    value_bytes: Option<usize>,
    is_range: Option<bool>,
    limit: Option<i64>,
    at_revision: Option<i64>,
    compares: Option<usize>,
    operations: Option<usize>,
    count: Option<i64>,
    revision: Option<i64>,
}

impl CallRecord {
    /// Marks the call as one that waits for other clients, so it is never logged as slow.
    pub(crate) fn set_waits_for_clients(&mut self) {
        self.waits_for_clients = true;
    }

    pub(crate) fn route(&self) -> &'static str {
        self.route
    }

    pub(crate) fn range_text(&self) -> Option<String> {
        self.details.range.as_ref().map(LoggedRange::text)
    }

    pub(crate) fn began(&self) -> Instant {
        self.began
    }

    /// Begins the call again, after a wait for its request.
    pub(crate) fn restart(&mut self) {
        (self.began, self.waits_for_clients) = (Instant::now(), false);
    }

    pub(crate) fn body_received(&mut self, bytes: usize) {
        self.request_bytes = bytes;
        self.read = Some(Instant::now());
    }

    /// Ends the stage `read` without a duration.
    pub(crate) fn request_needs_no_reading(&mut self) {
        self.read = Some(self.began);
    }

    /// Ends the stage `parse` without a duration.
    pub(crate) fn request_needs_no_parsing(&mut self) {
        self.parsed = self.read;
    }

    pub(crate) fn request_parsed(&mut self) {
        self.parsed = Some(Instant::now());
    }

    /// Records that the service has executed the request.
    pub(crate) fn request_executed(&mut self, header: Option<&pb::ResponseHeader>) {
        self.executed_at(Instant::now(), header.map(|header| header.revision));
    }

    /// Like [`CallRecord::request_executed`], for a service that has read the clock.
    pub(crate) fn executed_at(&mut self, at: Instant, revision: Option<i64>) {
        (self.executed, self.details.revision) = (Some(at), revision);
    }

    pub(crate) fn set_end(&mut self, at: Instant) {
        self.ended = Some(at);
    }

    /// Records the stages of a write, if the call is slow enough to be logged.
    pub(crate) fn set_write_stages(&mut self, stages: Box<StageTimes>) {
        let executed = self.executed.unwrap_or_else(Instant::now);
        if !self.slow.is_zero() && executed.saturating_duration_since(self.began) > self.slow {
            self.write = Some(stages);
        }
    }

    /// Records the result of the call. Without a result, the call counts as cancelled.
    pub(crate) fn set_result(&mut self, error: Option<&ApiError>) {
        let succeeded = (Code::Ok, StatusCode::OK.as_u16());
        (self.code, self.status) = error.map_or(succeeded, |error| (error.code(), error.http_status()));
    }

    pub(crate) fn set_response_bytes(&mut self, bytes: usize) {
        self.answer_bytes = bytes;
    }

    pub(crate) fn range(&mut self, request: &pb::RangeRequest) {
        self.key(&request.key, &request.range_end);
        self.details.limit = Some(request.limit).filter(|limit| *limit > 0);
        self.details.at_revision = Some(request.revision).filter(|revision| *revision > 0);
    }

    pub(crate) fn put(&mut self, request: &pb::PutRequest) {
        self.key(&request.key, &[]);
        self.details.value_bytes = Some(request.value.len());
    }

    pub(crate) fn delete_range(&mut self, request: &pb::DeleteRangeRequest) {
        self.key(&request.key, &request.range_end);
    }

    pub(crate) fn txn(&mut self, request: &pb::TxnRequest) {
        let operation = request.success.iter().chain(&request.failure).find_map(|operation| match &operation.request {
            Some(Operation::RequestRange(range)) => Some(LoggedRange::new(&range.key, &range.range_end)),
            Some(Operation::RequestPut(put)) => Some(LoggedRange::new(&put.key, &[])),
            Some(Operation::RequestDeleteRange(range)) => Some(LoggedRange::new(&range.key, &range.range_end)),
            Some(Operation::RequestCopy(copy)) => Some(match KeyRange::of_name(&copy.destination) {
                KeyRange::Bounded { start, end } => LoggedRange::new(&start, &end),
                _ => LoggedRange::new(&copy.destination, &[]),
            }),
            Some(Operation::RequestTxn(_) | Operation::RequestChangedKeys(_)) | None => None,
        });
        self.details.range = operation;
        self.details.compares = Some(request.compare.len());
        self.details.operations = Some(request.success.len() + request.failure.len());
    }

    pub(crate) fn write(&mut self, write: &Write) {
        match write {
            Write::Put(put) => {
                self.key(&put.key, &[]);
                self.details.value_bytes = Some(put.value.len());
            }
            Write::Delete { key, .. } | Write::Add(Add { key, .. }) | Write::Renew { key, .. } => self.key(key, &[]),
            Write::DeleteRange { key, range_end } => self.key(key, range_end),
            Write::Txn(txn) => self.txn(&txn.request),
        }
    }

    /// Records the number of keys that match the request.
    pub(crate) fn set_count(&mut self, count: i64) {
        self.details.count = Some(count);
    }

    pub(crate) fn key(&mut self, key: &[u8], range_end: &[u8]) {
        self.details.range = Some(LoggedRange::new(key, range_end));
        self.details.key_bytes = Some(key.len());
        self.details.is_range = Some(!range_end.is_empty());
        if self.logs_key_prefixes {
            let begin = key.get(..KEY_PREFIX_BYTES_MAX).unwrap_or(key);
            self.details.key_prefix = Some(begin.escape_ascii().to_string().into());
        }
    }

    /// Returns the duration of each of the [`STAGES`]. A stage that has not ended lasts until `now`. The duration is
    /// `None` for stages that the call did not reach.
    fn stages(&self, now: Instant) -> [Option<Duration>; 4] {
        let ends = [self.read, self.parsed, self.executed, Some(now)];
        let mut begin = Some(self.began);
        ends.map(|end| {
            let from = begin?;
            begin = end;
            Some(end.unwrap_or(now).saturating_duration_since(from))
        })
    }

    fn log_slow(&self, log: &CallLog, client: &Client, took: Duration, now: Instant) {
        let Some(omitted) = log.limit.admit((self.route, client.to_string())) else { return };
        let [read, parse, execute, respond] = self.stages(now);
        let shown = |stage: Option<Duration>| stage.map(tracing::field::debug);
        let write = |stage: fn(&StageTimes) -> Duration| shown(self.write.as_deref().map(stage));
        let Details {
            range: _,
            key_bytes,
            key_prefix,
            value_bytes,
            is_range,
            limit,
            at_revision,
            compares,
            operations,
            count,
            revision,
        } = &self.details;
        tracing::warn!(
            route = self.route,
            code = self.code.name(),
            user = client.user.as_deref(),
            address = %client.address,
            range = self.range_text(),
            ?took,
            expected = ?self.slow,
            read = shown(read),
            parse = shown(parse),
            execute = shown(execute),
            respond = shown(respond),
            queue = write(|stages| stages.queue),
            wal_write = write(|stages| stages.wal_write),
            fsync = write(|stages| stages.fsync),
            replicate = write(|stages| stages.replicate),
            commit_to_apply = write(|stages| stages.commit_to_apply),
            apply = write(|stages| stages.apply),
            notify = write(|stages| stages.notify),
            request_bytes = self.request_bytes,
            answer_bytes = self.answer_bytes,
            key_bytes,
            key_prefix = key_prefix.as_deref(),
            value_bytes,
            is_range,
            limit,
            at_revision,
            compares,
            operations,
            count,
            revision,
            omitted = Some(omitted).filter(|count| *count > 0),
            "a request took longer than expected"
        );
    }

    fn export_trace(&self, trace: &Trace, ended: Instant) {
        let [read, parse, execute, respond] = self.stages(ended);
        let size = |size: usize| i64::try_from(size).ok();
        let details = &self.details;
        trace.export(&FinishedCall {
            route: self.route,
            status: self.status,
            code: self.code.name(),
            began: self.began,
            ended,
            stages: &[(STAGES[0], read), (STAGES[1], parse), (STAGES[2], execute), (STAGES[3], respond)],
            numbers: &[
                ("http.request.body.size", size(self.request_bytes)),
                ("http.response.body.size", size(self.answer_bytes)),
                ("revgate.key_bytes", details.key_bytes.and_then(size)),
                ("revgate.value_bytes", details.value_bytes.and_then(size)),
                ("revgate.limit", details.limit),
                ("revgate.compares", details.compares.and_then(size)),
                ("revgate.operations", details.operations.and_then(size)),
                ("revgate.count", details.count),
                ("revgate.revision", details.revision),
            ],
        });
    }

    /// Logs and traces the call, however it has ended.
    pub(crate) fn end(&self, log: &CallLog, client: impl FnOnce() -> Client) {
        let slow = if self.waits_for_clients { Duration::ZERO } else { self.slow };
        if slow.is_zero() && self.trace.is_none() {
            return;
        }
        let now = self.ended.unwrap_or_else(Instant::now);
        let took = now.saturating_duration_since(self.began);
        if !slow.is_zero() && took > slow {
            self.log_slow(log, &client(), took, now);
        }
        if let Some(trace) = &self.trace {
            self.export_trace(trace, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn quiet_log() -> CallLog {
        CallLog::new(&SlowRequestLog { slow: Duration::ZERO, key_prefixes: false }, None)
    }

    #[test]
    fn measures_each_stage_until_the_next_begins() {
        let call_log = quiet_log();
        let began = Instant::now();
        let mut record = call_log.begin(("GET", "/r"), began, &HeaderMap::new());
        let now = began + 10 * MILLI;
        assert_eq!(record.stages(now), [Some(10 * MILLI), None, None, None]);
        record.read = Some(began + MILLI);
        assert_eq!(record.stages(now), [Some(MILLI), Some(9 * MILLI), None, None]);
        record.parsed = Some(began + 3 * MILLI);
        record.executed = Some(began + 6 * MILLI);
        assert_eq!(record.stages(now), [1, 2, 3, 4].map(|millis| Some(millis * MILLI)));
    }

    #[test]
    fn keeps_write_stages_only_of_slow_calls() {
        let call_log = CallLog { slow: MILLI, ..quiet_log() };
        let stages = StageTimes { fsync: 7 * MILLI, ..StageTimes::default() };
        let mut quick = call_log.begin(("GET", "/r"), Instant::now() + Duration::from_secs(60), &HeaderMap::new());
        quick.set_write_stages(Box::new(stages));
        assert!(quick.write.is_none());
        let mut slow = call_log.begin(("GET", "/r"), Instant::now() - 2 * MILLI, &HeaderMap::new());
        slow.set_write_stages(Box::new(stages));
        assert_eq!(slow.write.as_ref().map(|stages| stages.fsync), Some(7 * MILLI));
    }

    #[test]
    fn logs_key_prefixes_only_if_enabled() {
        let request = pb::PutRequest { key: b"\xffsecret-key-of-somebody"[..].into(), ..Default::default() };
        let quiet = quiet_log();
        let mut record = quiet.begin(("GET", "/r"), Instant::now(), &HeaderMap::new());
        record.put(&request);
        assert_eq!((record.details.key_bytes, record.details.key_prefix.as_deref()), (Some(23), None));
        let telling = CallLog { logs_key_prefixes: true, ..quiet_log() };
        let mut record = telling.begin(("GET", "/r"), Instant::now(), &HeaderMap::new());
        record.put(&request);
        assert_eq!(record.details.key_prefix.as_deref(), Some("\\xffsecret-key-of-s"));
    }
}
