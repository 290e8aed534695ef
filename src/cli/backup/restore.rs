//! `revgate backup restore`: creates a data dir with a past state.

use std::{process::ExitCode, sync::Arc};

use clap::Args;

use super::source::{self, SourceFlags};
use crate::{
    cli::{
        output,
        output::{EXIT_FAILED, EXIT_USAGE, progress::Bar},
        snapshot::{member, member::MemberFlags},
    },
    disk::{Disk, RealDisk},
    features::backup::{Rebuilt, Target},
    input::format_time,
    server::offline::{Jump, OfflineError, RestoreOptions, RestoreReport, restore_backup},
};

/// Flags of `revgate backup restore`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct RestoreFlags {
    /// URL of the backup, as in --backup-url.
    url: String,

    /// Restore this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,

    /// Restore the state at this time, such as 2026-12-25T09:30:00Z, or -10m for ten minutes ago.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "revision")]
    at: Option<String>,

    #[command(flatten)]
    source: SourceFlags,

    #[command(flatten)]
    member: MemberFlags,

    /// Keep the revision and the history. Clients that saw later revisions may then miss changes. By default, the
    /// revision jumps at least 1,000,000,000 above the backup, and the history counts as compacted.
    #[arg(long)]
    keep_revision: bool,

    /// Jump this number of revisions above the highest one in the backup.
    #[arg(
        long, value_name = "REVISIONS", conflicts_with = "keep_revision",
        value_parser = clap::value_parser!(i64).range(1..)
    )]
    bump_revision: Option<i64>,
}

pub(super) fn run(flags: &RestoreFlags) -> ExitCode {
    let prepare = || -> Result<_, String> {
        let target = source::target(flags.revision, flags.at.as_deref())?;
        Ok((target, flags.member.options(flags.url.clone().into())?, flags.source.open(&flags.url)?))
    };
    let (target, options, reader) = match prepare() {
        Ok(prepared) => prepared,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let jump = if flags.keep_revision { Jump::None } else { flags.bump_revision.map_or(Jump::Default, Jump::By) };
    let restored = reader.select(flags.source.timeline, target).map_err(OfflineError::from).and_then(|selection| {
        let (disk, bar): (Arc<dyn Disk>, _) = (Arc::new(RealDisk), Bar::new("restoring"));
        restore_backup(&disk, (&reader, &selection), (&options, jump), &|done, total| bar.show(done, total))
    });
    match restored {
        Ok((rebuilt, report)) => {
            source::print_warnings(&rebuilt);
            output::print(&to_text(target, &options, &rebuilt, &report));
            ExitCode::SUCCESS
        }
        Err(error) => output::failed(error, EXIT_FAILED),
    }
}

fn to_text(target: Target, options: &RestoreOptions, rebuilt: &Rebuilt, report: &RestoreReport) -> String {
    let time = rebuilt.millis.map(|millis| format!(", written at {},", format_time(millis))).unwrap_or_default();
    let state = match target {
        Target::Time(millis) => format!("--at {}", format_time(millis)),
        Target::Newest | Target::Revision(_) => format!("--revision {}", rebuilt.revision),
    };
    let (timeline, data_dir) = (rebuilt.timeline, options.data_dir.display());
    let encryption =
        if rebuilt.is_encrypted { ", and --backup-recipient, without which it is not encrypted" } else { "" };
    format!("restored revision {}{time} of timeline {timeline} into {data_dir}\n", rebuilt.revision)
        + &member::to_text(options, report, &format!("the other members with --timeline {timeline} {state}"))
        + &format!("to continue the backup, add --backup-url{encryption}\n")
}
