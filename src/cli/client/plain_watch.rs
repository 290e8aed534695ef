//! Reads a watch of `/kv` as the responses of etcd's API, which cannot watch several ranges in one order.

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::Deserialize;

use super::{
    connection::Client,
    error::{ClientError, WatchError},
    lines::Lines,
};
use crate::base::proto::{
    etcdserverpb::{RangeRequest, ResponseHeader, WatchResponse},
    mvccpb::{Event, KeyValue, event::EventType},
};

#[derive(Debug)]
pub(super) struct PlainWatch {
    lines: Lines,
    since: i64,
    /// Revision of the store at the start, until it is reported.
    began_at: Option<i64>,
    /// The changes of a revision that is not complete yet.
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Line {
    r#type: String,
    revision: i64,
    #[serde(flatten)]
    change: Change,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Change {
    key: String,
    key64: Option<String>,
    value: String,
    value64: Option<String>,
    created: i64,
    version: i64,
    lease: Option<String>,
    more: bool,
}

impl PlainWatch {
    /// Watches the keys that `path` names, from a revision on. Revision 0 means now. The client may read `any_key`.
    pub(super) async fn open(
        client: &Client,
        path: &str,
        any_key: Bytes,
        start_revision: i64,
    ) -> Result<PlainWatch, ClientError> {
        let read = RangeRequest { key: any_key, count_only: true, ..Default::default() };
        let current = client.range(&read).await?.header.unwrap_or_default().revision;
        let since = if start_revision == 0 { current } else { start_revision - 1 };
        // Only a stale watch waits for a revision. With `initial`, the report of a compaction has its revision.
        let path = format!("{path}&watch&initial&progress=1s&since={since}&stale={}", since > current);
        let lines = Lines::of(client.open_get(&path).await?);
        Ok(PlainWatch { lines, since, began_at: Some(current), events: Vec::new() })
    }

    /// Waits for a whole revision or a bookmark. Returns `None` at the end. Can be canceled without losing data.
    pub(super) async fn next(&mut self) -> Result<Option<WatchResponse>, WatchError> {
        let header = |revision| Some(ResponseHeader { revision, ..Default::default() });
        if let Some(revision) = self.began_at.take() {
            return Ok(Some(WatchResponse { header: header(revision), created: true, ..Default::default() }));
        }
        while let Some(line) = self.lines.next().await? {
            let Line { r#type, revision, change } = serde_json::from_slice(&line).map_err(ClientError::from)?;
            let has_more = change.more;
            match r#type.as_str() {
                "put" => self.events.push(change.into_event(EventType::Put, revision)?),
                "delete" => self.events.push(change.into_event(EventType::Delete, revision)?),
                "progress" => {}
                "reset" if revision > self.since => return Err(WatchError::Compacted(revision)),
                // The store was restored while the watch began. The next connection finds that out.
                _ => break,
            }
            if !has_more {
                let events = std::mem::take(&mut self.events);
                return Ok(Some(WatchResponse { header: header(revision), events, ..Default::default() }));
            }
        }
        Ok(None)
    }
}

impl Change {
    fn into_event(self, kind: EventType, revision: i64) -> Result<Event, ClientError> {
        let invalid = || ClientError::InvalidResponse(format!("a change of revision {revision} is malformed"));
        let data = |text: String, base64: Option<String>| match base64 {
            Some(base64) => STANDARD.decode_to_vec(base64).map(Bytes::from).map_err(|_| invalid()),
            None => Ok(text.into()),
        };
        let kv = KeyValue {
            key: data(self.key, self.key64)?,
            value: data(self.value, self.value64)?,
            create_revision: self.created,
            mod_revision: revision,
            version: self.version,
            lease: self.lease.map_or(Ok(0), |lease| lease.parse().map_err(|_| invalid()))?,
        };
        Ok(Event { r#type: kind.into(), kv: Some(kv), prev_kv: None })
    }
}
