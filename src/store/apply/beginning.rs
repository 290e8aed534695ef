//! The steps with which a new, a restored or a forced cluster begins. They precede the commands of their log entry.

use super::{Applier, ApplyFatal, ReplicatedState};
use crate::{
    base::proto::revgatepb::{Beginning, Command, command::Request},
    store::{
        members::{Feature, Lineage},
        mvcc::MvccError,
    },
};

/// The values that all members take from a log entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryFacts {
    pub(crate) index: u64,
    /// A number that the proposer has drawn at random.
    pub(crate) random: u64,
    /// Time of the leader, in milliseconds since the Unix epoch; 0 in entries of early releases.
    pub(crate) millis: u64,
}

impl Applier {
    /// Takes the steps that precede the commands of the entry that is applied next.
    pub(crate) fn begin_entry(&mut self, commands: &[Command], entry: EntryFacts) -> Result<(), ApplyFatal> {
        if entry.index <= self.position().index {
            return Ok(());
        }
        let state = self.state();
        let ReplicatedState { store, members, .. } = state;
        let fatal = |error: MvccError| ApplyFatal { index: entry.index, source: error.into() };
        // A restore removes the level. With a level, an earlier release has run the store without the jump.
        let is_new = members.feature_level() == 1;
        if is_new && let Some(pending) = store.pending_jump() {
            jump(state, pending.above, entry).map_err(fatal)?;
        }
        for command in commands {
            let Some(Request::FeatureLevelSet(level)) = command.request else { continue };
            if level >= Feature::Lineage.level() && !members.allows(Feature::Lineage) {
                store.stage(vec![members.set_lineage(Lineage { id: entry.random.max(1), index: entry.index })]);
            }
            match command.extension.as_ref().map(|extension| extension.beginning()) {
                Some(Beginning::Created) if is_new => store.stage(vec![members.set_compacts_by_default(true)]),
                // The revisions of a copy are those of its etcd.
                Some(Beginning::Forced) if !members.follow.is_active() => jump(state, 0, entry).map_err(fatal)?,
                _ => {}
            }
        }
        Ok(())
    }
}

fn jump(state: &ReplicatedState, above: i64, entry: EntryFacts) -> Result<(), MvccError> {
    let from = state.store.revision();
    if let Some(changes) = state.store.jump(above, entry.millis, entry.random)? {
        tracing::info!(from, to = changes.revision, "revision jumped past those that clients may have seen");
        state.hub.notify(changes);
    }
    Ok(())
}
