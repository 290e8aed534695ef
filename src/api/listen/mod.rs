//! Connections: accepting them, TLS, limits, and the threads that serve them.

pub(crate) mod budget;
pub(crate) mod coarse_timer;
pub(crate) mod connection_memory;
pub(crate) mod control;
pub(crate) mod descriptors;
pub(crate) mod detach;
pub(crate) mod listener;
pub(crate) mod panics;
pub(crate) mod reset_counter;
pub(crate) mod responsiveness;
pub(crate) mod stream_tasks;
pub(crate) mod workers;
pub(crate) mod write_collector;
pub(crate) mod write_timeout;
