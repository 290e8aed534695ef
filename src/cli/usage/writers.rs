//! Counts the recent writes of a subfolder from its history. Members count only by the first folder of a key.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::member::name_bytes;
use crate::{
    base::sort,
    cli::client::{Client, ClientError, Lines, query_value},
    store::usage::{Scope, name_text},
};

/// Time that the rates cover, in seconds.
pub(super) const WINDOW_SECS: f64 = 8.0;

/// Writes of one user to one prefix. The row without a prefix is the sum of the writers that are not listed.
#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct WriterRates {
    pub(super) prefix: Option<String>,
    pub(super) user: Option<String>,
    pub(super) writes_per_second: f64,
    pub(super) bytes_per_second: f64,
    pub(super) last_key: Option<String>,
    /// Program that wrote the last key, if its value is an object of Kubernetes. This command adds the field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_manager: Option<String>,
}

/// A line of a watch on `/kv`.
#[derive(Debug, Deserialize)]
struct WatchLine {
    r#type: String,
    revision: i64,
    key: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    user: Option<String>,
}

#[derive(Debug, Deserialize)]
struct CurrentRevision {
    revision: i64,
}

/// Returns the rates for each child folder and user, those with the most bytes first.
pub(super) async fn read(client: &Client, folder: &[u8]) -> Result<Vec<WriterRates>, ClientError> {
    let end: CurrentRevision = client.get_json("/revision?stale").await?;
    let path = format!("/kv?prefix={}&watch&stale&progress=1s&at=-{WINDOW_SECS}s", query_value(folder));
    let mut lines = Lines::of(client.open_get(&path).await?);
    let mut writers: BTreeMap<_, WriterRates> = BTreeMap::new();
    loop {
        let ended = || ClientError::InvalidResponse("the history ended early".into());
        let line = timeout(client.timeout(), lines.next()).await.map_err(|_| client.timed_out(client.timeout()))??;
        let line: WatchLine = serde_json::from_slice(&line.ok_or_else(ended)?)?;
        let key = name_bytes(line.key.as_deref(), line.key64.as_deref());
        match line.r#type.as_str() {
            "reset" => return Err(ended()),
            _ if line.revision > end.revision || !key.starts_with(folder) => break,
            _ => {}
        }
        let (prefix, user) = (name_text(Scope::child(folder.len(), &key).group()), line.user.unwrap_or_default());
        let bytes = key.len() + name_bytes(line.value.as_deref(), line.value64.as_deref()).len();
        let writer = writers.entry((Some(prefix), Some(user))).or_default();
        writer.writes_per_second += 1.0 / WINDOW_SECS;
        writer.bytes_per_second += bytes as f64 / WINDOW_SECS;
        writer.last_key = Some(name_text(&key));
    }
    let mut writers =
        Vec::from_iter(writers.into_iter().map(|((prefix, user), rates)| WriterRates { prefix, user, ..rates }));
    sort::by(&mut writers, |a, b| b.bytes_per_second.total_cmp(&a.bytes_per_second));
    Ok(writers)
}
