//! `revgate check`: checks the integrity of a file.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
};

use clap::Args;

use crate::{
    server::offline::{CheckReport, check_file, input_name},
    store::{
        bolt::DamagedRange,
        disk::{Disk, RealDisk},
        mvcc::{Revision, buckets},
    },
};

use crate::cli::output::{self, EXIT_FAILED};

/// Exit code if the file cannot be read.
const EXIT_UNREADABLE: u8 = 2;

/// Flags of `revgate check`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct CheckFlags<const LAZY: bool = true> {
    /// Data dir, data file or snapshot, also compressed with gzip or zstd; - means standard input. It is not
    /// changed.
    file: PathBuf,
}

pub(in crate::cli) fn run(flags: &CheckFlags) -> ExitCode {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    match check_file(&disk, &flags.file) {
        Ok(report) => {
            output::print(&to_text(input_name(&flags.file), &report));
            ExitCode::from(if report.findings_total == 0 { 0 } else { EXIT_FAILED })
        }
        Err(error) => {
            let code = if error.is_damage() { EXIT_FAILED } else { EXIT_UNREADABLE };
            output::failed(error, code)
        }
    }
}

fn to_text(file: &Path, report: &CheckReport) -> String {
    let file = file.display();
    if report.findings_total == 0 {
        let values = match (report.has_hash, report.has_checksums) {
            (true, _) => " and values, and its SHA-256 is correct",
            (false, true) => " and values",
            (false, false) => "; it has no checksums and no hash, so its values were not verified",
        };
        return format!("{file} is intact: checked {} keys{values}\n", report.pairs);
    }
    let mut text = String::new();
    for finding in &report.findings {
        text += &format!("{finding}\n");
        if let Some(damaged) = &finding.place {
            text += &format!("    {}\n", keys_text(damaged));
        }
    }
    let more = report.findings_total - report.findings.len() as u64;
    if more > 0 {
        text += &format!("and {more} more\n");
    }
    text + &format!("{file} is damaged: {} findings\n", report.findings_total)
}

/// Describes the affected bucket and keys.
fn keys_text(damaged: &DamagedRange) -> String {
    let bucket = match &damaged.bucket[..] {
        [] => "list of buckets".to_owned(),
        name => format!("bucket {}", output::key(name)),
    };
    // Only the keys of `buckets::KEY` are encoded revisions.
    let revision = |key: &[u8]| Revision::decode(key).filter(|_| damaged.bucket == buckets::KEY);
    let name = |key: &[u8]| match revision(key) {
        Some((revision, _)) => format!("revision {}.{}", revision.main, revision.sub),
        None => output::key(key),
    };
    let keys = match (&damaged.low[..], damaged.high.as_deref()) {
        (low, Some(high)) if high.strip_suffix(&[0]) == Some(low) => name(low),
        ([], None) => "all keys".to_owned(),
        ([], Some(high)) => format!("keys before {}", name(high)),
        (low, None) => format!("keys from {}", name(low)),
        (low, Some(high)) => format!("keys from {} to {} (exclusive)", name(low), name(high)),
    };
    format!("{bucket}, {keys}")
}
