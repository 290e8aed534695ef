//! Write-ahead log: checksummed records in segment files, made durable in batches.
//!
//! - When the callback of a request receives `Ok`, the records of the request and all earlier records are on disk.
//!   Callbacks run in order.
//! - A failed write or sync is never retried. It stops the log.
//! - Opening the log returns every acknowledged record, or an error that says where the log is damaged. Opening removes
//!   only the write that a crash interrupted.
//!
//! The log does not interpret entries, and does not track who proposed them or which of them are committed.
//! `docs/internals/storage.md` describes the files.

mod allocator;
mod bounds;
mod codec;
mod entry_reader;
mod error;
pub(crate) mod etcd_log;
mod extents;
mod layout;
mod log;
mod queue;
mod reader;
mod record;
mod scrub;
mod segment;
#[cfg(test)]
mod tests;
mod torn;
mod window;
mod writer;
mod zeros_ahead;

#[cfg(feature = "instructions")]
pub(crate) use self::codec::encode;
pub(crate) use self::{
    entry_reader::EntryReader,
    error::WalError,
    log::{Recovered, Wal},
    queue::{OnDurable, WriteTimes},
    record::{LogEntry, LogRecord},
    writer::Options,
};
pub(crate) use self::{reader::Wanted, segment::first_bytes};
