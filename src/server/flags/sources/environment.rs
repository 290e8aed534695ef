//! Reads settings from environment variables: a prefix, and the name of a flag in capitals, with `_` for `-`.

use std::{collections::BTreeMap, ffi::OsString};

use clap::Command;

use super::{
    Assignment, Origin,
    names::{find_target, most_similar},
};
use crate::base::sort;

/// Prefix of revgate's variables.
pub(super) const VARIABLE_PREFIX: &str = "REVGATE_";
/// Prefix of etcd's variables.
pub(super) const ETCD_PREFIX: &str = "ETCD_";

/// Variables of older versions of etcd and of its images, each with advice.
const FOREIGN_VARIABLES: [(&str, &str); 4] = [
    ("ETCD_CA_FILE", "use ETCD_TRUSTED_CA_FILE"),
    ("ETCD_PEER_CA_FILE", "use ETCD_PEER_TRUSTED_CA_FILE"),
    ("ETCD_ROOT_PASSWORD", "it does not turn authentication on: use REVGATE_ROOT_PASSWORD"),
    ("ETCD_VERSION", "it belongs to an image or an installer"),
];

/// Variables by name.
pub(super) type Variables = BTreeMap<String, OsString>;

/// Returns the settings in the variables with a prefix. Adds a warning for each other variable with that prefix.
pub(super) fn read<'a>(
    (root, command): (&Command, &'a Command),
    variables: &Variables,
    prefix: &str,
    warnings: &mut Vec<String>,
) -> Vec<Assignment<'a>> {
    let mut assignments = Vec::new();
    for (variable, value) in variables {
        let Some(suffix) = variable.strip_prefix(prefix) else { continue };
        // As in etcd, an empty variable is not set.
        if is_of_a_service(variable, &value.to_string_lossy()) || (prefix == ETCD_PREFIX && value.is_empty()) {
            continue;
        }
        let name = suffix.to_lowercase().replace('_', "-");
        let foreign = FOREIGN_VARIABLES.iter().find(|(own, _)| own == variable);
        let is_setting = foreign.is_none() && variable_name(prefix, &name) == *variable;
        if let Some(target) = find_target(command, &name).filter(|_| is_setting) {
            assignments.push(Assignment::new(&name, target, value.clone(), Origin::Environment(variable.clone())));
        } else if !is_of_a_tool(root, variable) {
            let advice = match foreign {
                Some((_, advice)) => Some(format!("; {advice}")),
                None => {
                    most_similar(command, &name).map(|name| format!("; did you mean {}?", variable_name(prefix, &name)))
                }
            };
            warnings.push(format!("{variable} is set and is no setting{}", advice.unwrap_or_default()));
        }
    }
    // Later assignments win, so the current name of a flag must follow its former names.
    sort::by_key(&mut assignments, |assignment| assignment.key == assignment.name);
    assignments
}

pub(super) fn variable_name(prefix: &str, flag: &str) -> String {
    format!("{prefix}{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns true for the variables that Kubernetes sets for a service, such as `ETCD_SERVICE_HOST` for `etcd`.
fn is_of_a_service(variable: &str, value: &str) -> bool {
    let is_protocol = |name: &str| ["tcp", "udp", "sctp"].iter().any(|protocol| name.eq_ignore_ascii_case(protocol));
    match variable.split('_').collect::<Vec<_>>()[..] {
        [.., "SERVICE", "HOST"] => true,
        [.., "PORT", port, protocol] | [.., "PORT", port, protocol, "PROTO" | "PORT" | "ADDR"]
            if port.parse::<u16>().is_ok() && is_protocol(protocol) =>
        {
            true
        }
        [.., "PORT"] if value.split_once("://").is_some_and(|(scheme, _)| is_protocol(scheme)) => true,
        _ => variable.contains("_SERVICE_PORT"),
    }
}

/// Returns true if `command` or one of its subcommands reads the variable for an option of its own.
fn is_of_a_tool(command: &Command, variable: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_env().is_some_and(|own| own == variable))
        || command.get_subcommands().any(|below| is_of_a_tool(below, variable))
}
