//! The value of a setting in one source.

use std::{error::Error as _, ffi::OsString};

use clap::{Command, error::ContextKind};

use super::{
    Origin, SourcesError,
    names::{Target, context_text, long_name},
    values,
};
use crate::{base::input::parse_bool, server::flags::etcd_flags::EXPERIMENTAL};

/// A value from one source.
#[derive(Clone, Debug)]
pub(super) struct Assignment<'a> {
    /// Name of the setting as the source spells it, such as an alias.
    pub(super) key: String,
    /// Name of the setting in all sources.
    pub(super) name: String,
    pub(super) target: Target<'a>,
    pub(super) value: OsString,
    pub(super) origin: Origin,
    /// True if the source wrote a number with a leading zero.
    pub(super) has_leading_zero: bool,
}

impl<'a> Assignment<'a> {
    pub(super) fn new(key: &str, target: Target<'a>, value: OsString, origin: Origin) -> Assignment<'a> {
        let (name, decimal) = match target {
            Target::Flag(flag) => (long_name(flag), value.to_str().and_then(|value| values::in_decimal(flag, value))),
            Target::OfEtcd(_) => (key.strip_prefix(EXPERIMENTAL).unwrap_or(key), None),
        };
        let has_leading_zero = decimal.as_ref().is_some_and(|decimal| decimal.len() > 1)
            && matches!(value.as_encoded_bytes(), [b'0', b'0'..=b'9', ..]);
        Assignment {
            has_leading_zero,
            key: key.into(),
            name: name.into(),
            target,
            value: decimal.map_or(value, Into::into),
            origin,
        }
    }

    pub(super) fn is_unset(&self) -> bool {
        values::is_unset(&self.name, &self.value.to_string_lossy())
    }

    pub(super) fn is_false(&self) -> bool {
        parse_bool(&self.value.to_string_lossy()) == Ok(false)
    }

    /// Returns the argument for clap, or `None` for a flag that only etcd has.
    pub(super) fn to_arg(&self) -> Option<OsString> {
        let mut arg = OsString::from(format!("--{}=", self.name));
        arg.push(&self.value);
        matches!(self.target, Target::Flag(_)).then_some(arg)
    }

    pub(super) fn error(&self, problem: &str) -> String {
        self.origin.error(&self.key, problem)
    }

    /// Returns a sentence about this setting, such as a warning.
    pub(super) fn statement(&self, predicate: &str) -> String {
        match &self.origin {
            Origin::File { .. } => self.error(predicate),
            Origin::Environment(variable) => format!("{variable} {predicate}"),
            Origin::Flag | Origin::Default => format!("--{} {predicate}", self.key),
        }
    }

    /// Parses the value alone, so that an error can name its source.
    pub(super) fn check(&self, command: &Command) -> Result<(), SourcesError> {
        let Some(arg) = self.to_arg().filter(|_| !self.is_unset()) else { return Ok(()) };
        let parsed = command.clone().try_get_matches_from(["revgate".into(), arg]);
        parsed.map(drop).map_err(|error| SourcesError::Value(self.error(&value_problem(&error))))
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
