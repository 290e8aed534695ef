//! The options that `revert` and `import` share.

use clap::Args;

use super::{
    comparison::Sides,
    dialog::{DialogFlags, Job},
    plan::{Goal, Leases, LiveKeys},
    report::Purpose,
};
use crate::cli::{
    client::{Client, CommandError},
    keys::target::Target,
};

#[derive(Args, Clone, Debug)]
pub(super) struct RestoreFlags<const LAZY: bool = true> {
    #[command(flatten)]
    dialog: DialogFlags,

    /// Write up to 128 keys at a time, for work that does not fit into one revision. Clients see the states in between.
    /// A key that has changed meanwhile keeps its new value, and the other keys are still written.
    #[arg(long)]
    steps: bool,

    /// Also write keys whose lease has ended. They get no lease, so they never expire.
    #[arg(long)]
    drop_ended_leases: bool,

    /// Also delete and overwrite keys with a live lease, and the keys of locks. A lock may then get a second holder.
    #[arg(long)]
    include_live_keys: bool,

    /// Accept an empty name, which stands for all keys of the store.
    #[arg(long)]
    all_keys: bool,
}

impl RestoreFlags {
    /// Fails unless the command may run. `uses_stdin` is true if standard input is not free for an answer.
    pub(super) fn check(&self, target: &Target, uses_stdin: bool) -> Result<(), CommandError> {
        target.check_named(self.all_keys)?;
        self.dialog.check(uses_stdin)
    }

    /// Gives each target the state of its source, which was written at `time`. `deletes` is true if keys that a source
    /// lacks are deleted.
    pub(super) async fn restore(
        &self,
        client: &Client,
        purpose: Purpose<'_>,
        parts: &[Sides<'_>],
        time: Option<&str>,
        deletes: bool,
    ) -> Result<(), CommandError> {
        let leases = if self.drop_ended_leases { Leases::DropEnded } else { Leases::SkipEnded };
        let live_keys = if self.include_live_keys { LiveKeys::Include } else { LiveKeys::Skip };
        let goals = parts.iter().map(|&sides| Goal { sides, deletes, leases, live_keys }).collect();
        let guarded = parts.iter().map(|sides| sides.target).collect();
        self.dialog.run(client, Job { purpose, time, goals, guarded, revision: 0, in_steps: self.steps }).await
    }
}
