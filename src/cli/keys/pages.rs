//! Reads ranges in pages, so that a large folder does not need to fit into one response.

use serde_json::json;

use super::target::Target;
use crate::cli::client::{Client, ClientError, Entry, base64};

/// Number of keys on a page with values.
const ENTRIES_PER_PAGE: u32 = 100;
/// Number of keys on a page without values.
const KEYS_PER_PAGE: u32 = 1_000;

/// Pages of a range. All pages show the same revision of the store.
#[derive(Debug)]
pub(in crate::cli) struct Pages<'a> {
    client: &'a Client,
    /// Start of the next page; `None` after the last page.
    start: Option<Vec<u8>>,
    range_end: Vec<u8>,
    /// Revision to read. 0 means the current revision, whose number is only known after the first page.
    revision: i64,
    keys_only: bool,
}

impl<'a> Pages<'a> {
    /// Reads a range at a revision. Revision 0 is the current one.
    pub(in crate::cli) fn new(client: &'a Client, target: &Target, revision: i64, keys_only: bool) -> Pages<'a> {
        let (key, range_end) = target.range();
        Pages { client, start: Some(key), range_end, revision, keys_only }
    }

    /// Returns the next page, or `None` after the last one. A page may be empty. After an error, the next call
    /// asks for the same page.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<Entry>>, ClientError> {
        let Some(start) = &self.start else { return Ok(None) };
        let request = json!({
            "key": base64(start),
            "range_end": base64(&self.range_end),
            "limit": if self.keys_only { KEYS_PER_PAGE } else { ENTRIES_PER_PAGE },
            "revision": self.revision.to_string(),
            "keys_only": self.keys_only,
        });
        let page = self.client.range(request).await?;
        self.start = None;
        if self.revision == 0 {
            self.revision = page.header.revision;
        }
        if page.more {
            self.start = page.kvs.last().map(|last| [&last.key[..], b"\0"].concat());
        }
        Ok(Some(page.kvs))
    }

    /// Skips the keys before `start`.
    pub(super) fn skip_to(&mut self, start: Vec<u8>) {
        if let Some(next) = self.start.as_mut().filter(|next| **next < start) {
            *next = start;
        }
    }

    /// Returns the revision of the pages, or 0 before the first page.
    pub(super) fn revision(&self) -> i64 {
        self.revision
    }
}
