//! Reads one key. Unlike a range, such a read needs no cursor, and no compaction has to wait for it.

use std::time::Instant;

use bytes::Bytes;

use super::KvService;
use crate::{
    base::{
        error::ApiError,
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
    cluster::node::{Caller, read_error},
    store::apply::{self, validate},
};

/// The result of a read of one key.
#[derive(Debug)]
pub(crate) struct KeyRead {
    /// Current revision of the store, not the requested one.
    pub(crate) revision: i64,
    pub(crate) found: Option<KeyValue>,
    /// Time at which the read has ended.
    pub(crate) ended: Instant,
}

impl KvService {
    /// Reads the key of a request at its revision, with the checks of [`KvService::range`].
    pub(crate) async fn get(&self, caller: &Caller, request: &RangeRequest) -> Result<KeyRead, ApiError> {
        debug_assert!(request.range_end.is_empty(), "the request names one key");
        validate::check_range(request)?;
        let store = &self.core.read(request.serializable).await?.store;
        let permissions = self.core.permissions(caller)?;
        apply::authorize_range(&permissions, request)?;
        if store.is_file_cold() {
            Box::pin(async { self.prepare(store, caller.client_key, &[apply::range_query(request)]).await }).await;
        }
        let began = Instant::now();
        let read = store.read_key(&request.key, request.revision);
        let ended = Instant::now();
        self.core.metrics.range_durations.observe(ended - began, read.is_ok());
        let (revision, mut found) = read.map_err(read_error)?;
        self.core.check_unchanged(caller, &permissions)?;
        // A recent value shares the buffer of its command. A slow client must not keep a large txn in memory.
        if let Some(kv) = found.as_mut().filter(|kv| !kv.value.is_unique()) {
            kv.value = Bytes::copy_from_slice(&kv.value);
        }
        Ok(KeyRead { revision, found, ended })
    }
}
