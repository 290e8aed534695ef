//! Simulation of whole processes: starts, repairs and exits, with real files and the real peer protocol.
//!
//! Time, connections and the syncs of the log are simulated, as in `service::tests`. A supervisor starts each process
//! again after it exits.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cluster;
mod host;
mod machine;
mod random;
mod scenarios;
mod volumes;
