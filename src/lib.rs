//! revgate: a durable key-value store with watches. It serves etcd v3's API as JSON over HTTP and WebSocket, and over
//! gRPC.
//!
//! A program embeds a member with [`config::Settings::from_flags`] and [`server::Server`], and calls it with
//! [`server::client`].
//!
//! `docs/internals/architecture.md` describes the modules. Each one imports only from later lines of this list:
//!
//! 1. `main`, `cli`, [`server`]
//! 2. `api`
//! 3. `service`
//! 4. `features`
//! 5. `member`
//! 6. `consensus`, `client`, `task`
//! 7. `apply`
//! 8. `lease`, `auth`, `watch`, `members`
//! 9. `mvcc`
//! 10. `wal`, `bolt`
//! 11. `disk`, `usage`, `limits`, `space`
//! 12. `proto`, [`config`], `error`, `clock`, `background`, `metrics`, `memory`, `sha256`, `input`, `kubernetes`,
//!     `compression`, `shell`, `sort`, `sync`, `version`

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
