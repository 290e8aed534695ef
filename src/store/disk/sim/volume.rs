//! The limited space of a simulated disk.

use std::path::{Path, PathBuf};

/// A small volume that holds the files below one directory.
#[derive(Clone, Debug)]
pub(crate) struct Volume {
    pub(crate) root: PathBuf,
    /// Space for these files, in bytes. Another program may lower it at any time.
    pub(crate) bytes: u64,
    /// True if the limit is the quota of a user, which `statvfs` does not show.
    pub(crate) is_hidden: bool,
}

impl Volume {
    pub(crate) fn used_bytes(&self) -> u64 {
        bytes_below(&self.root)
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.used_bytes())
    }
}

/// Returns the total length of the files below a directory. A file that has just been removed counts as empty.
fn bytes_below(dir: &Path) -> u64 {
    let bytes = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.len()),
    };
    std::fs::read_dir(dir).into_iter().flatten().flatten().map(bytes).sum()
}
