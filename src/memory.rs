//! The limits on the memory of a member, and the rules between them.
//!
//! A response is in one account at a time. Apply counts the large response to a write until its call has memory from
//! the budget of requests, which then counts it until the client has read it. `docs/limits.md` lists the limits that
//! clients can reach.

#[cfg(target_env = "gnu")]
pub(crate) mod allocator;
pub(crate) mod system;

/// Lowest limit that holds some keys, and one request of the default size.
pub(crate) const LIMIT_BYTES_MIN: u64 = 64 << 20;
/// Share of the limit that the keys may need when the member starts, in percent.
pub(crate) const KEY_MEMORY_PERCENT: u64 = 75;
/// Memory that a busy member with a small limit needs beside its keys, in bytes.
const WORKING_BYTES: u64 = 40 << 20;

/// Returns the memory that the keys may need under a limit, in bytes.
fn key_bytes_within(limit: u64) -> u64 {
    let share = limit / 100 * KEY_MEMORY_PERCENT;
    limit.saturating_sub(WORKING_BYTES).clamp(share / 2, share)
}

/// Returns the lowest limit for keys that need `key_bytes`.
pub(crate) fn limit_bytes_for(key_bytes: u64) -> u64 {
    (key_bytes.div_ceil(KEY_MEMORY_PERCENT) * 100).max(key_bytes + WORKING_BYTES).max(LIMIT_BYTES_MIN)
}

/// Returns true if the limit of the process is so low that small buffers matter more than speed.
pub(crate) fn is_scarce() -> bool {
    system::limit_bytes() <= 4 * LIMIT_BYTES_MIN
}

/// Returns the memory that keys may reach while a compaction lags behind that of another member. History takes less
/// memory in a running member than `key_bytes_max` assumes.
pub(crate) fn with_tolerance(key_bytes_max: u64) -> u64 {
    key_bytes_max + key_bytes_max.max(WORKING_BYTES) / 4
}

/// Logs that the limit of the process is too small for keys that need `key_bytes`.
pub(crate) fn warn_of_small_limit(key_bytes: u64) {
    let limit_mib = system::limit_bytes() >> 20;
    let minimum_mib = limit_bytes_for(key_bytes).div_ceil(1 << 20);
    tracing::warn!(
        "the memory limit of {limit_mib} MiB is too small, so the member may refuse writes or be killed: raise it to at \
         least {minimum_mib} MiB"
    );
}

/// The limits that shrink with the memory of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Budgets {
    pub(crate) requests_bytes: usize,
    pub(crate) long_responses_bytes: usize,
    pub(crate) streams_bytes: usize,
    pub(crate) unwritten_bytes: u64,
    pub(crate) journal_bytes: usize,
    pub(crate) loaded_log_bytes: usize,
    /// Memory that the keys and their history may need at a start.
    pub(crate) key_bytes: u64,
}

impl Budgets {
    pub(crate) fn of_process() -> Budgets {
        let actual_limit = system::limit_bytes();
        let limit = actual_limit.max(LIMIT_BYTES_MIN);
        let share = |divisor: u64, bytes_max: usize| (limit / divisor).min(bytes_max as u64) as usize;
        Budgets {
            requests_bytes: share(8, REQUESTS_BYTES_MAX),
            long_responses_bytes: share(12, LONG_RESPONSES_BYTES_MAX),
            streams_bytes: share(2, usize::MAX),
            // A commit holds these bytes a second time.
            unwritten_bytes: UNWRITTEN_BYTES_MAX.min(limit / 8),
            journal_bytes: share(16, JOURNAL_BYTES_MAX),
            loaded_log_bytes: share(16, LOADED_BYTES_MAX),
            key_bytes: key_bytes_within(actual_limit),
        }
    }
}

// Requests and responses

/// Memory for requests until their response begins, in bytes.
const REQUESTS_BYTES_MAX: usize = 160 << 20;
/// Memory for the later parts of long responses, in bytes. This budget is separate, because a request that waits for it
/// still holds memory for the first part. With one budget, such requests could wait for each other.
const LONG_RESPONSES_BYTES_MAX: usize = 96 << 20;
/// Maximum number of calls over HTTP/2 that are no streams. Each one needs up to 40 KiB of memory for its headers.
pub(crate) const HTTP2_REQUESTS_MAX: usize = 8_000;
/// Memory that is assumed for a stream with its share of a connection, in bytes.
pub(crate) const STREAM_BYTES: usize = 12 << 10;
/// Maximum number of calls that wait for a lock or an election. Each one needs about 130 KiB of memory.
pub(crate) const LOCK_WAITERS_MAX: usize = 2_000;
/// One connection may hold at most `1 / CONNECTION_SHARE` of a budget.
pub(crate) const CONNECTION_SHARE: usize = 5;
/// Largest request or response that is not counted, in bytes.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;
/// Largest response over HTTP/2 that is not counted, in bytes. The limit is lower, because one connection can have
/// thousands of responses.
pub(crate) const SMALL_HTTP2_BYTES_MAX: usize = 4 << 10;
/// Size at which the first part of a long response is sent, in bytes. Shorter responses are sent whole.
pub(crate) const WHOLE_BYTES_MAX: usize = 256 * 1024;
/// Largest response to a range in one WebSocket message, in bytes.
pub(crate) const SOCKET_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum total size of the values that are kept for sorting, in bytes.
pub(crate) const SORTED_BYTES_MAX: usize = if cfg!(test) { 8 << 20 } else { 64 << 20 };
/// Maximum memory that is assumed for the response to one txn or delete, in bytes. It covers the message and its text,
/// which exist at the same time.
pub(crate) const RESERVED_RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// Maximum size of the response to one command or txn, in bytes.
pub(crate) const RESPONSE_BYTES_MAX: u64 = if cfg!(test) { 200_000 } else { 32 * 1024 * 1024 };
/// Maximum size of all responses that clients have not received yet, in bytes.
pub(crate) const RESPONSES_BYTES_MAX: u64 = 4 * RESPONSE_BYTES_MAX;
/// Responses to writes below this size do not count towards [`RESPONSES_BYTES_MAX`]: the limit on concurrent requests
/// bounds them.
pub(crate) const SMALL_WRITE_RESPONSE_BYTES: u64 = 16 * 1024;

// Writes

/// Maximum size of the requests that wait for a log entry, in bytes.
pub(crate) const PROPOSALS_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Maximum size of a message from a followed etcd, and of one of its revisions in the log, in bytes.
pub(crate) const IMPORT_BYTES_MAX: usize = 200 << 20;
/// Maximum size of the requests in one entry, in bytes. A larger request gets its own entry.
pub(crate) const BATCH_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of the entries queued for the log, in bytes. Far larger than the entries in flight, so that an append
/// never blocks the Raft library's core task.
pub(crate) const WAL_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the log entries in memory, in bytes. Above it, the oldest ones are removed until half of it is free.
pub(crate) const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A start loads already applied entries only while all entries have at most this size, in bytes.
const LOADED_BYTES_MAX: usize = 32 << 20;
/// Maximum size of the requests that a follower has not answered, in bytes. The last request may exceed it.
pub(crate) const UNANSWERED_BYTES_MAX: usize = 16 << 20;
/// A follower refuses more entries while this many bytes wait for the disk, or wait to be applied.
pub(crate) const BACKLOG_BYTES_MAX: usize = 24 * 1024 * 1024;
/// Maximum size of applied data that is not yet in the backend file, in bytes. Above it, requests are refused.
const UNWRITTEN_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Maximum size of the changes that each member keeps for the backup, in bytes.
const JOURNAL_BYTES_MAX: usize = 64 << 20;

// Watches

/// Maximum memory for the watches of one stream, in bytes: enough for 32,000 watches with short keys.
pub(crate) const STREAM_WATCHES_BYTES_MAX: usize = 32 << 20;
/// Maximum memory for the watches of all streams, in bytes: enough for 260,000 watches with short keys.
pub(crate) const ALL_WATCHES_BYTES_MAX: usize = 256 << 20;
/// Maximum size of the change sets in the watch hub's inbox, in bytes. Above it, they are dropped and the hub reads
/// them from history.
pub(crate) const INBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum size of the changes that the watch hub keeps, in bytes. The records are shared with the store, which keeps the newest ones in
/// memory anyway.
pub(crate) const RECENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of undelivered events that a watch stream may hold in memory, in bytes.
pub(crate) const WATCH_STREAM_BYTES_MAX: usize = 512 << 10;
/// Maximum number of bytes that a watch reads per step while it catches up.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 64 << 10;

const _: () = {
    assert!(SMALL_HTTP2_BYTES_MAX <= SMALL_BYTES_MAX && SMALL_BYTES_MAX < WHOLE_BYTES_MAX);
    assert!(SORTED_BYTES_MAX + WHOLE_BYTES_MAX <= REQUESTS_BYTES_MAX, "a sorted range must fit into the budget");
    assert!(
        SOCKET_RESPONSE_BYTES_MAX <= REQUESTS_BYTES_MAX / CONNECTION_SHARE,
        "a response over a WebSocket must fit into the share of its connection"
    );
    assert!(WHOLE_BYTES_MAX <= LONG_RESPONSES_BYTES_MAX / CONNECTION_SHARE);
    assert!(2 * RESPONSE_BYTES_MAX <= RESERVED_RESPONSE_BYTES_MAX, "a response exists as a message and as text");
    assert!(RESERVED_RESPONSE_BYTES_MAX <= REQUESTS_BYTES_MAX as u64);
    assert!(SMALL_WRITE_RESPONSE_BYTES < RESPONSE_BYTES_MAX);

    assert!(2 * BATCH_BYTES_MAX <= CACHE_BYTES_MAX, "the entries in flight must stay in the cache");
    assert!(UNANSWERED_BYTES_MAX < BACKLOG_BYTES_MAX, "a follower must accept all that its leader sends at once");
    assert!(BACKLOG_BYTES_MAX < WAL_QUEUE_BYTES_MAX, "a follower must refuse entries before an append blocks");
    assert!(IMPORT_BYTES_MAX < PROPOSALS_BYTES_MAX, "a revision must fit into the queue");
    assert!(REQUESTS_BYTES_MAX <= PROPOSALS_BYTES_MAX, "large requests must wait for memory, and not be refused");

    assert!(2 * CATCH_UP_BYTES_MAX <= WATCH_STREAM_BYTES_MAX, "a step of history must fit into a half-empty queue");
    assert!(RECENT_BYTES_MAX <= INBOX_BYTES_MAX && STREAM_WATCHES_BYTES_MAX <= ALL_WATCHES_BYTES_MAX);
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_named_minimum_is_the_lowest_limit_that_holds_the_keys() {
        for (limit_mib, key_mib) in [(32, 11), (64, 24), (128, 88), (160, 119), (1_024, 767)] {
            assert_eq!(key_bytes_within(limit_mib << 20) >> 20, key_mib);
        }
        for key_bytes in (25..2_000).map(|mib: u64| mib << 20) {
            let limit = limit_bytes_for(key_bytes);
            assert!(key_bytes_within(limit) >= key_bytes && key_bytes_within(limit - 1_024) < key_bytes, "{key_bytes}");
        }
        assert_eq!(limit_bytes_for(0), LIMIT_BYTES_MIN);
    }
}
