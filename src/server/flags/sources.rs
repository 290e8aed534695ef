//! Merges the flags of `serve` from all sources. In order of precedence: command line, `REVGATE_*` variables,
//! configuration file, `ETCD_*` variables, `OTEL_*` variables, default.
//!
//! The value that wins becomes an argument for clap, so all sources use the same parser. Errors name the source of the
//! value. For a flag that only etcd has, `etcd_flags` decides between a warning and a refusal.

mod assignment;
mod command_line;
mod data_dir;
mod entries;
mod environment;
mod file;
mod merger;
mod names;
mod otel_variables;
#[cfg(test)]
mod tests;
mod values;

use std::{
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use clap::{Arg, ArgMatches, Command};
use thiserror::Error;

pub(crate) use self::names::find_flag;
use self::{
    assignment::Assignment,
    environment::{ETCD_PREFIX, VARIABLE_PREFIX, Variables},
    merger::Merger,
    names::{long_name, settings_flags},
};
use super::{
    serve::ServeFlags,
    settings::{self, FlagError},
};
use crate::{
    base::config::{Settings, TracingConfig},
    server::has_data,
};

pub(crate) const CONFIG_FILE: &str = "config-file";

/// Source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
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
pub(crate) struct Setting {
    /// Name of the flag.
    pub(crate) name: String,
    /// Effective value; `None` if no source sets a value and there is no default.
    pub(crate) value: Option<String>,
    pub(crate) origin: Origin,
}

/// A parsed command line, merged with the other sources if the command has the flags of `serve`.
#[derive(Debug, Default)]
pub(crate) struct MergedFlags {
    /// Parsed flags, as if all settings had been on the command line.
    pub(crate) matches: ArgMatches,
    /// All settings, in the order of the help text.
    pub(crate) settings: Vec<Setting>,
    /// Warnings about settings that have no effect.
    pub(crate) warnings: Vec<String>,
    /// Settings that a member without data must refuse, each with its source and with advice.
    pub(crate) first_start_errors: Vec<String>,
    /// True if the program was started under the name `etcd`.
    pub(crate) is_named_etcd: bool,
    /// The settings of traces that have no flag.
    tracing: TracingConfig,
}

impl MergedFlags {
    /// Validates `flags`, which must come from `matches`, and returns the settings of a member.
    pub(crate) fn to_settings(&self, flags: &ServeFlags) -> Result<Settings, String> {
        if let Some(error) = self.first_start_errors.first().filter(|_| !has_data(&flags.data_dir)) {
            return Err(error.clone());
        }
        let mut settings = settings::config(flags).map_err(|error| self.error_text(&error))?;
        settings.first_start_errors.extend_from_slice(&self.first_start_errors);
        settings.is_named_etcd = self.is_named_etcd;
        if self.is_named_etcd {
            settings.compacts_before_full.get_or_insert(false);
        }
        settings::check_access(flags, &settings).map_err(|error| self.error_text(&error))?;
        settings.is_connections_max_given =
            self.settings.iter().any(|setting| setting.name == "max-connections" && setting.origin != Origin::Default);
        settings.tracing = settings.tracing.map(|of_flags| otel_variables::complete(of_flags, &self.tracing));
        Ok(settings)
    }

    /// Logs the warnings, and returns the settings of a member that is about to start.
    pub(crate) fn to_start_settings(&self, flags: &ServeFlags) -> Result<Settings, String> {
        self.warnings.iter().for_each(|warning| tracing::warn!(%warning, "setting ignored or probably wrong"));
        let settings = self.to_settings(flags)?;
        settings::check_existing(flags, &settings).map_err(|error| self.error_text(&error))?;
        Ok(settings)
    }

    /// Returns the text of an error, with the source of the invalid value.
    pub(crate) fn error_text(&self, error: &FlagError) -> String {
        let setting = self.settings.iter().find(|setting| setting.name == error.flag);
        setting.map_or(&Origin::Flag, |setting| &setting.origin).error(error.flag, &error.problem)
    }
}

/// Reason why the settings could not be read.
#[derive(Debug, Error)]
pub(crate) enum SourcesError {
    /// The command line is invalid, or `--help` was requested.
    #[error("{0}")]
    CommandLine(#[from] clap::Error),
    /// The environment or the configuration file is invalid, or the file cannot be read.
    #[error("{0}")]
    Value(String),
}

/// Parses the command line `args`, and merges it with the environment `variables` and the configuration file.
pub(crate) fn read(
    root: &Command,
    mut args: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<MergedFlags, SourcesError> {
    let (command, flags_begin) = subcommand(root, &args);
    if find_flag(command, CONFIG_FILE).is_none() {
        return Ok(MergedFlags { matches: root.clone().try_get_matches_from(args)?, ..MergedFlags::default() });
    }
    let mut other_words = args.split_off(flags_begin);
    let given = command_line::take_settings(command, &mut other_words).map_err(SourcesError::Value)?;
    // Reports unknown flags, and prints the help, before any other source can fail.
    root.clone().try_get_matches_from(args.iter().chain(&other_words))?;

    let variables: Variables =
        variables.into_iter().filter_map(|(name, value)| Some((name.into_string().ok()?, value))).collect();
    let mut merger = Merger::default();
    let [of_etcd, of_revgate] = [ETCD_PREFIX, VARIABLE_PREFIX]
        .map(|prefix| environment::read((root, command), &variables, prefix, &mut merger.warnings));
    let mut paths = of_etcd.iter().chain(&of_revgate).chain(&given);
    let path = paths.rfind(|assignment| assignment.name == CONFIG_FILE && !assignment.is_unset());
    let in_file = path.map(|path| file::read(command, Path::new(&path.value), &mut merger.warnings)).transpose()?;
    for source in [&of_etcd, in_file.as_deref().unwrap_or_default(), &of_revgate, &given] {
        merger.add(source);
    }
    merger.report_overridden(&of_etcd);
    let tracing = otel_variables::read(&mut merger, command, &variables);
    let is_named_etcd = is_named_etcd(&args);
    in_file.map_or(Ok(()), |file| merger.compare_with_file(&file, is_named_etcd)).map_err(SourcesError::Value)?;
    merger.choose_data_dir(command, is_named_etcd).map_err(SourcesError::Value)?;
    merger.restrict_access(command, is_named_etcd);
    let first_start_errors = merger.check(command)?;

    args.extend(merger.effective.iter().filter_map(Assignment::to_arg).chain(other_words));
    let matches = root.clone().try_get_matches_from(args)?;
    let setting = |flag: &Arg| {
        let name = long_name(flag);
        let raw = innermost(&matches).get_raw(flag.get_id().as_str());
        let value = raw.map(|raw| raw.map(|value| values::shown(flag, &value.to_string_lossy())).collect());
        Setting {
            name: name.to_owned(),
            value,
            origin: merger.get(name).map_or(Origin::Default, |own| own.origin.clone()),
        }
    };
    let settings = settings_flags(command).map(setting).collect();
    Ok(MergedFlags { matches, settings, warnings: merger.warnings, first_start_errors, is_named_etcd, tracing })
}

/// Returns true if the first word of the command line is a program named `etcd`.
pub(crate) fn is_named_etcd(args: &[OsString]) -> bool {
    args.first().and_then(|program| Path::new(program).file_name()).is_some_and(|name| name == "etcd")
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
