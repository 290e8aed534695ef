//! The files of unfinished uploads to a directory, which `object_store` names `PATH#NUMBER` and does not list.
//!
//! The library syncs such a file only at its end. Gigabytes at once would stall the log of a member on the same disk.
//! It also leaves the file behind after a crash.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

/// Time without a write after which an upload counts as abandoned. It exceeds the time limit of any part.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// Syncs the unfinished upload to `path`. Returns its size in bytes.
pub(super) fn sync(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for (_, staged) in list(path)?.into_iter().filter(|(target, _)| target == path) {
        let file = File::open(staged)?;
        file.sync_data()?;
        bytes += file.metadata()?.len();
    }
    Ok(bytes)
}

/// Removes the abandoned uploads in the directory of `path`.
pub(super) fn remove_abandoned(path: &Path) -> io::Result<()> {
    for (_, staged) in list(path)? {
        if fs::metadata(&staged)?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
            fs::remove_file(&staged)?;
            tracing::info!(path = %staged.display(), "removed an abandoned upload");
        }
    }
    Ok(())
}

/// Returns the target and the file of each unfinished upload in the directory of `path`.
fn list(path: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut uploads = Vec::new();
    for entry in fs::read_dir(path.with_file_name(""))? {
        let name = entry?.file_name();
        if let Some((target, number)) = name.to_str().and_then(|name| name.split_once('#'))
            && number.parse::<u64>().is_ok()
        {
            uploads.push((path.with_file_name(target), path.with_file_name(&name)));
        }
    }
    Ok(uploads)
}
