//! Names on the command line: a key, or a folder, which stands for every key below it.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt as _};

use bytes::Bytes;

use super::text::shown;
use crate::{
    base::{proto::etcdserverpb::RangeRequest, shell},
    cli::client::CommandError,
    store::mvcc::prefix_end,
};

/// A key, or a folder if the name ends in a slash. The empty name is the folder of all keys.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Target(Bytes);

impl Target {
    pub(in crate::cli) fn new(name: &OsStr) -> Target {
        Target::of(name.as_bytes())
    }

    pub(in crate::cli) fn of(name: &[u8]) -> Target {
        Target(Bytes::copy_from_slice(name))
    }

    /// Returns the folder of all keys.
    pub(in crate::cli) fn all() -> Target {
        Target(Bytes::new())
    }

    /// Returns the folder `name/`.
    pub(in crate::cli) fn folder(name: &[u8]) -> Target {
        Target([name, b"/"].concat().into())
    }

    pub(in crate::cli) fn name(&self) -> &[u8] {
        &self.0
    }

    /// Returns the name with a slash added, as a user must write it in a shell.
    pub(in crate::cli) fn quoted_as_folder(&self) -> String {
        shell::quote(OsStr::from_bytes(Target::folder(&self.0).name()))
    }

    pub(in crate::cli) fn is_folder(&self) -> bool {
        self.0.last().is_none_or(|last| *last == b'/')
    }

    /// Fails for an empty name without `--all-keys`. An unset variable of a script must not select the whole store.
    pub(in crate::cli) fn check_named(&self, all_keys: bool) -> Result<(), CommandError> {
        if self.0.is_empty() && !all_keys {
            return Err(CommandError::Failed("the name is empty. To select all keys, add --all-keys".into()));
        }
        Ok(())
    }

    pub(in crate::cli) fn contains(&self, key: &[u8]) -> bool {
        if self.is_folder() { key.starts_with(&self.0) } else { key == self.0 }
    }

    /// Returns the part of a contained key that follows the name.
    pub(in crate::cli) fn relative<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key.get(self.0.len()..).unwrap_or_default()
    }

    /// Returns the start and the end of the range of keys. The end is empty for a single key.
    pub(in crate::cli) fn range(&self) -> (Bytes, Bytes) {
        match self.0.last() {
            None => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            Some(b'/') => (self.0.clone(), prefix_end(&self.0).unwrap_or_default()),
            Some(_) => (self.0.clone(), Bytes::new()),
        }
    }

    /// Returns a request that reads the range.
    pub(in crate::cli) fn request(&self) -> RangeRequest {
        let (key, range_end) = self.range();
        RangeRequest { key, range_end, ..Default::default() }
    }
}

/// Returns the name of a single key, or an error for a folder.
pub(super) fn single_key(name: &OsStr) -> Result<Bytes, CommandError> {
    let target = Target::new(name);
    match (target.name(), target.is_folder()) {
        (b"", _) => Err(CommandError::Failed("the name of the key is empty".into())),
        (name, true) => Err(CommandError::Failed(format!(
            "{} is a folder, because it ends in a slash: this command needs a key",
            shown(name)
        ))),
        (_, false) => Ok(target.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slash_at_the_end_selects_a_folder() {
        let range = |name: &str| {
            let (key, end) = Target::new(name.as_ref()).range();
            (key.to_vec(), end.to_vec())
        };
        assert_eq!(range("a"), (b"a".to_vec(), Vec::new()));
        assert_eq!(range("a/"), (b"a/".to_vec(), b"a0".to_vec()));
        assert_eq!(range("/"), (b"/".to_vec(), b"0".to_vec()));
        assert_eq!(range(""), (b"\0".to_vec(), b"\0".to_vec()));
        assert!(single_key("a".as_ref()).is_ok());
        assert!(single_key("a/".as_ref()).is_err() && single_key("".as_ref()).is_err());
    }
}
