//! `revgate revert`: writes a past state of a folder as new revisions.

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
pub(in crate::cli) struct RevertFlags {
    /// Folder, which ends in a slash, or a key.
    #[arg(value_name = "FOLDER/")]
    name: OsString,

    #[command(flatten)]
    past: PastFlags,

    #[command(flatten)]
    restore: RestoreFlags,

    #[command(flatten)]
    pub(in crate::cli::keys) client: ClientFlags,
}

pub(in crate::cli::keys) async fn run(client: Client, flags: &RevertFlags) -> Result<(), CommandError> {
    let target = Target::new(&flags.name);
    flags.restore.check(&target, false)?;
    let past = flags.past.read(&client, &target).await?;
    flags.restore.restore(&client, &target, past.source(), true).await
}
