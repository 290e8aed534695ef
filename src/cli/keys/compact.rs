//! `revgate compact`: removes old versions of keys.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::text::write_json;
use crate::cli::client::{self, ClientFlags, Empty};

/// Flags of `revgate compact`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct CompactFlags {
    /// Oldest revision that stays readable.
    #[arg(value_parser = clap::value_parser!(i64).range(1..))]
    revision: i64,

    /// Wait until the old versions are removed from the data file.
    #[arg(long)]
    physical: bool,

    /// Print the revision as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

pub(super) fn run(flags: &CompactFlags) -> ExitCode {
    client::run(&flags.client, async |client| {
        let request = json!({ "revision": flags.revision.to_string(), "physical": flags.physical });
        let Empty {} = client.call_once("/v3/kv/compaction", &request).await?;
        if flags.json {
            write_json(&json!({ "compacted": flags.revision }))?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
