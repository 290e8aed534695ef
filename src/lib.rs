//! revgate: a durable key-value store with watches. It serves etcd v3's API as JSON over HTTP and WebSocket, and over
//! gRPC.
//!
//! A program embeds a member with [`config::Settings::from_flags`] and [`server::Server`], and calls it with
//! [`server::client`].
//!
//! `docs/internals/architecture.md` describes the private modules and their layers.

mod api;
mod base;
mod cli;
mod cluster;
mod features;
mod net;
pub mod server;
mod service;
mod store;
#[doc(hidden)]
pub mod testing;

/// The entry point of the program.
#[doc(hidden)]
pub use self::cli::run;

/// The settings of a member.
pub mod config {
    pub use crate::base::config::{InvalidFlags, Settings};
}
