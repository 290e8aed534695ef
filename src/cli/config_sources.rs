//! Merges the flags of `serve` from all sources. In order of precedence: command line, environment, configuration file,
//! default.
//!
//! Values from the environment and the file are inserted at the beginning of the command line, where later flags
//! override them. This way, all sources use the same parser. Errors name the source of the value. An unknown key in the
//! file is an error that suggests the most similar name. A flag that only etcd has causes a warning that says why it
//! has no effect.

mod etcd_flags;
mod printed;
#[cfg(test)]
mod tests;
mod yaml;

use std::{
    collections::{BTreeMap, HashMap},
    error::Error as _,
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use clap::{
    Arg, ArgMatches, Command,
    error::{ContextKind, ContextValue, ErrorKind},
    parser::ValueSource,
};
use thiserror::Error;

pub(super) use self::printed::{NOT_SET, TABLE_HEAD};
use self::yaml::Entry;
use super::{flag_values::is_plain_number, settings::FlagError};
use crate::input::text;

const CONFIG_FILE: &str = "config-file";
/// Maximum size of the configuration file, in bytes.
const FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Number of nanoseconds below which a plain number in the file probably means another unit.
const NANOSECONDS_PLAUSIBLE_MIN: u64 = 1_000_000;
/// OpenTelemetry's variable for the address of the trace collector, and the flag that it sets. All other sources of
/// this flag take precedence.
const OTEL_ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "distributed-tracing-address");
/// Prefix of environment variables. The name of the flag follows in capitals, with `_` for `-`.
const PREFIX: &str = "REVGATE_";

/// Source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Flag,
    /// Name of the variable.
    Environment(String),
    File {
        path: PathBuf,
        /// Line number, from 1.
        line: usize,
    },
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag => f.write_str("flag"),
            Origin::Environment(variable) => f.write_str(variable),
            Origin::File { path, line } => write!(f, "{}:{line}", path.display()),
            Origin::Default => f.write_str("default"),
        }
    }
}

impl Origin {
    /// Returns the text of an error in the value of `name`.
    fn error(&self, name: &str, problem: &str) -> String {
        match self {
            Origin::File { path, line } => format!("{name} in {} line {line}: {problem}", path.display()),
            Origin::Environment(variable) => format!("{variable}: {problem}"),
            Origin::Flag | Origin::Default => format!("--{name}: {problem}"),
        }
    }
}

/// An effective setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    /// Name of the flag.
    pub(super) name: String,
    /// Effective value; `None` if no source sets a value and there is no default.
    pub(super) value: Option<String>,
    pub(super) origin: Origin,
}

/// A parsed command line, merged with the other sources if the command has the flags of `serve`.
#[derive(Debug, Default)]
pub(super) struct MergedFlags {
    /// Parsed flags, as if all settings had been on the command line.
    pub(super) matches: ArgMatches,
    /// All settings, in the order of the help text.
    pub(super) settings: Vec<Setting>,
    /// Warnings about settings that have no effect.
    pub(super) warnings: Vec<String>,
}

impl MergedFlags {
    /// Returns the text of an error, with the source of the invalid value.
    pub(super) fn error_text(&self, error: &FlagError) -> String {
        let setting = self.settings.iter().find(|setting| setting.name == error.flag);
        setting.map_or(&Origin::Flag, |setting| &setting.origin).error(error.flag, &error.problem)
    }
}

/// Reason why the settings could not be read.
#[derive(Debug, Error)]
pub(super) enum SourcesError {
    /// The command line is invalid, or `--help` was requested.
    #[error("{0}")]
    CommandLine(#[from] clap::Error),
    /// The environment or the configuration file is invalid, or the file cannot be read.
    #[error("{0}")]
    Value(String),
}

/// A value from the environment or the file.
struct Assignment<'a> {
    flag: &'a Arg,
    value: OsString,
    origin: Origin,
}

impl Assignment<'_> {
    /// Returns the argument for the command line.
    fn to_arg(&self) -> OsString {
        let mut arg = OsString::from(format!("--{}=", long_name(self.flag)));
        arg.push(&self.value);
        arg
    }

    /// Parses the value alone, so that an error can name its source. `key` is the name of the setting in that source.
    fn check(&self, command: &Command, key: &str) -> Result<(), SourcesError> {
        let parsed = command.clone().try_get_matches_from(["revgate".into(), self.to_arg()]);
        parsed.map(drop).map_err(|error| SourcesError::Value(self.origin.error(key, &value_problem(&error))))
    }
}

/// Parses the command line `args`, and merges it with the environment `variables` and the configuration file.
pub(super) fn read(
    root: &Command,
    mut args: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<MergedFlags, SourcesError> {
    let (command, flags_begin) = subcommand(root, &args);
    if find_flag(command, CONFIG_FILE).is_none() {
        return Ok(MergedFlags { matches: root.clone().try_get_matches_from(args)?, ..MergedFlags::default() });
    }
    args.iter_mut().skip(flags_begin).for_each(|arg| add_second_dash(command, arg));
    let mut warnings = remove_etcd_flags(command, &mut args, flags_begin);
    let given = root.clone().try_get_matches_from(&args)?;
    let given = innermost(&given);
    let is_given = |flag: &Arg| given.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine);
    let variables: BTreeMap<String, OsString> =
        variables.into_iter().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
    warnings.extend(unknown_variables(root, command, variables.keys()));

    let mut from_environment = Vec::new();
    for flag in settings_flags(command).filter(|flag| !is_given(flag)) {
        let variable = variable_name(long_name(flag));
        if let Some(value) = variables.get(&variable).cloned() {
            let assignment = Assignment { flag, value, origin: Origin::Environment(variable) };
            assignment.check(command, long_name(flag))?;
            from_environment.push(assignment);
        }
    }

    // Later assignments override earlier ones.
    let mut assignments = Vec::new();
    let (variable, name) = OTEL_ENDPOINT;
    if let Some((flag, value)) = find_flag(command, name).zip(variables.get(variable)).filter(|(_, v)| !v.is_empty()) {
        assignments.push(Assignment { flag, value: value.clone(), origin: Origin::Environment(variable.to_owned()) });
    }
    let variable = from_environment.iter().find(|assignment| long_name(assignment.flag) == CONFIG_FILE);
    let path =
        given.get_one("config_file").cloned().or_else(|| variable.map(|variable| PathBuf::from(&variable.value)));
    if let Some(path) = path {
        assignments.extend(from_file(command, &path, &mut warnings)?);
    }
    assignments.extend(from_environment);
    args.splice(flags_begin..flags_begin, assignments.iter().map(Assignment::to_arg));
    let matches = root.clone().try_get_matches_from(args)?;

    let origins: HashMap<&str, Origin> =
        assignments.into_iter().map(|assignment| (long_name(assignment.flag), assignment.origin)).collect();
    let setting = |flag: &Arg| {
        let name = long_name(flag);
        let origin = if is_given(flag) { Some(&Origin::Flag) } else { origins.get(name) };
        let values = innermost(&matches).get_raw(flag.get_id().as_str());
        let value = values.map(|values| values.map(|value| shown(flag, &value.to_string_lossy())).collect());
        Setting { name: name.to_owned(), value, origin: origin.unwrap_or(&Origin::Default).clone() }
    };
    let settings = settings_flags(command).map(setting).collect();
    Ok(MergedFlags { matches, settings, warnings })
}

/// Returns a value for `config print`. A duration gets its unit, so that it means the same in every source.
fn shown(flag: &Arg, value: &str) -> String {
    if has_value_name(flag, "DURATION") && is_plain_number(value) && value != "0" {
        return format!("{}s", value.trim());
    }
    without_password(value)
}

fn has_value_name(flag: &Arg, name: &str) -> bool {
    flag.get_value_names().unwrap_or_default().iter().any(|own| own.as_str() == name)
}

/// Changes `-name` to `--name` if it is a known flag. etcd accepts both forms.
fn add_second_dash(command: &Command, arg: &mut OsString) {
    let Some(flag) = arg.to_str().and_then(|arg| arg.strip_prefix('-')) else { return };
    let name = flag.split('=').next().unwrap_or(flag);
    if find_flag(command, name).is_some() || etcd_flags::reason_for_no_effect(name).is_some() {
        *arg = format!("--{flag}").into();
    }
}

/// Returns the subcommand that the first words of the command line select, and the number of these words.
fn subcommand<'a>(root: &'a Command, args: &[OsString]) -> (&'a Command, usize) {
    let (mut command, mut words) = (root, 1);
    while let Some(below) = args.get(words).and_then(|word| command.find_subcommand(word)) {
        (command, words) = (below, words + 1);
    }
    (command, words)
}

/// Returns the matches of the selected subcommand.
pub(super) fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, below)| innermost(below))
}

/// Removes etcd-only flags and their values from the command line. Returns a warning for each flag.
fn remove_etcd_flags(command: &Command, args: &mut Vec<OsString>, flags_begin: usize) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut at = flags_begin;
    while let Some(word) = args.get(at).filter(|word| *word != "--") {
        let word = word.to_string_lossy();
        let (name, has_value) = word.split_once('=').map_or((&*word, false), |(name, _)| (name, true));
        let name = name.strip_prefix("--").filter(|name| find_flag(command, name).is_none());
        let Some((name, reason)) = name.and_then(|name| Some((name, etcd_flags::reason_for_no_effect(name)?))) else {
            at += 1;
            continue;
        };
        warnings.push(format!("--{name} has no effect here: {reason}"));
        // A word without dashes after a flag is its value, because `serve` has no other arguments.
        let has_next = !has_value && args.get(at + 1).is_some_and(|next| !next.to_string_lossy().starts_with('-'));
        args.drain(at..=at + usize::from(has_next));
    }
    warnings
}

/// Reads the configuration file. Checks all its values, even if other sources override them.
fn from_file<'a>(
    command: &'a Command,
    path: &Path,
    warnings: &mut Vec<String>,
) -> Result<Vec<Assignment<'a>>, SourcesError> {
    let failed = |line: Option<usize>, problem: &str| {
        let line = line.map(|line| format!(" line {line}")).unwrap_or_default();
        SourcesError::Value(format!("{}{line}: {problem}", path.display()))
    };
    let mut assignments = Vec::new();
    let mut first_lines: HashMap<&str, usize> = HashMap::new();
    let text = text::read_file(path, FILE_BYTES_MAX).map_err(|error| failed(None, &error.to_string()))?;
    let entries = printed::parse(&text).unwrap_or_else(|| yaml::parse(&text));
    for Entry { key, value, line } in entries.map_err(|error| failed(error.line, &error.problem))? {
        if etcd_flags::TLS_SECTIONS.contains(&key.as_str()) {
            continue;
        }
        let origin = Origin::File { path: path.to_owned(), line };
        let Some(flag) = find_flag(command, &key) else {
            let reason = etcd_flags::reason_for_no_effect(&key);
            let reason = reason.ok_or_else(|| failed(Some(line), &unknown_key(command, &key)))?;
            // Each key in a section is reported, so the section itself needs no warning.
            if value.is_some() || !key.contains('/') {
                warnings.push(origin.error(&key, &format!("has no effect here: {reason}")));
            }
            continue;
        };
        let name = long_name(flag);
        if name == CONFIG_FILE {
            return Err(failed(Some(line), "config-file is not allowed in a configuration file"));
        }
        if let Some(first) = first_lines.insert(name, line) {
            return Err(failed(Some(line), &format!("{key} is set twice: --{name} is also in line {first}")));
        }
        // As in etcd, an empty path means that there is no file.
        if let Some(mut value) = value.filter(|value| !(value.is_empty() && has_value_name(flag, "FILE"))) {
            // etcd's file stores these durations as a number of nanoseconds.
            if etcd_flags::NANOSECONDS.contains(&name) && is_plain_number(&value) && value != "0" {
                let problem = |what| origin.error(&key, &format!("{value:?} {what}: add a unit such as ms or s"));
                let nanos = value.trim().parse::<u64>();
                let nanos = nanos.map_err(|_| SourcesError::Value(problem("is no whole number of nanoseconds")))?;
                if (1..NANOSECONDS_PLAUSIBLE_MIN).contains(&nanos) {
                    warnings.push(problem("means nanoseconds, as in etcd"));
                }
                value = if nanos == 0 { "0".into() } else { format!("{nanos}ns") };
            }
            let assignment = Assignment { flag, value: value.into(), origin };
            assignment.check(command, &key)?;
            assignments.push(assignment);
        }
    }
    Ok(assignments)
}

/// Returns the flags of `serve`, which `config print` also accepts. In both commands, only these flags have a heading
/// in the help text.
fn settings_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|flag| flag.get_help_heading().is_some())
}

fn long_name(flag: &Arg) -> &str {
    flag.get_long().unwrap_or_default()
}

fn variable_name(flag: &str) -> String {
    format!("{PREFIX}{}", flag.to_uppercase().replace('-', "_"))
}

/// Returns the flag of `serve` for a key of the file, by its name or an alias.
fn find_flag<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    let name = &*etcd_flags::flag_name(key);
    settings_flags(command)
        .find(|flag| long_name(flag) == name || flag.get_all_aliases().unwrap_or_default().contains(&name))
}

fn unknown_key(command: &Command, key: &str) -> String {
    match most_similar(command, key) {
        Some(similar) => format!("{key} is no setting; did you mean {similar}?"),
        None => format!("{key} is no setting; revgate serve --help lists all settings"),
    }
}

/// Returns the flag with the name most similar to `key`, if there is a similar one.
fn most_similar(command: &Command, key: &str) -> Option<String> {
    let name = key.rsplit('/').next()?;
    let error = command.clone().try_get_matches_from(["revgate".to_owned(), format!("--{name}=")]).err()?;
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let suggested = context_text(&error, ContextKind::SuggestedArg)?;
    suggested.split([' ', ',']).next()?.strip_prefix("--").map(str::to_owned)
}

fn context_text(error: &clap::Error, kind: ContextKind) -> Option<String> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text.clone()),
        ContextValue::Strings(texts) => Some(texts.join(", ")),
        _ => None,
    }
}

/// Returns clap's description of an invalid value, without the flag.
fn value_problem(error: &clap::Error) -> String {
    let value = context_text(error, ContextKind::InvalidValue).unwrap_or_default();
    match (context_text(error, ContextKind::ValidValue), error.source()) {
        (Some(valid), _) if !valid.is_empty() => format!("{value:?} is none of {valid}"),
        (_, Some(source)) => format!("{value:?}: {source}"),
        _ => error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned(),
    }
}

/// Returns a warning for each variable that begins with [`PREFIX`] but does not belong to a flag.
fn unknown_variables<'a>(
    root: &Command,
    command: &Command,
    variables: impl Iterator<Item = &'a String>,
) -> Vec<String> {
    let mut known: Vec<String> = settings_flags(command).map(|flag| variable_name(long_name(flag))).collect();
    collect_variables(root, &mut known);
    let warning = |variable: &String| {
        let name = variable.strip_prefix(PREFIX).filter(|_| !known.contains(variable))?;
        let name = name.to_lowercase().replace('_', "-");
        Some(match (etcd_flags::reason_for_no_effect(&name), most_similar(command, &name)) {
            (Some(reason), _) => format!("{variable} has no effect here: {reason}"),
            (None, Some(similar)) => {
                format!("{variable} is set and is no setting; did you mean {}?", variable_name(&similar))
            }
            (None, None) => format!("{variable} is set and is no setting"),
        })
    };
    variables.filter_map(warning).collect()
}

/// Adds the variables of `command` and its subcommands to `known`.
fn collect_variables(command: &Command, known: &mut Vec<String>) {
    known.extend(command.get_arguments().filter_map(|arg| Some(arg.get_env()?.to_string_lossy().into_owned())));
    command.get_subcommands().for_each(|below| collect_variables(below, known));
}

/// Removes the passwords from all URLs in a setting. Settings contain no other secrets.
fn without_password(value: &str) -> String {
    let hide = |url: &str| {
        let hidden = || {
            let (scheme, rest) = url.split_once("://")?;
            let end = rest.find('/').unwrap_or(rest.len());
            let at = rest.get(..end)?.rfind('@')?;
            Some(format!("{scheme}://…{}", rest.get(at..)?))
        };
        hidden().unwrap_or_else(|| url.to_owned())
    };
    value.split(',').map(hide).collect::<Vec<_>>().join(",")
}
