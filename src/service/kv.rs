//! The key-value service: range, put, delete, txn and compaction.
//!
//! Linearizable reads wait for a read index and then read the local store. Writes go through the log. A txn without
//! writes is handled like a read.

pub(super) mod conditions;
mod counter;
pub(super) mod denial;
pub(crate) mod extended;
mod fingerprint;
pub(crate) mod held_key;
pub(super) mod idempotent;
pub(super) mod page_token;
mod replay;
pub(super) mod response_memory;
pub(crate) mod simple_txn;
pub(super) mod single_key;
mod steps;
mod time;
mod write;
pub(super) mod write_types;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use bytes::Bytes;
use tokio::time::timeout;

use self::{
    counter::AdditionQueues,
    page_token::{PageToken, PageTokenEncoder, default_key},
};
use crate::{
    base::{
        config::Settings,
        error::{ApiError, Code},
        metrics::RangeTimer,
        proto::{
            etcdserverpb::{self as pb, range_request::SortTarget, request_op},
            revgatepb::{PageKeySetRequest, command::Request},
        },
        task::pool::run_blocking,
    },
    cluster::node::{Caller, ClientKey, Core, FairSemaphore, UnaryResponse, WorkKind, read_error, wrong_outcome},
    store::{
        apply::{self, Applied, validate},
        members::PAGE_KEY_BYTES,
        mvcc::{Jump, KeyHistory, KeyRange, MvccError, RangeCursor, RangeQuery, Selection, Store, selected_ranges},
    },
};

/// Longest time that a client waits for a `physical` compaction, in seconds. The compaction continues after that.
const PHYSICAL_COMPACTION_WAIT_MAX_SECS: u64 = 3600;

/// Minimum number of long reads that may run at the same time, even with fewer CPU cores.
const LONG_READS_MIN: usize = 2;

/// A read of at most this many keys runs on the calling thread. Longer reads run on a separate thread, so that they do
/// not delay other requests.
const SHORT_READ_KEYS_MAX: u64 = 1_000;

/// Maximum number of reads of single keys that wait for the disk at the same time.
const COLD_READS_MAX: usize = 16;

/// The number of keys in the range of a read. At an earlier revision, a count checks the neighbours of each key that has
/// changed since, so it can cost far more than a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    Exact,
    /// The count is 0. The response has no page token, because a token contains the count.
    Omitted,
}

/// Narrows the range of a read by the names of its keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct NameFilter {
    /// Text that the names contain; empty for all names.
    pub(crate) contains: Bytes,
    /// Its ranges replace that of the request, also in the check of permissions.
    pub(crate) selection: Option<Arc<Selection>>,
}

/// A range read in progress. The transport sends the header first, then the pairs from the cursor, then `more` and
/// `count`.
#[derive(Debug)]
pub(crate) struct RangeRead {
    /// Complete header. Its revision is the current revision of the store, not the requested one.
    pub(crate) header: pb::ResponseHeader,
    /// Cursor over the pairs.
    pub(crate) cursor: RangeCursor,
    /// Encoder for the token of the next page, if the request is paginated.
    pub(crate) page_tokens: Option<PageTokenEncoder>,
    /// True if reading the pairs takes long. They must then be read on a separate thread.
    pub(crate) is_long: bool,
    /// Timer of the read. Reading the pairs adds to its duration.
    pub(crate) timer: RangeTimer,
}

/// The service for keys. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct KvService {
    pub(super) core: Core,
    pub(super) txn_ops_max: usize,
    /// Maximum size of a request, and therefore of a value, in bytes.
    pub(super) value_bytes_max: u64,
    long_reads: FairSemaphore,
    cold_reads: FairSemaphore,
    addition_queues: AdditionQueues,
}

impl KvService {
    pub(super) fn new(core: Core, config: &Settings) -> KvService {
        KvService {
            core,
            txn_ops_max: config.txn_ops_max,
            value_bytes_max: config.request_bytes_max as u64,
            long_reads: FairSemaphore::new(long_reads_max()),
            cold_reads: FairSemaphore::new(COLD_READS_MAX),
            addition_queues: AdditionQueues::new(),
        }
    }

    /// Returns the semaphore for long reads and its number of permits.
    #[cfg(test)]
    pub(crate) fn long_reads(&self) -> (FairSemaphore, usize) {
        (self.long_reads.clone(), long_reads_max())
    }

    /// Starts a range read. The caller reads the pairs from the returned cursor.
    pub(crate) async fn range(&self, caller: &Caller, request: &pb::RangeRequest) -> Result<RangeRead, ApiError> {
        self.open_range(caller, request, NameFilter::default(), Count::Exact).await
    }

    /// Returns up to `versions_max` stored versions of a key, newest first. Stops after `bytes_max` bytes of values.
    /// Only versions below the revision `before` count.
    pub(crate) async fn history(
        &self,
        caller: &Caller,
        key: Bytes,
        before: i64,
        versions_max: usize,
        bytes_max: usize,
    ) -> Result<KeyHistory, ApiError> {
        // Checks the permissions, and waits until the latest writes are applied.
        self.range(caller, &pb::RangeRequest { key: key.clone(), ..Default::default() }).await?;
        let store = self.core.admit(WorkKind::StaleRead)?.store.clone();
        let read = move || store.history(&key, before, versions_max, bytes_max).map_err(read_error);
        self.read(caller.client_key, versions_max as u64 > SHORT_READ_KEYS_MAX, read).await
    }

    /// Like [`KvService::range`], but filters the keys by their names, and can omit the count.
    pub(crate) async fn open_range(
        &self,
        caller: &Caller,
        request: &pb::RangeRequest,
        NameFilter { contains: name_contains, selection }: NameFilter,
        count: Count,
    ) -> Result<RangeRead, ApiError> {
        validate::check_range(request)?;
        let state = self.core.read(request.serializable).await?;
        let permissions = self.core.permissions(caller)?;
        let range = KeyRange::new(request.key.clone(), request.range_end.clone());
        selected_ranges(&range, selection.as_ref()).iter().try_for_each(|range| permissions.check_read(range))?;
        // Must follow the permission check, because the first paginated request of a cluster writes to the log.
        let is_next_page = !request.r#continue.is_empty();
        let omits_count = count == Count::Omitted && !is_next_page && !request.count_only;
        let page_key = if omits_count { None } else { self.page_key(request).await };
        let (open, is_long) = {
            let mut query =
                RangeQuery { name_contains, known_count: omits_count.then_some(0), ..apply::range_query(request) };
            if is_next_page {
                let token = Box::pin(self.page_token(request, selection.as_deref())).await?;
                (query.revision, query.after, query.known_count) =
                    (token.revision, Some(token.after), Some(token.count));
            }
            let store = state.store.clone();
            // The limit says nothing about the number of keys that patterns skip.
            let has_patterns = selection.as_ref().is_some_and(|selection| !selection.patterns().is_empty());
            let is_long = has_patterns || self.prepare(&store, caller.client_key, std::slice::from_ref(&query)).await;
            let (error, selection) = (if is_next_page { page_error } else { read_error }, selection.clone());
            (move || store.select(&query, selection).map_err(error), is_long)
        };
        let (mut timer, began) = (self.core.metrics.range_durations.start(), Instant::now());
        // Opening the cursor of a sorted response may take long, because it sorts all pairs.
        let cursor = self.read(caller.client_key, is_long, open).await;
        let cursor = cursor.inspect_err(|_| timer.end(began, false))?;
        timer.add(began);
        self.core.check_unchanged(caller, &permissions)?;
        let page_tokens =
            page_key.map(|secret| PageTokenEncoder::new(&secret, request, selection.as_deref(), cursor.revision()));
        Ok(RangeRead { header: self.core.header(cursor.store_revision()), cursor, page_tokens, is_long, timer })
    }

    /// Returns the key for page tokens if the request is paginated. The first such request creates the key through the
    /// log, because members of 1.2 accept no other. A serializable request does not, because it must work without the
    /// cluster.
    async fn page_key(&self, request: &pb::RangeRequest) -> Option<[u8; PAGE_KEY_BYTES]> {
        let is_paginated = request.limit > 0
            && !request.range_end.is_empty()
            && !request.count_only
            && request.sort_target == SortTarget::Key as i32;
        if !is_paginated && request.r#continue.is_empty() {
            return None;
        }
        let members = &self.core.members;
        if members.page_key().is_none() && !request.serializable {
            let mut secret = [0; PAGE_KEY_BYTES];
            SystemRandom::new().fill(&mut secret).ok()?;
            let key = Bytes::copy_from_slice(&secret);
            // Boxed to keep the future of a range small: this happens once in the life of a cluster.
            let proposed = Box::pin(self.core.propose_own(Request::PageKeySet(PageKeySetRequest { key }))).await;
            if let Err(error) = proposed {
                tracing::warn!(%error, "failed to create the key for page tokens, using the default key");
            }
        }
        Some(members.page_key().unwrap_or_else(|| default_key(members.cluster_id())))
    }

    /// Decodes the token of a request. If it may come from a member that is ahead, catches up with the leader first.
    async fn page_token(
        &self,
        request: &pb::RangeRequest,
        selection: Option<&Selection>,
    ) -> Result<PageToken, ApiError> {
        let members = &self.core.members;
        let decode = || {
            let replicated = members.page_key();
            let mut keys = replicated.into_iter().chain([default_key(members.cluster_id())]);
            let token = keys.find_map(|key| PageToken::decode(&key, request, selection).ok());
            let may_lag = token.as_ref().map_or(replicated.is_none(), |token| token.revision > self.revision());
            (token.ok_or(ApiError::PageTokenInvalid), may_lag && request.serializable)
        };
        if let (token, false) = decode() {
            return token;
        }
        let caught_up = self.core.ensure_linearizable().await;
        match (decode(), caught_up) {
            ((_, true), Err(error)) if error.code() == Code::Unavailable => Err(error),
            // Another member may be able to serve the page.
            ((_, true), Err(_)) => Err(ApiError::TimeoutWaitApplied),
            ((token, _), _) => token,
        }
    }

    /// Returns the maximum number of operations in a txn.
    pub(crate) fn txn_ops_max(&self) -> usize {
        self.txn_ops_max
    }

    /// Returns the current revision of the store.
    pub(crate) fn revision(&self) -> i64 {
        self.core.figures().revision()
    }

    /// Returns the revision of the last compaction; 0 if there was none.
    pub(crate) fn compact_revision(&self) -> i64 {
        self.core.figures().compact_revision().max(0)
    }

    /// Returns the jump that has skipped a revision.
    pub(crate) fn jump_over(&self, revision: i64) -> Option<Jump> {
        self.core.figures().jump_over(revision)
    }

    /// Puts a key.
    pub(crate) async fn put(
        &self,
        caller: &Caller,
        request: pb::PutRequest,
    ) -> Result<UnaryResponse<pb::PutResponse>, ApiError> {
        validate::check_put(&request)?;
        let UnaryResponse { response, stages, .. } = self.core.propose(caller, Request::Put(request)).await?;
        let Applied::Put(mut response, memory) = response else { return Err(wrong_outcome("put")) };
        self.core.complete(&mut response.header);
        Ok(UnaryResponse { response, stages, memory })
    }

    /// Deletes the keys of a range.
    ///
    /// All keys are deleted at one revision. A request that asks for very many deleted pairs is refused.
    pub(crate) async fn delete_range(
        &self,
        caller: &Caller,
        request: pb::DeleteRangeRequest,
    ) -> Result<UnaryResponse<pb::DeleteRangeResponse>, ApiError> {
        validate::check_delete_range(&request)?;
        let UnaryResponse { response, stages, .. } = self.core.propose(caller, Request::DeleteRange(request)).await?;
        let Applied::DeleteRange { mut response, memory, is_done: true } = response else {
            return Err(wrong_outcome("delete range"));
        };
        self.core.complete(&mut response.header);
        Ok(UnaryResponse { response, stages, memory })
    }

    /// Executes a txn. Only the outermost header is completed. The headers of nested responses contain only the
    /// revision, or are empty.
    pub(crate) async fn txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<UnaryResponse<pb::TxnResponse>, ApiError> {
        validate::check_txn(&request, self.txn_ops_max)?;
        self.valid_txn(caller, request).await
    }

    /// Like [`KvService::txn`], for a request that has passed its validation.
    async fn valid_txn(
        &self,
        caller: &Caller,
        request: pb::TxnRequest,
    ) -> Result<UnaryResponse<pb::TxnResponse>, ApiError> {
        let mut answer = if validate::is_read_only(&request) {
            self.read_only_txn(caller, request).await?.into()
        } else {
            let UnaryResponse { response, stages, .. } = self.core.propose(caller, Request::Txn(request)).await?;
            let Applied::Txn(response, memory) = response else { return Err(wrong_outcome("txn")) };
            UnaryResponse { response, stages, memory }
        };
        self.core.complete(&mut answer.response.header);
        Ok(answer)
    }

    async fn read_only_txn(&self, caller: &Caller, request: pb::TxnRequest) -> Result<pb::TxnResponse, ApiError> {
        let state = self.core.read(validate::is_serializable(&request)).await?;
        let permissions = self.core.permissions(caller)?;
        apply::authorize_txn(&permissions, &state.lessor, &request)?;
        let store = state.store.clone();
        // So many steps could read a large folder for hours.
        if request.compare.len().max(request.success.len()) > self.txn_ops_max {
            apply::estimate_work(&store, &Request::Txn(request.clone()), &|_| 0)?;
        }
        let is_long = self.prepare(&store, caller.client_key, &queries_of(&request)).await;
        let read = move || apply::evaluate_read_only(&store, &request);
        let response = self.read(caller.client_key, is_long, read).await?;
        self.core.check_unchanged(caller, &permissions)?;
        Ok(response)
    }

    /// Brings single keys into the page cache. Returns true if the queries still take long.
    async fn prepare(&self, store: &Store, client: ClientKey, queries: &[RangeQuery]) -> bool {
        for query in queries {
            if !store.is_cold(query) {
                continue;
            }
            let KeyRange::Single(key) = &query.range else { return true };
            let (store, key, revision) = (store.clone(), key.clone(), query.revision);
            // The read itself reports errors.
            let load = move || Ok(store.get(&key, revision).is_ok());
            drop(Box::pin(async { run_blocking(self.cold_reads.acquire(client).await, load).await }).await);
        }
        is_long(store, queries)
    }

    /// Runs a read on the calling thread, or on another one if it takes long.
    async fn read<T: Send + 'static>(
        &self,
        client: ClientKey,
        is_long: bool,
        read: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        if !is_long {
            return read();
        }
        // Boxed to keep the future of a request small, because it is moved often and few reads are long.
        Box::pin(async { run_blocking(self.long_reads.acquire(client).await, read).await }).await
    }

    /// Compacts the history. A `physical` request gets its response after the old revisions are deleted from the
    /// backend file.
    pub(crate) async fn compact(
        &self,
        caller: &Caller,
        request: pb::CompactionRequest,
    ) -> Result<pb::CompactionResponse, ApiError> {
        let applied = self.core.propose(caller, Request::Compaction(request)).await?.response;
        let Applied::Compaction { mut response, finished } = applied else { return Err(wrong_outcome("compaction")) };
        if let Some(finished) = finished {
            let limit = Duration::from_secs(PHYSICAL_COMPACTION_WAIT_MAX_SECS);
            timeout(limit, finished).await.map_err(|_| ApiError::Timeout)?.map_err(|_| ApiError::Stopped)??;
        }
        self.core.complete(&mut response.header);
        Ok(response)
    }
}

fn long_reads_max() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from).max(LONG_READS_MIN)
}

/// Returns true if the queries together read more than [`SHORT_READ_KEYS_MAX`] keys.
fn is_long(store: &Store, queries: &[RangeQuery]) -> bool {
    let keys = queries.iter().map(|query| store.scanned_keys_max(query));
    keys.fold(0, u64::saturating_add) > SHORT_READ_KEYS_MAX
}

/// Returns the queries of a read-only txn: its compares and the ranges of both branches.
fn queries_of(request: &pb::TxnRequest) -> Vec<RangeQuery> {
    let compared = request
        .compare
        .iter()
        .map(|compare| RangeQuery::all(KeyRange::new(compare.key.clone(), compare.range_end.clone())));
    let read = request.success.iter().chain(&request.failure).filter_map(|op| match &op.request {
        Some(request_op::Request::RequestRange(range)) => Some(apply::range_query(range)),
        Some(request_op::Request::RequestChangedKeys(read)) => Some(RangeQuery {
            keys_only: true,
            ..RangeQuery::all(KeyRange::new(read.key.clone(), read.range_end.clone()))
        }),
        _ => None,
    });
    compared.chain(read).collect()
}

/// Returns the client's error for a page that cannot be read.
fn page_error(error: MvccError) -> ApiError {
    match error {
        MvccError::Compacted { compacted, .. } => ApiError::PageExpired { compact_revision: compacted },
        other => read_error(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_errors_have_the_texts_of_etcd() {
        assert_eq!(read_error(MvccError::Compacted { requested: 3, compacted: 5 }), ApiError::Compacted);
        assert_eq!(read_error(MvccError::Future { requested: 9, current: 5 }), ApiError::FutureRevision);
        let damaged =
            MvccError::DamagedRecord { revision: crate::store::mvcc::Revision { main: 4, sub: 1 }, what: "x".into() };
        let error = read_error(damaged);
        assert_eq!(error.to_string(), "etcdserver: damaged record at revision 4.1: x");
        assert_eq!(error.code(), crate::base::error::Code::DataLoss);
    }
}
