//! Checks the two names of `cp`, `mv` and `diff`.

use crate::{
    base::proto::etcdserverpb::RangeRequest,
    cli::{
        client::{Client, CommandError},
        keys::{missing::missing, moment::read_error, target::Target, text::shown},
    },
};

/// Fails unless the names are two keys or two folders.
pub(super) fn check_kinds(first: &Target, second: &Target) -> Result<(), CommandError> {
    if first.name().is_empty() || second.name().is_empty() {
        return Err(CommandError::Failed("a name is empty: name two keys or two folders".into()));
    }
    if first.is_folder() == second.is_folder() {
        return Ok(());
    }
    let [folder, key] = if first.is_folder() { [first, second] } else { [second, first] };
    let (folder, with_slash, key) = (shown(folder.name()), key.quoted_as_folder(), shown(key.name()));
    Err(CommandError::Failed(format!(
        "{folder} is a folder, but {key} does not end in a slash: write {with_slash}, or name two keys"
    )))
}

/// Returns the number of keys at a revision, or now for 0, and the current revision of the store.
pub(super) async fn count(client: &Client, target: &Target, revision: i64) -> Result<(i64, i64), CommandError> {
    match client.range(&RangeRequest { revision, count_only: true, ..target.request() }).await {
        Ok(found) => Ok((found.count, found.header.unwrap_or_default().revision)),
        Err(error) => Err(read_error(client, target, revision, error).await),
    }
}

/// Fails if a name has no keys at a revision, or now for 0. Returns the current revision of the store.
pub(super) async fn check_exists(client: &Client, target: &Target, revision: i64) -> Result<i64, CommandError> {
    match (count(client, target, revision).await?, revision) {
        ((0, _), 0) => Err(missing(client, target.name()).await),
        ((0, _), _) => Err(missing_at(target, revision)),
        ((_, current), _) => Ok(current),
    }
}

pub(super) fn missing_at(target: &Target, revision: i64) -> CommandError {
    CommandError::No(format!("{} does not exist at revision {revision}", shown(target.name())))
}
