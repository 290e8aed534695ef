//! The options with which commands read a backup.

use std::path::PathBuf;

use clap::Args;

use crate::{
    cli::output::write_error,
    clock::{Clock as _, SystemClock},
    features::backup::{Identities, Location, Reader, Rebuilt, Target, Timeline},
    input::parse_time,
};

/// Options for reading the objects of a backup.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) struct SourceFlags {
    /// Timeline of the backup, from `revgate backup list`.
    #[arg(long, value_name = "ID")]
    pub(in crate::cli) timeline: Option<Timeline>,

    /// File with a private key of age, for an encrypted backup. Can be repeated.
    #[arg(long, short = 'i', value_name = "FILE")]
    identity: Vec<PathBuf>,

    /// Ask the metadata service of the cloud for credentials, if there are no others.
    #[arg(long)]
    metadata_service: bool,
}

impl SourceFlags {
    pub(in crate::cli) fn open(&self, url: &str) -> Result<Reader, String> {
        let mut identities = Identities::default();
        self.identity.iter().try_for_each(|path| identities.add_file(path))?;
        open(url, self.metadata_service, identities)
    }
}

pub(super) fn open(url: &str, uses_metadata: bool, identities: Identities) -> Result<Reader, String> {
    let location = Location::parse(url).map_err(|problem| format!("invalid URL of the backup: {problem}"))?;
    Reader::new(location.open(uses_metadata)?, identities).map_err(|error| format!("failed to start a thread: {error}"))
}

/// Returns the state that `--revision` and `--at` select. A relative time counts from the clock of this machine.
pub(in crate::cli) fn target(revision: Option<i64>, at: Option<&str>) -> Result<Target, String> {
    let Some(at) = at else { return Ok(revision.map_or(Target::Newest, Target::Revision)) };
    let now = SystemClock::new().unix_time();
    match parse_time(at, now).map_err(|problem| format!("--at: {problem}"))? {
        time if time > now => Err("--at: the time is in the future: check its zone".into()),
        time => Ok(Target::Time(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))),
    }
}

pub(in crate::cli) fn print_warnings(rebuilt: &Rebuilt) {
    // If standard error is closed, they cannot be reported anywhere.
    rebuilt.warnings.iter().for_each(|warning| drop(write_error(&format!("warning: {warning}\n"))));
}
