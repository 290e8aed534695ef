//! Chooses the data dir if revgate's default and etcd's differ.
//!
//! Releases that read no `ETCD_*` variable kept their store in revgate's default place. A member must not leave such a
//! store behind, and start empty in another place.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::server::{flags::serve::DATA_DIR_DEFAULT, has_data, has_own_data};

/// Returns revgate's default data dir and a warning if the store there must stay in use instead of `of_etcd`.
///
/// # Errors
/// Both directories hold a store of revgate.
pub(super) fn earlier_store(of_etcd: &Path) -> Result<Option<(PathBuf, String)>, String> {
    let earlier = Path::new(DATA_DIR_DEFAULT);
    if !has_data(earlier) || fs::canonicalize(earlier).ok() == fs::canonicalize(of_etcd).ok() {
        return Ok(None);
    }
    let (earlier_text, of_etcd_text) = (earlier.display(), of_etcd.display());
    if has_own_data(of_etcd) {
        return Err(format!(
            "both {earlier_text} and {of_etcd_text} hold a store: choose one with --data-dir, or move the other away"
        ));
    }
    let warning = format!(
        "the store in {earlier_text} stays in use instead of {of_etcd_text}: to end this warning, start with \
         --data-dir {earlier_text}"
    );
    Ok(Some((earlier.to_owned(), warning)))
}

/// Fails if the member would start empty in `chosen`, while etcd would use the store in `of_etcd`.
pub(super) fn check_not_left_behind(of_etcd: &Path, chosen: &Path) -> Result<(), String> {
    if has_data(of_etcd) && !has_data(chosen) {
        return Err(format!(
            "with this configuration file, etcd uses the store in {}, but another setting selects the empty {}: set \
             data-dir in the file alone",
            of_etcd.display(),
            chosen.display()
        ));
    }
    Ok(())
}

/// Returns etcd's default data dir for a member.
pub(super) fn default_of_etcd(name: &str) -> PathBuf {
    format!("{name}.etcd").into()
}

/// Returns a warning if a new store would be created beside etcd's default data dir.
pub(super) fn unused_store_of_etcd(name: &str) -> Option<String> {
    let of_etcd = default_of_etcd(name);
    (has_data(&of_etcd) && !has_data(Path::new(DATA_DIR_DEFAULT))).then(|| {
        format!(
            "{} holds a store, but this member starts empty in {DATA_DIR_DEFAULT}: set --data-dir",
            of_etcd.display()
        )
    })
}
