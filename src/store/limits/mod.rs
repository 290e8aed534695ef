//! The limits that all clients of a member share.
//!
//! Each kind of work that stays open has its own limit, so that it never takes the place of requests that end at once.

mod limit;
mod log_limit;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use prometheus::IntCounterVec;

pub(crate) use self::{
    limit::{Client, Hold, Limit, LimitKind},
    log_limit::LogLimit,
};
use crate::base::{
    memory::{HTTP2_REQUESTS_MAX, LOCK_WAITERS_MAX, MemoryAccount},
    metrics::Metrics,
};

/// Streams leave `1 / SHORT_REQUESTS_SHARE` of the connections to requests that end at once.
const SHORT_REQUESTS_SHARE: usize = 16;
/// Number of streams for each allowed connection. A client usually has one for its watches, and one for its leases.
const STREAMS_PER_CONNECTION: usize = 4;
/// Number of streams that few connections may have, if the memory suffices.
const STREAMS_MIN: usize = 10_000;
/// Name of the limit at which the member closes connections for their memory.
const CONNECTIONS_LIMIT: &str = "connections";
/// Name of the limit of the table of idempotency keys.
pub(crate) const IDEMPOTENCY_LIMIT: &str = "idempotency_bytes";
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// The shared limits of one member, and the record of their refusals.
#[derive(Debug)]
pub(crate) struct SharedLimits {
    pub(crate) connections: Arc<Limit>,
    pub(crate) streams: Arc<Limit>,
    pub(crate) lock_waiters: Arc<Limit>,
    pub(crate) requests: Arc<Limit>,
    pub(crate) watches: Arc<Limit>,
    pub(crate) leases: Arc<Limit>,
    refusals: IntCounterVec,
    log: LogLimit<(&'static str, String)>,
}

impl SharedLimits {
    /// Allows no streams until [`SharedLimits::allow_connections`] is called.
    pub(crate) fn new(
        watches: Arc<Limit>,
        leases_max: usize,
        memory: &Arc<MemoryAccount>,
        metrics: &Metrics,
    ) -> SharedLimits {
        SharedLimits {
            connections: Limit::new(LimitKind::Connections, 0, memory, metrics),
            streams: Limit::new(LimitKind::Streams, 0, memory, metrics),
            lock_waiters: Limit::new(LimitKind::LockWaiters, LOCK_WAITERS_MAX, memory, metrics),
            requests: Limit::new(LimitKind::Requests, HTTP2_REQUESTS_MAX, memory, metrics),
            watches,
            leases: Limit::new(LimitKind::Leases, leases_max, memory, metrics),
            refusals: metrics.limit_refusals.clone(),
            log: LogLimit::new(LOG_PERIOD),
        }
    }

    /// Sets the limits that follow from the number of connections.
    pub(crate) fn allow_connections(&self, count: usize) {
        self.connections.set_max((count - count.div_ceil(SHORT_REQUESTS_SHARE)).max(1));
        let streams = count.saturating_mul(STREAMS_PER_CONNECTION).max(STREAMS_MIN);
        self.streams.set_max(streams);
    }

    pub(crate) fn all(&self) -> [&Limit; 6] {
        [&self.connections, &self.streams, &self.lock_waiters, &self.watches, &self.requests, &self.leases]
    }

    /// Counts a refusal, and logs it at a limited rate.
    pub(crate) fn record_refusal(
        &self,
        route: &'static str,
        limit: &'static str,
        client: &Client,
        range: Option<&str>,
    ) {
        self.refusals.with_label_values(&[route, limit]).inc();
        if let Some(omitted) = self.log.admit((limit, client.to_string())) {
            let (user, address) = (client.user.as_deref(), client.address);
            tracing::warn!(route, limit, user, %address, range, omitted, "refused a request at a limit");
        }
    }

    /// Counts a connection that was closed for its memory, and logs it at a limited rate.
    pub(crate) fn record_closed(&self, address: SocketAddr, bytes: u64) {
        let limit = CONNECTIONS_LIMIT;
        self.refusals.with_label_values(&["other", limit]).inc();
        if let Some(omitted) = self.log.admit((limit, String::new())) {
            tracing::warn!(limit, %address, bytes, omitted, "closed a connection because memory is short: raise the memory limit");
        }
    }
}

/// Returns the advice for a client that a limit has refused.
pub(crate) fn advice(limit: &str) -> String {
    format!("the limit {limit} is used up: see docs/limits.md")
}

/// The start of a key, from which the log shows the folder. The last part of a name can be a secret.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoggedRange {
    start: [u8; LoggedRange::BYTES_MAX],
    length: u8,
    is_prefix: bool,
}

impl LoggedRange {
    const BYTES_MAX: usize = 62;

    pub(crate) fn new(key: &[u8], range_end: &[u8]) -> LoggedRange {
        let (mut start, length) = ([0; LoggedRange::BYTES_MAX], key.len().min(LoggedRange::BYTES_MAX));
        start[..length].copy_from_slice(&key[..length]);
        let ends = key.split_last().zip(range_end.split_last());
        let is_prefix =
            ends.is_some_and(|((last, rest), (end, others))| last.wrapping_add(1) == *end && rest == others);
        LoggedRange { start, length: length as u8, is_prefix }
    }

    /// Returns the prefix of the range, or else the folder of its first key.
    pub(crate) fn text(&self) -> String {
        let start = &self.start[..usize::from(self.length)];
        let folder = memchr::memrchr(b'/', start).map_or(0, |slash| slash + 1);
        format!("{}*", start[..if self.is_prefix { start.len() } else { folder }].escape_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_shows_a_prefix_or_a_folder_but_no_name_of_a_key() {
        let long = "a/".repeat(100);
        for (key, end, text) in [
            ("ledger", "ledges", "ledger*"),
            ("sessions/secret", "", "sessions/*"),
            ("sessions/secret\0", "sessions0", "sessions/*"),
            ("secret", "\0", "*"),
            ("a\n/b", "", "a\\n/*"),
            (&long, "", &format!("{}*", &long[..62])),
        ] {
            assert_eq!(LoggedRange::new(key.as_bytes(), end.as_bytes()).text(), text);
        }
    }
}
