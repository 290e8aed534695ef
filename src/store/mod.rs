//! The data of one member: its files, its keys, and the state machine that changes them. No code here is `async`.

pub(crate) mod apply;
pub(crate) mod auth;
pub(crate) mod bolt;
pub(crate) mod disk;
pub(crate) mod idempotency;
pub(crate) mod lease;
pub(crate) mod limits;
pub(crate) mod members;
pub(crate) mod mvcc;
pub(crate) mod space;
pub(crate) mod usage;
pub(crate) mod wal;
pub(crate) mod watch;
