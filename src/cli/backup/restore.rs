//! `revgate backup restore`: creates a data dir with a past state.

use std::process::ExitCode;

use clap::Args;

use super::source::{self, SourceFlags};
use crate::{
    cli::{
        output::{self, EXIT_FAILED, EXIT_USAGE, progress::Bar},
        snapshot::member::{self, MemberFlags},
    },
    features::backup::{ExactState, Rebuilt, Target},
    server::offline::{Jump, OfflineError, RestoreOptions, RestoreReport, begin_restore, restore_backup},
    store::mvcc::JumpPlan,
};

/// Flags of `revgate backup restore`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct RestoreFlags<const LAZY: bool = true> {
    /// URL of the backup, as in --backup-url.
    url: String,

    /// Restore this revision.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    revision: Option<i64>,

    /// Restore the state at this time, such as 2026-12-25T09:30:00Z, or -10m for ten minutes ago.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "revision")]
    at: Option<String>,

    /// Restore exactly the state of an earlier restore, which has printed this option. It includes the jump of the revision.
    #[arg(long, value_name = "ID", requires_all = ["revision", "timeline"], value_parser = parse_state)]
    state: Option<(ExactState, Jump)>,

    #[command(flatten)]
    source: SourceFlags,

    #[command(flatten)]
    member: MemberFlags,

    /// Continue with the next revision. Clients that saw later ones may then miss changes. By default, the revision
    /// jumps past all that clients may have seen.
    #[arg(long)]
    keep_revision: bool,

    /// Jump this number of revisions above the highest one in the backup, and compact the history.
    #[arg(
        long, value_name = "REVISIONS", conflicts_with = "keep_revision",
        value_parser = clap::value_parser!(i64).range(1..)
    )]
    bump_revision: Option<i64>,
}

/// Parses a state without its revision, and the end of the jump. The end 0 is followed by the revision that it must pass.
fn parse_state(text: &str) -> Result<(ExactState, Jump), &'static str> {
    let parse = || {
        let parts = Vec::from_iter(text.split('.'));
        let ([snapshot, index, sum], jump) = parts.split_first_chunk()?;
        let (snapshot_index, index, sum) = (snapshot.parse().ok()?, index.parse().ok()?, sum.parse().ok()?);
        let revision = |text: &str| text.parse().ok().filter(|revision| *revision > 0);
        let jump = match jump {
            ["0", above] => Jump::AtStart(Some(revision(above)?)),
            [to] => Jump::To(revision(to)?),
            _ => return None,
        };
        Some((ExactState { revision: 0, snapshot_index, index, sum }, jump))
    };
    parse().ok_or("expected the value that the first restore has printed")
}

pub(super) fn run(flags: &RestoreFlags) -> ExitCode {
    restore(flags).map_or_else(|(error, code)| output::failed(error, code), |()| ExitCode::SUCCESS)
}

/// Fails with a text and an exit code.
fn restore(flags: &RestoreFlags) -> Result<(), (String, u8)> {
    let (usage, failed) = (|error| (error, EXIT_USAGE), |error: OfflineError| (error.to_string(), EXIT_FAILED));
    let options = flags.member.options(flags.url.clone().into()).map_err(usage)?;
    begin_restore(&options).map_err(failed)?;
    let reader = flags.source.open(&flags.url).map_err(usage)?;
    let (target, jump) = match flags.state.zip(flags.revision) {
        Some(((state, jump), revision)) => (Target::Exact(ExactState { revision, ..state }), jump),
        None => (
            source::target(&reader, flags.revision, flags.at.as_deref()).map_err(usage)?,
            if flags.keep_revision { Jump::None } else { flags.bump_revision.map_or(Jump::AtStart(None), Jump::By) },
        ),
    };
    let selection = reader.select(flags.source.timeline, target).map_err(|error| failed(error.into()))?;
    let bar = Bar::new("restoring");
    let (rebuilt, report) =
        restore_backup((&reader, &selection), (&options, jump), &|done, total| bar.show(done, total))
            .map_err(failed)?;
    drop(bar);
    source::print_warnings(&rebuilt);
    output::print(&to_text(&options, &rebuilt, &report));
    Ok(())
}

fn to_text(options: &RestoreOptions, rebuilt: &Rebuilt, report: &RestoreReport) -> String {
    let ExactState { revision, snapshot_index, index, sum } = rebuilt.state;
    let jump = match report.jump {
        JumpPlan::AtStart { above } => format!("0.{above}"),
        JumpPlan::Keep | JumpPlan::Bump(_) => report.revisions.after.to_string(),
    };
    let same =
        format!("--timeline {} --revision {revision} --state {snapshot_index}.{index}.{sum}.{jump}", rebuilt.timeline);
    let encryption = if rebuilt.is_encrypted { ", and --backup-recipient" } else { "" };
    format!("restored {} into {}\n", source::describe(rebuilt), options.data_dir.display())
        + &member::to_text(options, report, &format!("the other members with {same}"))
        + &format!("only if this store replaces the original, add --backup-url{encryption}; a drill runs without\n")
        + &source::describe_checks(rebuilt)
}
