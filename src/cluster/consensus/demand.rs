//! The disk space that commands and log entries need.

use super::{batch::ProposalBatch, log::log_store::LogStore, types::Payload};
use crate::{
    base::proto::revgatepb::{Command, command::Request},
    store::{
        apply::ReplicatedState,
        space::{Claim, Demand, Role, Work},
    },
};

/// Returns the demand of a command, and the role in which a leader takes it. etcd has already committed an import.
pub(super) fn demand_of(state: &ReplicatedState, command: &Command) -> (Demand, Role) {
    let demand = state.command_demand(command);
    let is_import = matches!(command.request, Some(Request::Follow(_))) && demand.work != Work::Control;
    (demand, if is_import { Role::Follower } else { Role::Proposer })
}

/// Returns the demand of a batch, and the role for the commands that need space.
pub(super) fn combine(demands: Vec<(Demand, Role)>) -> (Demand, Role) {
    let add = |(sum, role): (Demand, Role), (demand, other): (Demand, Role)| {
        (sum + demand, if demand.work > sum.work { other } else { role })
    };
    demands.into_iter().fold((Demand::default(), Role::Proposer), add)
}

/// Claims the space of a batch that is in a log already.
pub(super) fn claim_logged(state: &ReplicatedState, batch: &ProposalBatch, commands: &[Command]) -> Claim {
    let demand = commands.iter().map(|command| state.command_demand(command)).sum();
    state.store.space().claim(demand, batch.encoded().len() as u64)
}

/// Claims the space of the entries that a start finds in the log, and not in the data file.
pub(super) fn claim_unapplied(state: &ReplicatedState, log: &LogStore) {
    // The library's index of the first such entry.
    let first = state.store.durable_position().index;
    for entry in log.cache().slice(first, u64::MAX) {
        // Apply reports a malformed entry.
        if let Payload::Normal(batch) = &entry.payload
            && let Ok(commands) = batch.shared_commands()
        {
            let mut claim = claim_logged(state, batch, &commands);
            claim.written();
            batch.set_claim(claim);
        }
    }
}
