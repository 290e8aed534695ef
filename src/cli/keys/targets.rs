//! Several keys and folders on the command line, and patterns for the names in these folders.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use bytes::Bytes;
use clap::Args;

use super::{stamps::kv_path, target::Target, text::shown};
use crate::{
    cli::client::{CommandError, query_value},
    store::mvcc::Selection,
};

/// The option of the commands that can select keys by their names.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct MatchFlag<const LAZY: bool = true> {
    /// Use only the keys whose names in the folder match a pattern, such as '*/status'. A star stands for any text
    /// without a slash, and two stars for any depth. May be repeated.
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<OsString>,
}

impl MatchFlag {
    /// Returns the keys that the patterns select below these names, or `None` without patterns.
    pub(in crate::cli) fn selection(&self, names: &[OsString]) -> Result<Option<Targets>, CommandError> {
        (!self.patterns.is_empty()).then(|| Targets::new(names, &self.patterns)).transpose()
    }
}

/// Returns the error for a folder in which no key matches.
pub(in crate::cli) fn no_match(folder: &Target) -> CommandError {
    let name = if folder.name().is_empty() { "the store".to_owned() } else { shown(folder.name()) };
    CommandError::No(format!(
        "{name} has no keys that match. A pattern stands for the whole name after the folder, and only ** for slashes"
    ))
}

#[derive(Debug)]
pub(in crate::cli) struct Targets {
    /// The names that no other one covers, in the order of their keys.
    outermost: Vec<Target>,
    selection: Selection,
}

impl Targets {
    pub(super) fn new(names: &[OsString], patterns: &[OsString]) -> Result<Targets, CommandError> {
        let bytes = |name: &OsString| Bytes::copy_from_slice(name.as_bytes());
        let (folders, keys): (Vec<_>, _) = names.iter().map(bytes).partition(|name| Target::of(name).is_folder());
        if !patterns.is_empty() && (folders.is_empty() || patterns.iter().any(|pattern| pattern.is_empty())) {
            return Err(CommandError::Failed(
                "--match needs a pattern, and a folder, whose name ends in a slash".into(),
            ));
        }
        let mut outermost = Vec::from_iter(names.iter().map(|name| Target::new(name)));
        outermost.sort_by(|one, other| one.name().cmp(other.name()));
        outermost.dedup_by(|later, earlier| earlier.contains(later.name()));
        let selection = Selection::new(folders, keys, patterns.iter().map(bytes).collect())
            .map_err(|error| CommandError::Failed(format!("--match: {error}")))?;
        Ok(Targets { outermost, selection })
    }

    /// Returns at least one target. Together, they contain each selected key once.
    pub(super) fn outermost(&self) -> &[Target] {
        &self.outermost
    }

    /// Returns true if a key of these targets is selected.
    pub(in crate::cli) fn admits(&self, key: &[u8]) -> bool {
        self.selection.admits(key)
    }

    pub(super) fn has_patterns(&self) -> bool {
        !self.selection.patterns().is_empty()
    }

    /// Returns the target if etcd's API can watch the whole selection as one range.
    pub(super) fn single(&self) -> Option<&Target> {
        self.outermost.first().filter(|_| self.outermost.len() == 1 && !self.has_patterns())
    }

    /// Returns the path and the query that name the selection on `/kv`.
    pub(super) fn kv_path(&self) -> String {
        if let Some(target) = self.single() {
            return kv_path(target);
        }
        let selection = &self.selection;
        let lists = [("prefix", selection.prefixes()), ("key", selection.keys()), ("match", selection.patterns())];
        let pairs = lists
            .iter()
            .flat_map(|(name, values)| values.iter().map(move |value| format!("{name}={}", query_value(value))));
        format!("/kv?{}", Vec::from_iter(pairs).join("&"))
    }
}
