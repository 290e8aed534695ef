//! Reads settings from the configuration file, whose keys are names of flags or keys of etcd's file.

use std::{collections::HashMap, path::Path};

use clap::Command;

use super::{
    Assignment, CONFIG_FILE, Origin, SourcesError,
    entries::{self, Entry},
    names::{Target, find_target, most_similar},
};
use crate::{
    base::input::{is_plain_number, text},
    server::flags::etcd_flags::Class,
};

/// Maximum size of the configuration file, in bytes.
const CONFIG_FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Durations that etcd's configuration file contains as a number of nanoseconds.
const NANOSECONDS: [&str; 5] = [
    "backend-batch-interval",
    "compaction-sleep-interval",
    "watch-progress-notify-interval",
    "warning-apply-duration",
    "warning-unary-request-duration",
];
/// Number of nanoseconds below which a plain number probably means another unit.
const NANOSECONDS_PLAUSIBLE_MIN: u64 = 1_000_000;

const CLIENT_TLS: &str = "client-transport-security";
const PEER_TLS: &str = "peer-transport-security";
const DISCOVERY: &str = "discovery-config";
const SOCKET_OPTIONS: &str = "socket-options";

/// Returns the settings in the file. Checks each value, even if another source overrides it.
pub(super) fn read<'a>(
    command: &'a Command,
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<Assignment<'a>>, SourcesError> {
    let failed = |line: Option<usize>, problem: &str| {
        let line = line.map(|line| format!(" line {line}")).unwrap_or_default();
        SourcesError::Value(format!("{}{line}: {problem}", path.display()))
    };
    let mut assignments = Vec::new();
    let mut first_lines = HashMap::new();
    let text = text::read_file(path, CONFIG_FILE_BYTES_MAX).map_err(|error| failed(None, &error.to_string()))?;
    let parsed = entries::parse(&text).map_err(|error| failed(error.line, &error.problem))?;
    for Entry { key, value, line } in parsed {
        if [CLIENT_TLS, PEER_TLS, DISCOVERY, SOCKET_OPTIONS].contains(&key.as_str()) {
            match value.filter(|value| !value.is_empty()) {
                Some(_) => return Err(failed(Some(line), &format!("{key}: expected indented lines NAME: VALUE"))),
                None => continue,
            }
        }
        let target = target(command, &key).ok_or_else(|| failed(Some(line), &unknown_key(command, &key)))?;
        let origin = Origin::File { path: path.to_owned(), line };
        let is_null = value.is_none();
        let assignment = Assignment::new(&key, target, value.unwrap_or_default().into(), origin);
        let name = &assignment.name;
        if name == CONFIG_FILE {
            return Err(failed(Some(line), "config-file is not allowed in a configuration file"));
        }
        if let (Target::Flag(_), Some(first)) = (target, first_lines.insert(name.clone(), line)) {
            return Err(failed(Some(line), &format!("{key} is set twice: --{name} is also in line {first}")));
        }
        if !is_null {
            let assignment = with_nanoseconds(assignment, warnings)?;
            assignment.check(command)?;
            assignments.push(assignment);
        }
    }
    Ok(assignments)
}

/// Returns the setting that a key stands for. Keys in a section have the form `section/key`.
fn target<'a>(command: &'a Command, key: &str) -> Option<Target<'a>> {
    let name = match key.split_once('/') {
        None if key == "experimental-snapshot-catch-up-entries" => "snapshot-catchup-entries".to_owned(),
        None => key.to_owned(),
        Some((CLIENT_TLS, "skip-client-san-verification")) => {
            return Some(Target::OfEtcd(Class::Harmless("the address of a client is never checked, as in etcd")));
        }
        Some((CLIENT_TLS, name @ ("allowed-cn" | "allowed-hostname"))) => format!("client-cert-{name}"),
        Some((CLIENT_TLS, "crl-file")) => "client-crl-file".to_owned(),
        Some((CLIENT_TLS, name)) if name.ends_with("-file") || matches!(name, "client-cert-auth" | "auto-tls") => {
            name.to_owned()
        }
        Some((PEER_TLS, name)) => {
            format!("peer-{}", name.replace("cert-allowed-", "allowed-").replace("allowed-", "cert-allowed-"))
        }
        Some((SOCKET_OPTIONS, name)) => format!("socket-{name}"),
        Some((DISCOVERY, "token")) => "discovery-token".to_owned(),
        Some((DISCOVERY, "client/endpoints" | "endpoints")) => "discovery-endpoints".to_owned(),
        // The other keys of this section set up the connection to the discovery service.
        Some((DISCOVERY, _)) => "discovery-dial-timeout".to_owned(),
        Some(_) => return None,
    };
    find_target(command, &name)
}

/// Adds the unit to a duration that etcd's file stores as a number of nanoseconds.
fn with_nanoseconds<'a>(
    mut assignment: Assignment<'a>,
    warnings: &mut Vec<String>,
) -> Result<Assignment<'a>, SourcesError> {
    let value = assignment.value.to_string_lossy();
    if NANOSECONDS.contains(&assignment.name.as_str()) && is_plain_number(&value) && value != "0" {
        let problem = |what| assignment.error(&format!("{value:?} {what}: add a unit such as ms or s"));
        let nanos = value.trim().parse::<u64>();
        let nanos = nanos.map_err(|_| SourcesError::Value(problem("is no whole number of nanoseconds")))?;
        if (1..NANOSECONDS_PLAUSIBLE_MIN).contains(&nanos) {
            warnings.push(problem("means nanoseconds, as in etcd"));
        }
        assignment.value = if nanos == 0 { "0".into() } else { format!("{nanos}ns").into() };
    }
    Ok(assignment)
}

fn unknown_key(command: &Command, key: &str) -> String {
    match key.rsplit('/').next().and_then(|name| most_similar(command, name)) {
        Some(similar) => format!("{key} is no setting; did you mean {similar}?"),
        None => format!("{key} is no setting; revgate serve --help lists all settings"),
    }
}
