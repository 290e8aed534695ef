//! The memory of a member: one account, the table that divides the limit, and the fixed limits of single things.
//!
//! A response is counted in one place at a time. Apply counts the large response to a write until its call has memory
//! for requests, which then counts it until the client has read it, or until it moves to the connection of a slow client.
//! `docs/limits.md` lists the limits that clients can reach.

mod account;
#[cfg(target_env = "gnu")]
pub(crate) mod allocator;
pub(crate) mod costs;
mod shares;
pub(crate) mod system;

pub(crate) use self::{
    account::{Charge, MemoryAccount, Use},
    shares::{KEY_MEMORY_PERCENT, LIMIT_BYTES_MIN, Share, Shares},
};

// Requests and responses

/// Maximum memory for requests until their response begins, in bytes.
const REQUESTS_BYTES_MAX: usize = 160 << 20;
/// Maximum memory for the requests and responses that have moved to the connections of slow clients, in bytes.
pub(crate) const TRANSFERS_BYTES_MAX: u64 = 1 << 30;
/// Maximum number of calls over HTTP/2 that are no streams.
pub(crate) const HTTP2_REQUESTS_MAX: usize = 8_000;
/// Maximum number of calls that wait for a lock or an election.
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
/// Maximum number of keys in the sources of a txn's copies, and in their destinations.
pub(crate) const COPY_KEYS_MAX: u64 = if cfg!(test) { 300 } else { 100_000 };
/// Like [`COPY_KEYS_MAX`], for the size of their names and values, in bytes.
pub(crate) const COPY_BYTES_MAX: u64 = if cfg!(test) { 4 << 20 } else { 64 << 20 };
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
/// Maximum size of the log entries in memory under any limit, in bytes.
pub(crate) const CACHE_BYTES_MAX: usize = 8 * 1024 * 1024;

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
/// Like [`WATCH_STREAM_BYTES_MAX`], for a stream whose client reads, while the account has memory to lend.
pub(crate) const BORROWED_EVENTS_BYTES_MAX: usize = 64 << 20;
/// Size of all undelivered events from which on no stream borrows, in bytes.
pub(crate) const ALL_BORROWED_EVENTS_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of bytes that a watch reads per step while it catches up.
pub(crate) const CATCH_UP_BYTES_MAX: usize = 64 << 10;

const _: () = {
    assert!(SMALL_HTTP2_BYTES_MAX <= SMALL_BYTES_MAX && SMALL_BYTES_MAX < WHOLE_BYTES_MAX);
    assert!(SORTED_BYTES_MAX + WHOLE_BYTES_MAX <= REQUESTS_BYTES_MAX, "a sorted range must fit into the budget");
    assert!(
        SOCKET_RESPONSE_BYTES_MAX <= REQUESTS_BYTES_MAX / CONNECTION_SHARE,
        "a response over a WebSocket must fit into the share of its connection"
    );
    assert!(2 * RESPONSE_BYTES_MAX <= RESERVED_RESPONSE_BYTES_MAX, "a response exists as a message and as text");
    assert!(RESERVED_RESPONSE_BYTES_MAX <= REQUESTS_BYTES_MAX as u64);
    assert!(SMALL_WRITE_RESPONSE_BYTES < RESPONSE_BYTES_MAX);

    assert!(IMPORT_BYTES_MAX < PROPOSALS_BYTES_MAX, "a revision must fit into the queue");

    assert!(2 * CATCH_UP_BYTES_MAX <= WATCH_STREAM_BYTES_MAX, "a step of history must fit into a half-empty queue");
    assert!(RECENT_BYTES_MAX <= INBOX_BYTES_MAX && STREAM_WATCHES_BYTES_MAX <= ALL_WATCHES_BYTES_MAX);
};
