//! The options with which commands read a backup.

use std::{path::PathBuf, time::Duration};

use clap::Args;

use crate::{
    base::{
        clock::{Clock as _, DOUBT_MILLIS_MAX, SystemClock},
        input::{format_time, parse_time},
    },
    cli::{client::own_command, output::write_error},
    features::backup::{Identities, Location, Reader, Rebuilt, Retries, Target, Timeline},
};

/// Options for reading the objects of a backup.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::cli) struct SourceFlags<const LAZY: bool = true> {
    /// Timeline of the backup, from `revgate backup list`.
    #[arg(long, value_name = "ID")]
    pub(in crate::cli) timeline: Option<Timeline>,

    /// File with a private key of age, for an encrypted backup. Can be repeated.
    #[arg(long, short = 'i', value_name = "FILE")]
    identity: Vec<PathBuf>,

    /// Ask the metadata service of the cloud for credentials, if there are no others.
    #[arg(long)]
    metadata_service: bool,

    /// Accept a state that differs from the digest in the backup.
    #[arg(long)]
    pub(super) skip_digest_check: bool,
}

impl SourceFlags {
    pub(in crate::cli) fn open(&self, url: &str) -> Result<Reader, String> {
        let mut identities = Identities::default();
        self.identity.iter().try_for_each(|path| identities.add_file(path))?;
        let mut reader = open(url, (self.metadata_service, Retries::Many), identities)?;
        reader.checks_digest = !self.skip_digest_check;
        reader.command = own_command();
        Ok(reader)
    }

    /// Fails if an option is given to a command that reads no backup.
    pub(in crate::cli) fn check_unused(&self) -> Result<(), String> {
        if self.skip_digest_check {
            return Err("--skip-digest-check needs --from".into());
        }
        (*self == SourceFlags::default())
            .then_some(())
            .ok_or("--timeline, --identity and --metadata-service need --from".into())
    }
}

pub(super) fn open(
    url: &str,
    (uses_metadata, retries): (bool, Retries),
    identities: Identities,
) -> Result<Reader, String> {
    let location = Location::parse(url).map_err(|problem| format!("invalid URL of the backup: {problem}"))?;
    Reader::new(location.open(uses_metadata, retries)?, identities)
        .map_err(|error| format!("failed to start a thread: {error}"))
}

/// Returns the state that `--revision` and `--at` select. A relative time counts from the clock of this machine.
pub(in crate::cli) fn target(reader: &Reader, revision: Option<i64>, at: Option<&str>) -> Result<Target, String> {
    let Some(at) = at else { return Ok(revision.map_or(Target::Newest, Target::Revision)) };
    let now = SystemClock::new().unix_time();
    match parse_time(at, now).map_err(|problem| format!("--at: {problem}"))? {
        // The clock of this machine may be behind by seconds. The backup knows until when it is whole.
        time if time > now + Duration::from_millis(DOUBT_MILLIS_MAX) => {
            Err("--at: the time is in the future: check its zone".into())
        }
        time => {
            if parse_time(at, Duration::ZERO) != Ok(time) {
                reader.check_clock().map_err(|error| error.to_string())?;
            }
            Ok(Target::Time(u64::try_from(time.as_millis()).unwrap_or(u64::MAX)))
        }
    }
}

pub(in crate::cli) fn print_warnings(rebuilt: &Rebuilt) {
    // If standard error is closed, they cannot be reported anywhere.
    rebuilt.warnings.iter().for_each(|warning| drop(write_error(&format!("warning: {warning}\n"))));
}

/// Names the state that a command has reached.
pub(in crate::cli) fn describe(rebuilt: &Rebuilt) -> String {
    let time = rebuilt.millis.map(|millis| format!(", written at {},", format_time(millis))).unwrap_or_default();
    format!("revision {}{time} of timeline {}", rebuilt.revision, rebuilt.timeline)
}

/// Returns lines on how far the backup is whole, and on the digest.
pub(super) fn describe_checks(rebuilt: &Rebuilt) -> String {
    let whole = rebuilt.whole_millis.map(|millis| format!("the timeline is whole until {}\n", format_time(millis)));
    whole.unwrap_or_default()
        + &match rebuilt.proven_revision {
            Some(revision) => format!("the digest of the leader matches at revision {revision}\n"),
            None => "no digest was compared\n".into(),
        }
}
