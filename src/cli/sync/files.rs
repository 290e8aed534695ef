//! Maps the keys of a folder to the paths of files.

use std::{
    collections::{BTreeMap, HashSet},
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use bytes::Bytes;

/// Longest name of a file on common file systems, in bytes.
const NAME_BYTES_MAX: usize = 255;
/// Longest path below the directory, in bytes. The system limits the whole path to 4,096.
const PATH_BYTES_MAX: usize = 1_024;
/// Beginning of the names that the command uses for itself at the top of the directory.
pub(super) const RESERVED_PREFIX: &str = "..";

/// Values by key.
pub(super) type Keys = BTreeMap<Bytes, Bytes>;
/// Contents by relative path. No path leaves the directory, or leads through another file.
pub(super) type Files<'a> = BTreeMap<&'a Path, &'a [u8]>;

/// Returns the files for keys whose first `folder_bytes` name their folder, and the keys without a file with the reason.
/// `is_foreign` returns true if another program has made an entry with this name at the top of the directory.
pub(super) fn of(
    keys: &Keys,
    folder_bytes: usize,
    is_foreign: impl Fn(&OsStr) -> bool,
) -> (Files<'_>, Vec<(&Bytes, &'static str)>) {
    let (mut valid, mut skipped) = (Vec::new(), Vec::new());
    for (key, value) in keys {
        let name = key.get(folder_bytes..).unwrap_or_default();
        match problem(name) {
            Some(reason) => skipped.push((key, reason)),
            None => valid.push((key, Path::new(OsStr::from_bytes(name)), &value[..])),
        }
    }
    let folders: HashSet<&Path> = valid.iter().flat_map(|(_, path, _)| path.ancestors().skip(1)).collect();
    let mut files = Files::new();
    for (key, path, value) in valid {
        if folders.contains(path) {
            skipped.push((key, "it is also a folder"));
        } else if path.iter().next().is_some_and(&is_foreign) {
            skipped.push((key, "the directory has another entry with this name"));
        } else {
            files.insert(path, value);
        }
    }
    (files, skipped)
}

/// Returns the reason why the part of a key below its folder is no relative path.
fn problem(path: &[u8]) -> Option<&'static str> {
    let mut names = path.split(|byte| *byte == b'/');
    if path.len() > PATH_BYTES_MAX || names.clone().any(|name| name.len() > NAME_BYTES_MAX) {
        Some("its path has more than 1024 bytes, or a name has more than 255")
    } else if names.any(|name| matches!(name, b"" | b"." | b"..")) {
        Some("a name in it is empty, . or ..")
    } else if path.starts_with(RESERVED_PREFIX.as_bytes()) {
        Some("it begins with ..")
    } else {
        path.contains(&0).then_some("it contains a zero byte")
    }
}
