//! Errors for keys that do not exist. They name a similar key if there is one.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::{target::Target, text::shown};
use crate::{
    base::proto::etcdserverpb::{RangeRequest, RangeResponse},
    cli::{
        client::{Client, ClientError, CommandError},
        output::warn,
    },
};

/// Maximum number of keys that are compared with the missing key.
const COMPARED_KEYS_MAX: i64 = 1_000;
/// Maximum time by which a read for a hint delays its command.
const HINT_WAIT_MAX: Duration = Duration::from_secs(2);
/// Minimum similarity of a suggestion, from 0 to 1.
const SIMILARITY_MIN: f64 = 0.7;

/// Returns the error for a missing key or an empty folder.
pub(super) async fn missing(client: &Client, name: &[u8]) -> CommandError {
    let problem = format!("{} does not exist", shown(name));
    // If the search for a suggestion fails, the message contains none.
    match suggestion(client, name).await {
        Ok(Some(suggestion)) => CommandError::No(format!("{problem}. {suggestion}")),
        _ => CommandError::No(problem),
    }
}

/// Warns if a command takes a name as a key that does not exist, while a folder has this name.
pub(in crate::cli) async fn hint_at_folder(client: &Client, target: &Target) {
    let exists = async |target: &Target| {
        let request = RangeRequest { limit: 1, keys_only: true, serializable: true, ..target.request() };
        let response = timeout(HINT_WAIT_MAX, client.call::<RangeResponse>("/v3/kv/range", &request)).await;
        matches!(response, Ok(Ok(response)) if !response.kvs.is_empty())
    };
    if !target.is_folder() && exists(&Target::folder(target.name())).await && !exists(target).await {
        let (name, folder) = (shown(target.name()), target.quoted_as_folder());
        warn(format!("{name} stands for one key, which does not exist. For the folder, write {folder}"));
    }
}

async fn suggestion(client: &Client, name: &[u8]) -> Result<Option<String>, ClientError> {
    if !name.ends_with(b"/") {
        let folder = [name, b"/"].concat();
        if !keys(client, &folder, 1).await?.is_empty() {
            let advice = client.adviser.advice(": ", "ls", &[&folder]).unwrap_or_default();
            return Ok(Some(format!("There is a folder with this name{advice}")));
        }
    }
    let parent_end = name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    let keys = keys(client, &name[..parent_end], COMPARED_KEYS_MAX).await?;
    let name = String::from_utf8_lossy(name);
    let similarity = |key: &Bytes| strsim::normalized_damerau_levenshtein(&name, &String::from_utf8_lossy(key));
    let best = keys.iter().map(|key| (similarity(key), key)).max_by(|(a, _), (b, _)| a.total_cmp(b));
    // The key exists now, but not at the revision that was read.
    if best.is_some_and(|(_, key)| String::from_utf8_lossy(key) == name) {
        return Ok(Some("It exists at the current revision.".into()));
    }
    Ok(best
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .map(|(_, key)| format!("Did you mean {}?", shown(key))))
}

/// Returns the first keys of a folder. The empty name is the folder of all keys.
async fn keys(client: &Client, folder: &[u8], limit: i64) -> Result<Vec<Bytes>, ClientError> {
    let response = client.range(&RangeRequest { limit, keys_only: true, ..Target::of(folder).request() }).await?;
    Ok(response.kvs.into_iter().map(|entry| entry.key).collect())
}
