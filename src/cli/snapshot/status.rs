//! `revgate snapshot status`: shows the status of a snapshot or data file.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use clap::Args;
use serde_json::json;

use crate::{
    base::input::format_bytes,
    cli::output::{self, EXIT_FAILED},
    server::offline::snapshot_status,
    store::disk::{Disk, RealDisk},
};

/// Flags of `revgate snapshot status`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct StatusFlags<const LAZY: bool = true> {
    /// Snapshot or data file to read, also compressed with gzip or zstd; - means standard input.
    file: PathBuf,

    /// Print JSON with the field names of `etcdutl --write-out json snapshot status`.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: &StatusFlags) -> ExitCode {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let status = match snapshot_status(&disk, &flags.file) {
        Ok(status) => status,
        Err(error) => return output::failed(error, EXIT_FAILED),
    };
    let file = &status.file;
    if flags.json {
        output::print_json(&json!({
            "hash": file.hash,
            "revision": file.revision,
            "totalKey": file.total_keys,
            "totalSize": file.total_bytes,
            "version": file.version,
            "hasSha256": status.has_hash,
        }));
        return ExitCode::SUCCESS;
    }
    let row = [
        format!("{:x}", file.hash),
        file.revision.to_string(),
        file.total_keys.to_string(),
        format_bytes(file.total_bytes),
        file.version.clone(),
        if status.has_hash { "correct" } else { "none" }.to_owned(),
    ];
    output::print(&output::table(["hash", "revision", "total keys", "total size", "version", "SHA-256"], [row]));
    ExitCode::SUCCESS
}
