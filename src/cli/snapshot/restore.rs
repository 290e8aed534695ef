//! `revgate snapshot restore`: creates a data dir from a snapshot or data file.

use std::{path::PathBuf, process::ExitCode, sync::Arc};

use clap::Args;

use super::member::{self, MemberFlags};
use crate::{
    cli::output::{self, EXIT_FAILED, EXIT_USAGE, progress::Bar},
    server::offline::{RestoreOptions, RestoreReport, input_name, restore_file},
    store::{
        disk::{Disk, RealDisk},
        mvcc::JumpPlan,
    },
};

/// Flags of `revgate snapshot restore`. Those that etcdutl has too have the same names.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct RestoreFlags<const LAZY: bool = true> {
    /// Snapshot or data file to restore, also compressed with gzip or zstd; - means standard input.
    file: PathBuf,

    #[command(flatten)]
    member: MemberFlags,

    /// Directory of etcd's log, if the file is a data file of etcd that ran with --wal-dir.
    #[arg(long, value_name = "DIR", conflicts_with = "skip_log_check")]
    source_wal_dir: Option<PathBuf>,

    /// Continue with the next revision, for a move from etcd. By default, the revision jumps past all that clients may
    /// have seen.
    #[arg(long, conflicts_with = "bump_revision")]
    keep_revision: bool,

    /// Jump by this fixed number of revisions, as etcdutl does.
    #[arg(long, value_name = "REVISIONS", requires = "mark_compacted", value_parser = clap::value_parser!(i64).range(1..))]
    bump_revision: Option<i64>,

    /// Compact the history before the fixed jump.
    #[arg(long, requires = "bump_revision")]
    mark_compacted: bool,

    /// Do not check the SHA-256 of the file or, if it has none, its integrity.
    #[arg(long)]
    skip_hash_check: bool,

    /// Restore a data file even if its log is missing, is damaged, or has later writes. These writes are lost.
    #[arg(long)]
    skip_log_check: bool,
}

pub(super) fn run(flags: &RestoreFlags) -> ExitCode {
    let options = match options(flags) {
        Ok(options) => options,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let bar = Bar::new("restoring");
    let restored = restore_file(&disk, &options, &|done, total| bar.show(done, total));
    drop(bar);
    match restored {
        Ok(report) => {
            output::print(&to_text(&options, &report));
            ExitCode::SUCCESS
        }
        Err(error) => output::failed(error, EXIT_FAILED),
    }
}

fn options(flags: &RestoreFlags) -> Result<RestoreOptions, String> {
    let by_default = if flags.keep_revision { JumpPlan::Keep } else { JumpPlan::AtStart { above: 0 } };
    Ok(RestoreOptions {
        source_wal_dir: flags.source_wal_dir.clone(),
        jump: flags.bump_revision.map_or(by_default, JumpPlan::Bump),
        skip_hash_check: flags.skip_hash_check,
        skip_log_check: flags.skip_log_check,
        ..flags.member.options(flags.file.clone())?
    })
}

fn to_text(options: &RestoreOptions, report: &RestoreReport) -> String {
    let checked = match (report.has_hash, options.skip_hash_check) {
        (_, true) => "It was not checked.",
        (true, false) => "Its SHA-256 is correct.",
        (false, false) => "It is a data file without a hash, so its pages and records were checked.",
    };
    let log = match (report.matches_log, report.has_hash) {
        (true, _) => " It contains all writes of the log of etcd.",
        (false, true) => "",
        (false, false) => " Writes that its member had only in its log are missing.",
    };
    let data_dir = options.data_dir.display();
    format!("restored {} into {data_dir}. {checked}{log}\n", input_name(&options.file).display())
        + &member::to_text(options, report, "the same file with the same options for the other members")
}
