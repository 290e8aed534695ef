//! Reads ranges in pages, so that a large folder does not need to fit into one response.

use bytes::Bytes;

use super::target::Target;
use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::client::{Client, ClientError},
};

/// Number of keys on a page with values.
const ENTRIES_PER_PAGE: i64 = 100;
/// Number of keys on a page without values.
const KEYS_PER_PAGE: i64 = 1_000;

/// Pages of a range. All pages show the same revision of the store.
#[derive(Debug)]
pub(in crate::cli) struct Pages<'a> {
    client: &'a Client,
    /// Request for the next page. Revision 0 means the current one, whose number the first page reports.
    request: RangeRequest,
    has_more: bool,
    cluster_id: u64,
}

impl<'a> Pages<'a> {
    /// Reads a range at a revision. Revision 0 is the current one.
    pub(in crate::cli) fn new(client: &'a Client, target: &Target, revision: i64, keys_only: bool) -> Pages<'a> {
        Pages::of(client, target.request(), revision, keys_only)
    }

    /// Like [`Pages::new`], for any range.
    pub(in crate::cli) fn of(client: &'a Client, range: RangeRequest, revision: i64, keys_only: bool) -> Pages<'a> {
        let limit = if keys_only { KEYS_PER_PAGE } else { ENTRIES_PER_PAGE };
        Pages { client, request: RangeRequest { limit, revision, keys_only, ..range }, has_more: true, cluster_id: 0 }
    }

    /// Returns the next page, or `None` after the last one. A page may be empty. After an error, the next call
    /// asks for the same page.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        if !self.has_more {
            return Ok(None);
        }
        let page = self.client.page(&self.request).await?;
        self.cluster_id = page.header.unwrap_or_default().cluster_id;
        if self.request.revision == 0 {
            self.request.revision = page.header.unwrap_or_default().revision;
        }
        match page.kvs.last().filter(|_| page.more) {
            Some(last) => self.request.key = [&last.key[..], b"\0"].concat().into(),
            None => self.has_more = false,
        }
        Ok(Some(page.kvs))
    }

    /// Skips the keys before `start`.
    pub(super) fn skip_to(&mut self, start: Bytes) {
        self.request.key = start.max(self.request.key.clone());
    }

    /// Returns the ID of the cluster, or 0 before the first page.
    pub(in crate::cli) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Returns the revision of the pages, or 0 before the first page.
    pub(in crate::cli) fn revision(&self) -> i64 {
        self.request.revision
    }
}
