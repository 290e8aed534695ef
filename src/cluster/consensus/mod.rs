//! Replication of commands with Raft: proposals, linearizable reads, leadership, status and failures.
//!
//! This module wraps the `openraft` library and exposes none of its types. It does not interpret commands, and does not
//! depend on the formats of the log and of the backend file.

mod apply_memory;
mod batch;
pub(crate) mod compressed_commands;
mod demand;
mod early_commit;
mod error;
mod handle;
mod integrity;
mod leadership;
mod log;
mod member_status;
mod membership;
mod network;
#[cfg(test)]
pub(crate) mod pause;
mod proposal_time;
mod proposer;
mod raft_thread;
mod read_index;
mod read_quorum;
mod samples;
#[cfg(test)]
pub(crate) mod sim;
mod space;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;

#[cfg(test)]
pub(crate) use self::network::no_peers::NoPeers;
pub(crate) use self::{
    apply_memory::reserve_for_apply,
    error::ConsensusError,
    handle::Consensus,
    leadership::Follower,
    membership::MembershipDraft,
    network::{
        transport::{PeerCall, PeerError, Transport},
        wire::{read_membership_refusal, refusal},
    },
    proposer::ProposalCost,
    raft_thread::{ConsensusOptions, Identity},
    types::restored_voters,
};
pub(crate) use self::{
    integrity::contradicts,
    network::transport::{CONTROL_BYTES_MAX, HintedResponse},
    types::has_commands,
};
