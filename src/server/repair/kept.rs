//! The files that a member has set aside.
//!
//! A copy is deleted only if another member has proven that it has every write of that copy.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::volumes::{free_bytes, used_bytes};
use crate::{
    base::{config::Settings, sort},
    server::{
        layout::{self, DAMAGE_FILE, DISPENSABLE_FILE, MEMBER_DIR, REMOVED_MEMBER_PREFIX, SNAP_DIR, WAL_DIR},
        wal_link::{self, Link},
    },
    store::disk::{Disk, OpenMode, create_dir_durably},
};

/// Number of damaged copies that a member keeps. More could fill its disk.
const KEPT_COPIES_MAX: usize = 2;
/// The note of a copy without a proof. Earlier releases keep a copy only if its note has the last five words.
const ONLY_COPY_NOTE: &str = "These files may hold the only copy of writes which this member has applied.\n";

/// Returns an unused name for the files of the member with this id.
pub(in crate::server) fn new_name(disk: &dyn Disk, data_dir: &Path, id: u64) -> io::Result<String> {
    let name = format!("{REMOVED_MEMBER_PREFIX}{id:x}");
    // The id is a guess if it comes from the flags.
    Ok(if disk.exists(&data_dir.join(&name))? { format!("{name}-{:x}", fastrand::u64(..)) } else { name })
}

/// Returns the directory of `--wal-dir`, unless it moves together with the member's directory.
pub(super) fn separate_log(config: &Settings) -> Option<&Path> {
    let member_dir = layout::resolve(&config.data_dir.join(MEMBER_DIR));
    config
        .wal_dir
        .as_deref()
        .filter(|dir| !dir.as_os_str().is_empty() && !layout::resolve(dir).starts_with(&member_dir))
}

/// Returns true if the log in a separate directory belongs to this data dir, which may have been moved or emptied.
pub(super) fn owns_log(disk: &dyn Disk, data_dir: &Path, wal_dir: &Path) -> io::Result<bool> {
    let Some(owner) = Link::to_data(disk, wal_dir)? else { return Ok(false) };
    Ok(match Link::to_log(disk, &data_dir.join(MEMBER_DIR))? {
        Some(link) => link.id == owner.id || owner.removed_member(disk, data_dir)?.is_some(),
        None => owner.path == layout::resolve(data_dir),
    })
}

/// Renames the member's directory to `kept`. The next start moves a separate log.
pub(in crate::server) fn rename(disk: &dyn Disk, data_dir: &Path, kept: &Path) -> io::Result<()> {
    let member_dir = data_dir.join(MEMBER_DIR);
    if !disk.exists(kept)? && disk.exists(&member_dir)? {
        disk.rename(&member_dir, kept)?;
    }
    create_dir_durably(disk, kept)
}

/// Moves all files of the member to `kept`, and notes the reason there. An interrupted move can be repeated.
pub(in crate::server) fn set_aside(
    disk: &dyn Disk,
    config: &Settings,
    kept: &Path,
    reason: &str,
    is_dispensable: bool,
) -> io::Result<()> {
    // The start would move a separate log only if the old data dir still links to it.
    if let Some(wal_dir) = separate_log(config)
        && owns_log(disk, &config.data_dir, wal_dir)?
    {
        wal_link::set_log_aside(disk, wal_dir, kept)?;
    }
    rename(disk, &config.data_dir, kept)?;
    if is_dispensable {
        disk.open(&kept.join(DISPENSABLE_FILE), OpenMode::CreateOrTruncate)?;
    }
    let note = disk.open(&kept.join(DAMAGE_FILE), OpenMode::CreateOrTruncate)?;
    note.write_all_at(format!("{reason}\n{}", if is_dispensable { "" } else { ONLY_COPY_NOTE }).as_bytes(), 0)?;
    note.sync_all()?;
    disk.sync_dir(kept)
}

/// Returns the directories with damaged files, each with the time of its repair, newest first.
pub(in crate::server) fn copies(data_dir: &Path) -> Vec<(SystemTime, PathBuf)> {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let removed = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(REMOVED_MEMBER_PREFIX));
    let with_time = |dir: PathBuf| Some((fs::metadata(dir.join(DAMAGE_FILE)).ok()?.modified().ok()?, dir));
    let mut copies: Vec<_> = removed.filter_map(|entry| with_time(entry.path())).collect();
    sort::by(&mut copies, |a, b| b.cmp(a));
    copies
}

/// Returns the copies that the member may delete, newest first.
pub(super) fn dispensable(data_dir: &Path) -> impl DoubleEndedIterator<Item = PathBuf> {
    copies(data_dir).into_iter().map(|(_, dir)| dir).filter(|dir| dir.join(DISPENSABLE_FILE).exists())
}

/// Returns the directory of the separate log of a copy.
pub(super) fn log_of(config: &Settings, copy: &Path) -> Option<PathBuf> {
    Some(separate_log(config)?.join(copy.file_name()?))
}

/// Returns the space of the data file and the log below a directory.
pub(super) fn bytes(dir: &Path) -> u64 {
    used_bytes(&dir.join(SNAP_DIR)) + used_bytes(&dir.join(WAL_DIR))
}

/// Limits the number of copies, and frees space until files of the size of the `newest` copy fit again.
pub(super) fn make_room(config: &Settings, newest: &Path) {
    for dir in dispensable(&config.data_dir).filter(|dir| dir != newest).skip(KEPT_COPIES_MAX - 1) {
        delete(config, &dir);
    }
    let dirs = log_of(config, newest).into_iter().chain([newest.to_owned()]);
    let needs = Vec::from_iter(dirs.map(|dir| (bytes(&dir), dir)));
    while needs.iter().any(|(bytes, dir)| free_bytes(dir) < bytes + bytes / 8) && free_space(config) {}
}

/// Deletes the data file and the log of the oldest copy, and keeps its note. Returns false if nothing was deleted.
pub(in crate::server) fn free_space(config: &Settings) -> bool {
    dispensable(&config.data_dir).rev().any(|copy| {
        let dirs = log_of(config, &copy).into_iter().chain([copy.join(WAL_DIR), copy.join(SNAP_DIR)]);
        dirs.filter(|dir| remove_dir(dir)).count() > 0
    })
}

pub(in crate::server) fn delete(config: &Settings, copy: &Path) {
    log_of(config, copy).inspect(|log| _ = remove_dir(log));
    remove_dir(copy);
}

fn remove_dir(dir: &Path) -> bool {
    let result = fs::remove_dir_all(dir);
    match &result {
        Ok(()) => tracing::info!(dir = %dir.display(), "removed files that the member had set aside"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::warn!(dir = %dir.display(), %error, "failed to remove old damaged files"),
    }
    result.is_ok()
}
