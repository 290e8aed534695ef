//! Reads the recorded interfaces of the latest release.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// Returns the directory that has a subdirectory for each release.
pub(crate) fn releases() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/releases")
}

/// Returns the entries of one kind, without the name of the kind.
pub(crate) fn entries(kind: &str) -> BTreeSet<String> {
    let lines = include_str!("latest/interfaces.txt").lines();
    let found: BTreeSet<_> =
        lines.filter_map(|line| line.strip_prefix(kind)?.strip_prefix(' ')).map(str::to_owned).collect();
    assert!(!found.is_empty(), "the release lists no {kind}");
    found
}

/// Checks that all entries of a kind still exist. `invented` is an entry that never existed: it shows that `exists` can
/// detect a loss.
pub(crate) fn assert_all_remain(kind: &str, invented: &str, mut exists: impl FnMut(&str) -> bool) {
    let lost: Vec<String> = entries(kind).into_iter().filter(|entry| !exists(entry)).collect();
    assert!(lost.is_empty(), "released, but missing now ({kind}): {lost:#?}");
    assert!(!exists(invented), "the check accepts the invented {kind} {invented}");
}
