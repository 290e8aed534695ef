//! Simulation of clusters. All members run their services in one thread, with simulated time, network and log disks.
//!
//! The files are real. The simulation blocks while a thread of the storage engine works for it, so these threads do not
//! change the order of events. A seed repeats a run exactly if Tokio can be seeded too, which needs
//! `--cfg tokio_unstable`. `.ci/cargo` sets it.

#![allow(clippy::unwrap_used, reason = "tests")]

mod backup;
mod catching_up;
mod clients;
pub(crate) mod clock;
pub(crate) mod cluster;
mod differences;
mod early_commits;
mod episodes;
mod features;
mod followers;
mod full_disks;
mod full_history;
mod gate;
mod health;
pub(crate) mod history;
mod idempotency;
mod kept_leases;
mod lease_time;
mod ledger;
mod locks;
mod lost_log_ends;
mod membership;
mod mistakes;
mod network;
mod random;
mod reads;
mod replaced_source;
mod scenarios;
mod slow;
mod small_disks;
mod source;
mod stack;
mod status;
mod upgrade;
mod writes;
