//! The files of unfinished uploads to a directory, which are named `PATH#NUMBER` and appear in no list.
//!
//! An upload syncs such a file only at its end. Gigabytes at once would stall the log of a member on the same disk.
//! It also leaves the file behind after a crash.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::{
    marker::MARKERS_FOLDER,
    names::{Kind, Timeline},
};

/// Time without a write after which an upload counts as abandoned. It exceeds the time limit of any part.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// Syncs the unfinished upload of the object `name`. Returns its size in bytes.
pub(super) fn sync(folder: &Path, name: &str) -> io::Result<u64> {
    let mut bytes = 0;
    for staged in list(folder, |file_name| target_of(file_name) == Some(name))? {
        let file = File::open(staged)?;
        file.sync_data()?;
        bytes += file.metadata()?.len();
    }
    Ok(bytes)
}

/// Removes the abandoned uploads of all timelines.
pub(super) fn remove_abandoned(root: &Path) -> io::Result<()> {
    // The leader has just written a marker, so this is the time of the file system. Its own clock may be ahead.
    let marked = fs::metadata(root.join(MARKERS_FOLDER)).and_then(|folder| folder.modified());
    let now = marked.unwrap_or_else(|_| SystemTime::now()).min(SystemTime::now());
    for timeline in list(root, |name| name.parse::<Timeline>().is_ok())? {
        for kind in [Kind::Snapshot, Kind::Changes] {
            for staged in list(&timeline.join(kind.folder()), |name| target_of(name).is_some())? {
                // A running upload may have ended meanwhile.
                let Ok(metadata) = fs::metadata(&staged) else { continue };
                if now.duration_since(metadata.modified()?).is_ok_and(|age| age > ABANDONED_AFTER) {
                    fs::remove_file(&staged)?;
                    tracing::info!(path = %staged.display(), "removed an abandoned upload");
                }
            }
        }
    }
    Ok(())
}

/// Returns the name of the object if a file is an unfinished upload.
fn target_of(file_name: &str) -> Option<&str> {
    file_name.split_once('#').filter(|(_, number)| number.parse::<u64>().is_ok()).map(|(target, _)| target)
}

/// Returns the paths of the entries with a wanted name. A missing directory has none.
fn list(dir: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        if name.to_str().is_some_and(&is_wanted) {
            paths.push(dir.join(name));
        }
    }
    Ok(paths)
}
