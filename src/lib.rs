//! revgate: a durable key-value store with watches. It serves etcd v3's API as JSON over HTTP and WebSocket, and over
//! gRPC.
//!
//! A program embeds a member with [`config::Settings::from_flags`] and [`server::Server`], and calls it with
//! [`server::client`]. The hidden modules are internal, and can change in any release.
//!
//! `docs/internals/architecture.md` describes the modules. Each one imports only from later lines of this list:
//!
//! 1. `main`, [`cli`], [`server`]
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

#[doc(hidden)]
pub mod api;
#[doc(hidden)]
pub mod apply;
#[doc(hidden)]
pub mod auth;
#[doc(hidden)]
pub mod background;
#[doc(hidden)]
pub mod bolt;
pub mod cli;
mod client;
#[doc(hidden)]
pub mod clock;
mod compression;
pub mod config;
#[doc(hidden)]
pub mod consensus;
#[doc(hidden)]
pub mod disk;
#[doc(hidden)]
pub mod error;
mod features;
mod input;
mod kubernetes;
#[doc(hidden)]
pub mod lease;
mod limits;
mod member;
#[doc(hidden)]
pub mod members;
mod memory;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod mvcc;
#[doc(hidden)]
pub mod proto;
pub mod server;
#[doc(hidden)]
pub mod service;
mod sha256;
mod shell;
mod sort;
mod space;
mod sync;
mod task;
mod usage;
mod version;
#[doc(hidden)]
pub mod wal;
#[doc(hidden)]
pub mod watch;

/// The earlier name of [`api`].
#[doc(hidden)]
pub use self::api as http;
#[cfg(fuzzing)]
#[doc(hidden)]
pub use self::kubernetes::fuzz::kubernetes_object as fuzz_kubernetes_object;
