//! Closes client connections when the account of memory needs their memory back.
//!
//! Idle connections give way as soon as memory is short. Others are closed only if the account is overdrawn, because the
//! keys or the process have grown, the limit has fallen, or clients do not read their events. Those that hold the
//! most go first.

use std::{cmp::Reverse, collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    connections::Connection,
    limits::{CLOSED_TOGETHER_SHARE, Connections, IDLE_MIN},
    state::Api,
};
use crate::{
    memory::{
        Use,
        costs::{STREAM_BYTES, WATCH_BYTES},
        system,
    },
    sort,
};

/// Time in which closed connections give their memory back.
const RELEASE_TIME: Duration = Duration::from_millis(20);
/// Time in which a connection without a stream may finish its requests, once the account is overdrawn.
const GRACE_TIME: Duration = Duration::from_millis(500);
/// Longest time between two readings of the size of a process that is near its limit.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Idle time from which on a connection gives way to future streams.
const SPARE_IDLE_MIN: Duration = Duration::from_secs(1);
/// Maximum number of watch streams whose sizes decide which connections are closed. The most lagging ones are used.
const REPORTED_STREAMS_MAX: usize = 4_096;
/// Longest wait for those sizes.
const REPORT_WAIT_MAX: Duration = Duration::from_millis(200);

/// Runs until the task is stopped.
pub(crate) async fn run(api: Arc<Api>, connections: Arc<Connections>) {
    let memory = api.services.core.memory();
    // An explicit limit lets the connections keep their own memory.
    let allowed = || {
        if connections.is_limit_explicit() { memory.used(Use::Connections) + memory.used(Use::Sockets) } else { 0 }
    };
    let mut overdrawn_at = None;
    loop {
        if overdrawn_at.is_none() {
            tokio::select! {
                biased;
                () = memory.shortage().notified() => {}
                // Nothing signals that the process has shrunk.
                () = sleep(READ_INTERVAL), if memory.is_restricted() => {}
            }
        }
        memory.set_anonymous(system::anonymous_bytes().unwrap_or(0));
        let overdraft = memory.overdraft().saturating_sub(allowed());
        // Most overdrafts by events end when the clients have read them, so the first round closes nothing that is busy.
        let overdrawn_for = overdrawn_at.filter(|_| overdraft > 0).map(|at: Instant| at.elapsed());
        overdrawn_at = (overdraft > 0).then(|| overdrawn_at.unwrap_or_else(Instant::now));
        let idle_min = if overdraft > 0 { IDLE_MIN } else { SPARE_IDLE_MIN };
        let has_closed_idle = memory.is_short()
            && !connections.is_limit_explicit()
            && connections.close_idle_for_memory(&api, idle_min) > 0;
        if let Some(time) = overdrawn_for.filter(|_| !has_closed_idle) {
            close_largest(&api, &connections, overdraft, time < GRACE_TIME).await;
        }
        sleep(RELEASE_TIME).await;
    }
}

/// Closes the connections that hold the most, until their memory covers `missing_bytes`.
async fn close_largest(api: &Api, connections: &Connections, mut missing_bytes: u64, has_grace: bool) {
    let watch_bytes = watch_bytes_by_client(api).await;
    let mut open = connections.open.all();
    let spares_requests = connections.has_few_without_streams(api);
    open.retain(|connection| !connection.control().is_closed() && (connection.has_stream() || !spares_requests));
    // The hub does not know the events that are being written. They wait for the clients that do not read.
    let is_blocked = |connection: &Connection| connection.has_stream() && connection.control().is_blocked();
    // A client that reads gets some time for a large revision.
    if has_grace && api.services.core.memory().is_overdrawn_by_events() {
        open.retain(|connection| is_blocked(connection));
    }
    let blocked_count = open.iter().filter(|connection| is_blocked(connection)).count().max(1);
    let unread_bytes = api.services.core.memory().used(Use::Events) / blocked_count as u64;
    let held_bytes = |connection: &Arc<Connection>| {
        // Each open call holds a reference, beside the connection's task and the list.
        let calls = Arc::strong_count(connection).saturating_sub(2) as u64;
        connection.control().memory_bytes()
            + calls * STREAM_BYTES
            + watch_bytes.get(&connection.peer()).unwrap_or(&0)
            + if is_blocked(connection) { unread_bytes } else { 0 }
    };
    let mut open = Vec::from_iter(open.into_iter().map(|connection| (held_bytes(&connection), connection)));
    // Connections of similar age are neighbors in the heap, so their gaps join.
    sort::by_key(&mut open, |(bytes, connection)| Reverse((bytes.checked_ilog2(), connection.opened_at())));
    for (bytes, connection) in open.iter().take(open.len().div_ceil(CLOSED_TOGETHER_SHARE)) {
        if missing_bytes == 0 {
            break;
        }
        if !connection.control().is_closing() {
            api.services.core.limits.record_closed(connection.peer(), *bytes);
        }
        if has_grace && !connection.has_stream() {
            connection.control().close();
        } else {
            connection.control().close_now();
        }
        missing_bytes = missing_bytes.saturating_sub(*bytes);
    }
}

/// Returns the memory of the watches and the queued events of each connection, in bytes.
async fn watch_bytes_by_client(api: &Api) -> HashMap<SocketAddr, u64> {
    let mut by_client = HashMap::new();
    let report = timeout(REPORT_WAIT_MAX, api.services.core.hub_report(REPORTED_STREAMS_MAX)).await;
    for stream in report.into_iter().flatten().flat_map(|report| report.streams) {
        if let Some(peer) = stream.client.peer {
            *by_client.entry(peer).or_default() += (stream.watches * WATCH_BYTES + stream.queued_bytes) as u64;
        }
    }
    by_client
}
