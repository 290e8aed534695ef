//! `revgate backup verify`: reads a whole backup, and names what is damaged or missing.

use std::{process::ExitCode, time::Duration};

use clap::Args;
use serde_json::json;

use super::{
    list,
    source::{self, SourceFlags},
};
use crate::{
    base::input::{format_age, format_time, parse_duration},
    cli::output::{self, EXIT_FAILED, EXIT_USAGE, progress::Bar},
    features::backup::{BackupError, Reader, Rebuilt, Target, Verification},
    server::offline::try_restore,
};

/// Flags of `revgate backup verify`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct VerifyFlags<const LAZY: bool = true> {
    /// URL of the backup, as in --backup-url.
    url: String,

    #[command(flatten)]
    source: SourceFlags,

    /// Also rebuild the newest state in TMPDIR, and compare it with the digest of the leader.
    #[arg(long, conflicts_with = "skip_digest_check")]
    restore: bool,

    /// Fail unless the backup is whole until this long ago. An idle store proves that every 30 seconds.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_age: Option<Duration>,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: &VerifyFlags) -> ExitCode {
    match flags.source.open(&flags.url).and_then(|reader| verify(flags, &reader).map_err(|error| error.to_string())) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILED),
        Err(error) => output::failed(error, EXIT_USAGE),
    }
}

/// Prints the result. Returns true if the backup has passed.
fn verify(flags: &VerifyFlags, reader: &Reader) -> Result<bool, BackupError> {
    let bar = Bar::new("verifying");
    let all = reader.verify(flags.source.timeline, &|done, total| bar.show(done, total))?;
    drop(bar);
    let (mut problems, checks_newest) = (Vec::new(), flags.restore || flags.max_age.is_some());
    let rebuilt = match checks_newest.then(|| check_newest(flags, reader, &mut problems)).transpose() {
        Ok(rebuilt) => rebuilt.flatten(),
        Err(error @ (BackupError::Bucket { .. } | BackupError::Io { .. })) => return Err(error),
        Err(error) => {
            problems.push(error.to_string());
            None
        }
    };
    let is_intact = problems.is_empty() && all.iter().all(|verification| verification.problems.is_empty());
    if flags.json {
        let timelines = all.iter().map(|Verification { catalog, problems }| {
            let mut timeline = list::to_json(catalog, reader.now());
            timeline["problems"] = json!(problems);
            timeline
        });
        let mut report = json!({"intact": is_intact, "timelines": Vec::from_iter(timelines)});
        if checks_newest {
            report["problems"] = json!(problems);
        }
        if let Some(Rebuilt { timeline, revision, millis, proven_revision, .. }) = rebuilt {
            report["restored"] = json!({
                "timeline": timeline.to_string(), "revision": revision, "time": millis.map(format_time),
                "digest_revision": proven_revision,
            });
        }
        output::print_json(&report);
    } else {
        let mut text = to_text(&all, reader.now());
        text.extend(rebuilt.map(|it| format!("\nrebuilt {}\n{}", source::describe(&it), source::describe_checks(&it))));
        text.extend(problems.iter().map(|problem| format!("problem: {problem}\n")));
        output::print(&text);
    }
    Ok(is_intact)
}

/// Checks the state that a restore without options would select.
fn check_newest(
    flags: &VerifyFlags,
    reader: &Reader,
    problems: &mut Vec<String>,
) -> Result<Option<Rebuilt>, BackupError> {
    let mut selection = reader.select(flags.source.timeline, Target::Newest)?;
    if let Some(age) = flags.max_age {
        let limit = reader.now().saturating_sub(age.as_millis() as u64);
        reader.wait_until_whole(&mut selection, limit)?;
        match selection.catalog.whole_until(reader.now()) {
            Some(whole) if whole >= limit => {}
            Some(whole) => problems.push(format!(
                "the backup is too old: it is whole until {}, {} ago. Run revgate doctor on its cluster",
                format_time(whole),
                format_age(reader.now().saturating_sub(whole) / 1_000)
            )),
            None => problems.push("the age of the backup is unknown: check the clocks".into()),
        }
    }
    let restore = || {
        let bar = Bar::new("restoring");
        try_restore((reader, &selection), &|done, total| bar.show(done, total))
    };
    flags.restore.then(restore).transpose()
}

fn to_text(all: &[Verification], now: u64) -> String {
    let mut text = list::to_text(all.iter().map(|verification| &verification.catalog), now);
    for Verification { catalog, problems } in all {
        text += &format!("\ntimeline {}: {} objects are intact\n", catalog.timeline, catalog.objects().count());
        text.extend(problems.iter().map(|problem| format!("problem: {problem}\n")));
        if let Some((_, last)) = catalog.ranges().last().filter(|_| !problems.is_empty()) {
            text += &format!("the last revision that can be restored is {}\n", last.revision);
        }
    }
    text
}
