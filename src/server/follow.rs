//! Prepares a member that follows an etcd.

use std::path::PathBuf;

use super::{
    error::ServerError,
    layout::{MEMBER_DIR, SOURCE_SNAPSHOT_FILE},
};
use crate::{api::dialer, apply::ReplicatedState, config::Settings, service::Link};

/// Returns the link to etcd, if the member has `--follow`.
pub(super) fn link(settings: &Settings) -> Result<Option<Link>, ServerError> {
    let Some(config) = &settings.extended.follow else { return Ok(None) };
    Ok(Some(Link::new(settings, config, dialer(config)?, snapshot_path(settings))))
}

/// Removes the snapshot that a crash has left. The data dir must be locked.
pub(super) fn remove_snapshot(settings: &Settings) {
    // The file rarely exists, and the next download replaces it.
    drop(std::fs::remove_file(snapshot_path(settings)));
}

/// Checks that `--follow` would not mix the data of two stores.
pub(super) fn check_store(settings: &Settings, state: &ReplicatedState) -> Result<(), ServerError> {
    // In this order, because the first copy may begin, and the takeover end, at any time.
    let follow = &state.members.follow;
    if settings.extended.follow.is_none() || state.is_empty() || follow.is_active() || follow.has_taken_over() {
        return Ok(());
    }
    Err(ServerError::NotEmptyForFollow { path: settings.data_dir.clone() })
}

fn snapshot_path(settings: &Settings) -> PathBuf {
    settings.data_dir.join(MEMBER_DIR).join(SOURCE_SNAPSHOT_FILE)
}
