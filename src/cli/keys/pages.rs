//! Reads ranges in pages, so that a large folder does not need to fit into one response.
//!
//! A request costs a member as much as several hundred small entries, so pages grow to a few megabytes.

use super::target::Target;
use crate::{
    base::proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    cli::client::{Client, ClientError, Page},
};

/// Number of keys on a small page with values.
const SMALL_PAGE_ENTRIES: i64 = 100;
/// Number of keys on a small page without values.
const SMALL_PAGE_KEYS: i64 = 1_000;
/// Maximum number of keys on a page.
const PAGE_KEYS_MAX: i64 = 10_000;
/// Factor by which a page may have more keys than the previous one.
const GROWTH: i64 = 4;
/// Intended size of a large page, in bytes.
const PAGE_BYTES: usize = 4 << 20;
/// Size of the entries that cost about as much as one request, in bytes.
const REQUEST_COST_BYTES: usize = 64 << 10;
/// Size of an entry without its key and its value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 100;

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
        let limit = small_limit(keys_only);
        Pages { client, request: RangeRequest { limit, revision, keys_only, ..range }, has_more: true, cluster_id: 0 }
    }

    /// Returns the next page, or `None` after the last one. A page may be empty. After an error, the next call
    /// starts at the same key.
    pub(in crate::cli) async fn next(&mut self) -> Result<Option<Vec<KeyValue>>, ClientError> {
        if !self.has_more {
            return Ok(None);
        }
        let Page { response: page, is_cut } = self.read().await?;
        // Only revgate omits the count, and it sends a page while it reads. etcd builds the whole response in memory,
        // so its pages stay small: the next values may be large.
        let may_grow = !is_cut && page.count == 0;
        let limit_max = if may_grow { PAGE_KEYS_MAX } else { small_limit(self.request.keys_only) };
        let grown = self.request.limit * GROWTH;
        self.request.limit = grown.min(limit_max).min(fitting_keys(&page.kvs, PAGE_BYTES));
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

    async fn read(&mut self) -> Result<Page, ClientError> {
        let small = small_limit(self.request.keys_only);
        match self.client.page(&self.request).await {
            // A long response cannot report an error after its start, and cannot move to another member.
            Err(ClientError::Http(_)) if self.request.limit > small => {
                self.request.limit = small;
                self.client.page(&self.request).await
            }
            page => page,
        }
    }

    /// Skips the rest of the folder in which the last page has ended.
    pub(super) fn skip_folder(&mut self, folder: &[u8], page: &[KeyValue]) {
        self.request.key = Target::of(folder).range().1.max(self.request.key.clone());
        // If folders are large, a request for each is cheaper than their keys.
        let in_folder = &page[page.partition_point(|entry| entry.key.as_ref() < folder)..];
        if size(in_folder) >= REQUEST_COST_BYTES / 2 {
            self.request.limit = self.request.limit.min(fitting_keys(in_folder, REQUEST_COST_BYTES));
        }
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

fn small_limit(keys_only: bool) -> i64 {
    if keys_only { SMALL_PAGE_KEYS } else { SMALL_PAGE_ENTRIES }
}

/// Returns how many entries like those of `sample` fit into `bytes`, but at least 1.
fn fitting_keys(sample: &[KeyValue], bytes: usize) -> i64 {
    let entry_bytes = size(sample).checked_div(sample.len()).unwrap_or(ENTRY_OVERHEAD_BYTES);
    (bytes / entry_bytes).max(1) as i64
}

fn size(entries: &[KeyValue]) -> usize {
    entries.iter().map(|entry| ENTRY_OVERHEAD_BYTES + entry.key.len() + entry.value.len()).sum()
}
