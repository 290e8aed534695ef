//! `revgate revert`: writes a past state of folders as a new revision.

use std::ffi::OsString;

use clap::{ArgGroup, Args};

use super::{comparison::Sides, past::PastFlags, report::Purpose, restore::RestoreFlags};
use crate::cli::{
    client::{Client, ClientFlags, CommandError},
    keys::{target::Target, targets::MatchFlag},
};

/// Flags of `revgate revert`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("when").required(true).args(["revision", "at"])))]
pub(in crate::cli) struct RevertFlags<const LAZY: bool = true> {
    /// Folders, which end in a slash, or keys. With --steps, they are written in this order.
    #[arg(value_name = "FOLDER/", required = true)]
    names: Vec<OsString>,

    #[command(flatten)]
    matching: MatchFlag,

    #[command(flatten)]
    past: PastFlags,

    #[command(flatten)]
    restore: RestoreFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

pub(in crate::cli::keys) async fn run(client: Client, flags: &RevertFlags) -> Result<(), CommandError> {
    let mut targets: Vec<Target> = Vec::new();
    for target in flags.names.iter().map(|name| Target::new(name)) {
        flags.restore.check(&target, false)?;
        // A key in two plans would conflict with itself.
        if !targets.iter().any(|outer| outer.contains(target.name())) {
            targets.retain(|inner| !target.contains(inner.name()));
            targets.push(target);
        }
    }
    let selection = flags.matching.selection(&flags.names)?;
    let past = flags.past.read(&client, &targets).await?;
    let sides = |target| Sides { selection: selection.as_ref(), ..Sides::of(target, past.source(target)) };
    let parts = Vec::from_iter(targets.iter().map(sides));
    flags.restore.restore(&client, Purpose::Revert(past.revision), &parts, past.time.as_deref(), true).await
}
