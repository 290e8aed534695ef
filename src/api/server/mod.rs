//! Connections: accepting them, TLS, limits, and the threads that serve them.

pub(crate) mod accept;
pub(crate) mod background;
pub(crate) mod budget;
pub(crate) mod client_tls;
pub(crate) mod connections;
pub(crate) mod control;
pub(crate) mod descriptors;
pub(crate) mod detach;
pub(crate) mod disconnect;
pub(crate) mod listener;
pub(crate) mod pem;
mod reset;
mod stream_tasks;
pub(crate) mod tls;
pub(crate) mod tls_error;
mod tls_failure;
pub(crate) mod workers;
pub(crate) mod write_collector;
pub(crate) mod write_timeout;
