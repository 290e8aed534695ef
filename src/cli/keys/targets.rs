//! Several keys and folders on the command line, and patterns for the names in these folders.

use std::{ffi::OsString, os::unix::ffi::OsStrExt as _};

use bytes::Bytes;

use super::{stamps::kv_path, target::Target};
use crate::{
    cli::client::{CommandError, query_value},
    store::mvcc::Selection,
};

#[derive(Debug)]
pub(super) struct Targets {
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
    pub(super) fn admits(&self, key: &[u8]) -> bool {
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
