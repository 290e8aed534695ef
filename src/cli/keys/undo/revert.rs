//! `revgate revert`: writes a past state of folders as new revisions.

use std::ffi::OsString;

use clap::{ArgGroup, Args};

use super::{past::PastFlags, restore::RestoreFlags};
use crate::cli::{
    client::{Client, ClientFlags, CommandError},
    keys::target::Target,
};

/// Flags of `revgate revert`.
#[derive(Args, Clone, Debug)]
#[command(group(ArgGroup::new("when").required(true).args(["revision", "at"])))]
pub(in crate::cli) struct RevertFlags<const LAZY: bool = true> {
    /// Folders, which end in a slash, or keys. They are written in this order.
    #[arg(value_name = "FOLDER/", required = true)]
    names: Vec<OsString>,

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
    let past = flags.past.read(&client, &targets).await?;
    let parts = Vec::from_iter(targets.iter().map(|target| (target, past.source(target))));
    flags.restore.restore(&client, &parts, past.time.as_deref(), true).await
}
