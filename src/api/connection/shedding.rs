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
    api::listen::connection_memory::ConnectionMemory,
    base::{
        memory::{
            Use,
            costs::{STREAM_BYTES, WATCH_BYTES},
            system,
        },
        sort,
    },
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
/// Assumed size of the small events in the send buffer of a connection whose client does not read, in bytes.
const SEND_BUFFER_BYTES: u64 = 128 << 10;
/// An event takes memory as a record, and as a text that can be twice as large.
const BYTES_PER_UNREAD_BYTE_MAX: f64 = 3.0;

/// Runs until the task is stopped.
pub(crate) async fn run(api: Arc<Api>, connections: Arc<Connections>) {
    let memory = &api.memory_account;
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
            close_largest(&api, &connections, allowed(), time < GRACE_TIME).await;
        }
        sleep(RELEASE_TIME).await;
    }
}

/// Closes the connections that hold the most, until their memory covers the overdraft beyond `allowed_bytes`.
async fn close_largest(api: &Api, connections: &Connections, allowed_bytes: u64, has_grace: bool) {
    let memory = &api.memory_account;
    // Without the report, connections that hold little could seem the largest.
    let Some(watches) = watches_by_client(api).await.or_else(|| (!has_grace).then(HashMap::new)) else { return };
    let mut open = held_bytes(connections.open.all(), &watches, memory.used(Use::Events));
    let returning_bytes =
        open.extract_if(.., |(_, connection)| connection.control().is_closed()).map(|(bytes, _)| bytes);
    let mut missing_bytes = memory.overdraft().saturating_sub(allowed_bytes + returning_bytes.sum::<u64>());
    if connections.has_few_without_streams(api) {
        open.retain(|(_, connection)| connection.has_stream() || connection.control().has_transfer());
    }
    // A client that reads gets some time for a large revision.
    if has_grace && memory.is_overdrawn_by_events() {
        open.retain(|(_, connection)| connection.has_stream() && connection.control().is_blocked());
    }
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

/// Returns each connection with the memory that it holds, in bytes. Connections share events, so the `event_bytes` of
/// the account are divided by the amount that each has not read.
fn held_bytes(
    open: Vec<Arc<Connection>>,
    watches: &HashMap<SocketAddr, Watches>,
    event_bytes: u64,
) -> Vec<(u64, Arc<Connection>)> {
    let watches_of = |connection: &Connection| watches.get(&connection.peer()).copied().unwrap_or_default();
    let unread_bytes = |connection: &Arc<Connection>| {
        let control = connection.control();
        let buffered_bytes = if control.is_blocked() && connection.has_stream() { SEND_BUFFER_BYTES } else { 0 };
        let large_bytes = control.memory().map_or(0, ConnectionMemory::unread_event_bytes);
        watches_of(connection).queued_bytes + large_bytes + buffered_bytes
    };
    let unread = Vec::from_iter(open.iter().map(unread_bytes));
    let bytes_per_unread_byte = event_bytes as f64 / unread.iter().sum::<u64>().max(1) as f64;
    let held = |(connection, unread_bytes): (Arc<Connection>, u64)| {
        // Each open call holds a reference, beside the connection's task and the list.
        let calls = Arc::strong_count(&connection).saturating_sub(2) as u64;
        let bytes = connection.control().memory_bytes()
            + calls * STREAM_BYTES
            + watches_of(&connection).count * WATCH_BYTES as u64
            + (unread_bytes as f64 * bytes_per_unread_byte.min(BYTES_PER_UNREAD_BYTE_MAX)) as u64;
        (bytes, connection)
    };
    open.into_iter().zip(unread).map(held).collect()
}

/// The watches of one connection.
#[derive(Clone, Copy, Debug, Default)]
struct Watches {
    count: u64,
    queued_bytes: u64,
}

/// Returns the watches of each connection, or `None` if the hub does not report them in time.
async fn watches_by_client(api: &Api) -> Option<HashMap<SocketAddr, Watches>> {
    let report = timeout(REPORT_WAIT_MAX, api.services.core.hub_report(REPORTED_STREAMS_MAX)).await;
    let mut by_client = HashMap::<_, Watches>::new();
    for stream in report.into_iter().flatten().next()?.streams {
        if let Some(peer) = stream.client.peer {
            let watches = by_client.entry(peer).or_default();
            watches.count += stream.watches as u64;
            watches.queued_bytes += stream.queued_bytes as u64;
        }
    }
    Some(by_client)
}
