//! Finds the setting for a name, or the most similar one.

use clap::{
    Arg, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};

use crate::server::flags::etcd_flags::{self, Class, EXPERIMENTAL};

/// The setting that a name stands for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    /// A flag of `serve`.
    Flag(&'a Arg),
    /// A flag that only etcd has.
    OfEtcd(Class),
}

/// Returns the setting with this name or alias.
pub(super) fn find_target<'a>(command: &'a Command, name: &str) -> Option<Target<'a>> {
    find_flag(command, name).map(Target::Flag).or_else(|| etcd_flags::class_of(name).map(Target::OfEtcd))
}

/// Returns the flag of `serve` with this name or alias.
pub(crate) fn find_flag<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    let is_of_etcd = |_: &&str| etcd_flags::class_of(name) == Some(Class::Works);
    let name = name.strip_prefix(EXPERIMENTAL).filter(is_of_etcd).unwrap_or(name);
    settings_flags(command)
        .find(|flag| long_name(flag) == name || flag.get_all_aliases().unwrap_or_default().contains(&name))
}

/// Returns the flags of `serve`, which `config print` also accepts. In both commands, only these flags have a heading
/// in the help text.
pub(super) fn settings_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|flag| flag.get_help_heading().is_some())
}

pub(super) fn long_name(flag: &Arg) -> &str {
    flag.get_long().unwrap_or_default()
}

/// Returns the flag with the name most similar to `name`, if there is a similar one.
pub(super) fn most_similar(command: &Command, name: &str) -> Option<String> {
    let error = command.clone().try_get_matches_from(["revgate".to_owned(), format!("--{name}=")]).err()?;
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let suggested = context_text(&error, ContextKind::SuggestedArg)?;
    suggested.split([' ', ',']).next()?.strip_prefix("--").map(str::to_owned)
}

pub(super) fn context_text(error: &clap::Error, kind: ContextKind) -> Option<String> {
    match error.get(kind)? {
        ContextValue::String(text) => Some(text.clone()),
        ContextValue::Strings(texts) => Some(texts.join(", ")),
        _ => None,
    }
}
