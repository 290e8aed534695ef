//! `revgate upgrade`: ends the hold after an upgrade.

use std::process::ExitCode;

use clap::Subcommand;
use serde::Deserialize as _;
use serde_json::Value;

use super::{
    client::{self, ClientError, ClientFlags, CommandError},
    output::{self, terminal::field},
};
use crate::features::upgrade::UpgradeStatus;

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand<const LAZY: bool = true> {
    /// Turn on the features of this release now. Releases with a lower feature level can then no longer open the store.
    Finish {
        /// Print the state as one JSON object.
        #[arg(long)]
        json: bool,

        #[command(flatten)]
        client: ClientFlags,
    },
}

impl UpgradeCommand {
    /// Runs the command and returns the exit code.
    pub(super) fn run(self) -> ExitCode {
        let UpgradeCommand::Finish { json, client } = self;
        client::run(&client, async |client| {
            let response: Value = client.post_json("/upgrade/finish").await.map_err(|error| match error {
                ClientError::Refused { status: 404, .. } => {
                    CommandError::Failed(format!("{error}. --endpoint must be a client URL of revgate"))
                }
                error => error.into(),
            })?;
            if json {
                output::print_json(&response);
            } else {
                let status = UpgradeStatus::deserialize(response).map_err(ClientError::from)?;
                output::print(&(field(&status.sentence) + "\n"));
            }
            Ok(())
        })
    }
}
