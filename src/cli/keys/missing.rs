//! Errors for keys that do not exist. They name a similar key if there is one.

use serde_json::json;

use super::{target::folder_end, text::shown};
use crate::cli::client::{Client, ClientError, CommandError, base64};

/// Maximum number of keys that are compared with the missing key.
const COMPARED_KEYS_MAX: u32 = 1_000;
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

async fn suggestion(client: &Client, name: &[u8]) -> Result<Option<String>, ClientError> {
    if !name.ends_with(b"/") {
        let folder = [name, b"/"].concat();
        if !keys(client, &folder, 1).await?.is_empty() {
            return Ok(Some(format!("There is a folder with this name: revgate ls {}", shown(&folder))));
        }
    }
    let parent_end = name.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
    let keys = keys(client, &name[..parent_end], COMPARED_KEYS_MAX).await?;
    let name = String::from_utf8_lossy(name);
    let similarity = |key: &Vec<u8>| strsim::normalized_damerau_levenshtein(&name, &String::from_utf8_lossy(key));
    let best = keys.iter().map(|key| (similarity(key), key)).max_by(|(a, _), (b, _)| a.total_cmp(b));
    Ok(best
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .map(|(_, key)| format!("Did you mean {}?", shown(key))))
}

/// Returns the first keys of a folder. The empty name is the folder of all keys.
async fn keys(client: &Client, folder: &[u8], limit: u32) -> Result<Vec<Vec<u8>>, ClientError> {
    let (start, end) =
        if folder.is_empty() { (b"\0".to_vec(), b"\0".to_vec()) } else { (folder.to_owned(), folder_end(folder)) };
    let request = json!({ "key": base64(&start), "range_end": base64(&end), "limit": limit, "keys_only": true });
    let response = client.range(request).await?;
    Ok(response.kvs.into_iter().map(|entry| entry.key).collect())
}
