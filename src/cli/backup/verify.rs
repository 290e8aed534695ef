//! `revgate backup verify`: reads a whole backup, and names what is damaged or missing.

use std::process::ExitCode;

use clap::Args;
use serde_json::json;

use super::{list, source::SourceFlags};
use crate::{
    cli::{
        output,
        output::{EXIT_FAILED, EXIT_USAGE, progress::Bar},
    },
    features::backup::Verification,
};

/// Flags of `revgate backup verify`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct VerifyFlags {
    /// URL of the backup, as in --backup-url.
    url: String,

    #[command(flatten)]
    source: SourceFlags,

    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(flags: &VerifyFlags) -> ExitCode {
    let verified = flags.source.open(&flags.url).and_then(|reader| {
        let bar = Bar::new("verifying");
        reader.verify(flags.source.timeline, &|done, total| bar.show(done, total)).map_err(|error| error.to_string())
    });
    let all = match verified {
        Ok(all) => all,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let is_intact = all.iter().all(|verification| verification.problems.is_empty());
    if flags.json {
        let timelines = all.iter().map(|Verification { catalog, problems }| {
            let mut timeline = list::to_json(catalog);
            timeline["problems"] = json!(problems);
            timeline
        });
        output::print_json(&json!({"intact": is_intact, "timelines": Vec::from_iter(timelines)}));
    } else {
        output::print(&to_text(&all));
    }
    if is_intact { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) }
}

fn to_text(all: &[Verification]) -> String {
    let mut text = list::to_text(all.iter().map(|verification| &verification.catalog));
    for Verification { catalog, problems } in all {
        text += &format!("\ntimeline {}: {} objects are intact\n", catalog.timeline, catalog.objects().count());
        text.extend(problems.iter().map(|problem| format!("problem: {problem}\n")));
        if let Some((_, last)) = catalog.ranges().last().filter(|_| !problems.is_empty()) {
            text += &format!("the last revision that can be restored is {}\n", last.revision);
        }
    }
    text
}
