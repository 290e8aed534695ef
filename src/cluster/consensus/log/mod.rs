//! The Raft log: its storage in the write-ahead log, its part in memory, and the recovery of a lost quorum.

pub(super) mod admission;
pub(super) mod durable_log;
pub(super) mod entry_cache;
pub(super) mod entry_times;
#[cfg(test)]
mod intercept;
pub(super) mod log_store;
pub(super) mod options;
pub(super) mod recovery;
mod retention;
pub(super) mod sampler;
