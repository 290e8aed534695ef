//! `revgate compact`: removes old versions of keys.

use clap::Args;
use serde_json::json;

use super::{
    moment::{revision_at, time_text},
    text::write_json,
};
use crate::{
    base::proto::etcdserverpb::CompactionRequest,
    cli::client::{Client, ClientFlags, CommandError},
};

/// Flags of `revgate compact`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct CompactFlags<const LAZY: bool = true> {
    /// Oldest revision that stays readable.
    #[arg(value_parser = clap::value_parser!(i64).range(1..), required_unless_present = "at")]
    revision: Option<i64>,

    /// Oldest time that stays readable, such as 2026-12-25T09:30:00Z, or -1h for one hour ago.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time_text, conflicts_with = "revision")]
    at: Option<String>,

    /// Wait until the old versions are removed from the data file.
    #[arg(long)]
    physical: bool,

    /// Print the revision as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &CompactFlags) -> Result<(), CommandError> {
    let revision = match flags.revision {
        Some(revision) => revision,
        None => revision_at(&client, flags.at.as_deref().unwrap_or_default()).await?,
    };
    let request = CompactionRequest { revision, physical: flags.physical };
    client.change("/v3/kv/compaction", &request).await?;
    if flags.json {
        write_json(&json!({ "compacted": revision }))?;
    }
    Ok(())
}
