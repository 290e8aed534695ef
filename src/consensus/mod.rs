//! Replication of commands with Raft: proposals, linearizable reads, leadership, status and failures.
//!
//! This module wraps the `openraft` library and exposes none of its types. It does not interpret commands, and does not
//! depend on the formats of the log and of the backend file.

mod append_stream;
mod commit_delay;
mod disk_thread;
mod durable_log;
mod election_timer;
mod elections;
mod entry_cache;
mod entry_times;
mod error;
mod forwarding;
mod handle;
mod heartbeats;
mod incoming;
mod leadership;
mod log_store;
mod member_status;
mod membership;
mod network;
#[cfg(test)]
pub(crate) mod pause;
mod peers;
mod proposer;
mod raft_thread;
mod read_index;
mod recovery;
#[cfg(test)]
pub(crate) mod sim;
mod snapshot;
mod state_machine;
#[cfg(test)]
mod tests;
mod transport;
mod types;
mod wakeups;
mod wire;

pub(crate) use self::transport::CONTROL_BYTES_MAX;
pub use self::{
    error::ConsensusError,
    handle::{Consensus, Status},
    leadership::Follower,
    membership::MembershipDraft,
    proposer::ProposalCost,
    raft_thread::{ConsensusOptions, Identity},
    transport::{PeerCall, PeerError, Transport},
    types::restored_voters,
    wire::{read_refusal, refusal},
};
