//! The memory that the account assumes for the things that clients create, in bytes.
//!
//! Libraries allocate most of it, so the figures are measured. `tests/memory/test_account.py` compares them with the
//! kernel's.

/// The kernel's structures for a socket.
pub(crate) const SOCKET_BYTES: u64 = 4 << 10;
/// A connection that hyper no longer serves, because it has a watch on `/kv` over HTTP/1.1.
pub(crate) const DETACHED_CONNECTION_BYTES: u64 = 2 << 10;
pub(crate) const WEBSOCKET_CONNECTION_BYTES: u64 = 4 << 10;
pub(crate) const HTTP1_CONNECTION_BYTES: u64 = 23 << 10;
pub(crate) const HTTP2_CONNECTION_BYTES: u64 = 30 << 10;
/// A place in h2's table of streams, which keeps its largest size until the connection ends.
pub(crate) const HTTP2_TABLE_PLACE_BYTES: u64 = 400;
/// The part of a connection's read buffer that the figures above include.
pub(crate) const READ_BUFFER_BYTES: u64 = 16 << 10;
/// Further memory of a connection with TLS.
pub(crate) const TLS_BYTES: u64 = 9 << 10;
/// A call that is no stream, without large headers and a large body.
pub(crate) const CALL_BYTES: u64 = 10 << 10;
/// A call that stays open, without its connection and its watches.
pub(crate) const STREAM_BYTES: u64 = 5 << 10;
/// Further memory of a WebSocket that holds a key or a lock, for the renewals of its lease.
pub(crate) const HOLDING_SOCKET_BYTES: u64 = 1 << 10;
/// Further memory of a call that waits for a lock or an election.
pub(crate) const WAITER_BYTES: u64 = 21 << 10;
/// Further memory of a request for a lock on `/lock`, which also keeps its leases.
pub(crate) const LOCK_REQUEST_BYTES: u64 = 9 << 10;
/// Further memory of a WebSocket that waits for a lock.
pub(crate) const WAITING_SOCKET_BYTES: u64 = 54 << 10;

/// Returns the memory of an allocation, with the header and the padding of the allocator.
pub(crate) const fn allocation_bytes(bytes: usize) -> usize {
    let padded = (bytes + 8).next_multiple_of(16);
    if padded < 32 { 32 } else { padded }
}

/// A lease, with its places in the order of expiry and in the digest of the store.
pub(crate) const LEASE_BYTES: u64 = 192;
/// A lease, with the pages that a commit needs to write or to delete it.
pub(crate) const LEASE_PEAK_BYTES: u64 = LEASE_BYTES + 32;
/// The place of an idempotency key in its index, when that has just grown.
pub(crate) const IDEMPOTENCY_INDEX_BYTES: u64 = 56;
/// A row of idempotency records, without the records.
pub(crate) const IDEMPOTENCY_ROW_BYTES: u64 = 96;
/// The record of the request that keeps a lease.
pub(crate) const OWNER_BYTES: u64 = 112;

/// Returns the memory that a lease with `other_keys` keys needs for a further key of this length.
pub(crate) const fn attachment_bytes(length: usize, other_keys: usize) -> u64 {
    let place_bytes = match other_keys {
        0 => 24,
        // The second key needs a set.
        1 => 248,
        _ => 56,
    };
    place_bytes + allocation_bytes(length) as u64
}

/// Returns the memory of a key with a lease while a data file is loaded: in the list of such keys, and in its lease.
pub(crate) const fn found_attachment_bytes(length: usize) -> u64 {
    40 + allocation_bytes(length) as u64 + attachment_bytes(length, 0)
}

/// A watch without its keys, as the limit `watch_bytes` counts it.
pub(crate) const WATCH_BYTES: usize = 1024;

/// Returns the memory of watches that the limit `watch_bytes` counts as this size. Their tables have spare capacity.
pub(crate) const fn watches_bytes(counted_bytes: u64) -> u64 {
    counted_bytes + counted_bytes / 4
}

/// Returns the memory of a delete until it is in the data file. Each name is in the change, in its page, in the backup and
/// in the texts for watchers, and the changes of the previous commit may have as many.
pub(crate) const fn deletion_bytes(keys: u64, name_bytes: u64) -> u64 {
    576 * keys + 8 * name_bytes
}

/// Like [`deletion_bytes`], for the puts of a copy. A value is also in the pages that its commit leaves half empty.
pub(crate) const fn copied_bytes(keys: u64, name_bytes: u64, value_bytes: u64) -> u64 {
    deletion_bytes(keys, name_bytes) + 6 * value_bytes
}

/// A step or a condition of a transaction, from its parsed form to its result.
pub(crate) const TXN_ITEM_BYTES: usize = 1024;

/// Returns the memory of a list of names or numbers in a response, with its text.
pub(crate) const fn list_bytes(items: u64, name_bytes: u64) -> u64 {
    72 * items + 3 * name_bytes
}
