//! Keys that live for as long as their client is there.

use bytes::Bytes;

use super::{
    KvService,
    extended::{LONG_ID_BIT, new_lease},
    simple_txn::{first_entry, if_created_at, operation},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{PutRequest, RangeRequest, request_op::Request as Op},
            revgatepb::Extension,
        },
    },
    cluster::node::Caller,
    service::lease::{LeaseService, kept::KeptLease},
    store::mvcc::KeyRange,
};

/// A key whose lease this member renews.
#[derive(Debug)]
pub(crate) struct HeldKey {
    kv: KvService,
    caller: Caller,
    pub(crate) key: Bytes,
    pub(crate) lease: KeptLease,
}

impl KvService {
    /// Prepares a held key. With a claim, its first write continues an earlier request that had the same one.
    pub(crate) async fn hold(
        &self,
        caller: &Caller,
        key: Bytes,
        ttl_secs: i64,
        claim: Option<&[u8]>,
    ) -> Result<HeldKey, ApiError> {
        self.core.ensure_linearizable().await?;
        self.core.permissions(caller)?.check_write(&KeyRange::Single(key.clone()))?;
        self.core.require_extensions(caller, "'hold'").await?;
        let leases = LeaseService { core: self.core.clone() };
        let id = match claim {
            Some(claim) => leases.hash_claim(caller, [b"key", &key], claim)? | LONG_ID_BIT,
            None => new_lease(ttl_secs).id,
        };
        let lease = KeptLease::new(&leases, caller, id, ttl_secs, true);
        Ok(HeldKey { kv: self.clone(), caller: caller.clone(), key, lease })
    }
}

impl HeldKey {
    /// Writes the first value, and restarts the TTL. Returns the revision. With `if_missing`, the error is the revision
    /// of a key that exists.
    pub(crate) async fn begin(&mut self, value: Bytes, if_missing: bool) -> Result<Result<i64, i64>, ApiError> {
        loop {
            let extension = Extension::with_lease(self.lease.lease);
            let written = match if_missing {
                true => Box::pin(self.create(value.clone(), extension)).await?,
                false => Ok(self.put(value.clone(), extension).await?),
            };
            if written.is_err() || self.lease.renew_or_end().await? {
                return Ok(written);
            }
        }
    }

    /// Writes a further value, unless the lease has ended or has another owner. Returns the revision.
    pub(crate) async fn write(&self, value: Bytes) -> Result<i64, ApiError> {
        self.put(value, Extension::requiring(self.lease.owned())).await
    }

    async fn put(&self, value: Bytes, mut extension: Extension) -> Result<i64, ApiError> {
        let response = self.kv.extended_put(&self.caller, self.request(value), &mut extension).await?.response;
        Ok(response.header.unwrap_or_default().revision)
    }

    async fn create(&self, value: Bytes, mut extension: Extension) -> Result<Result<i64, i64>, ApiError> {
        let mut txn = if_created_at(self.key.clone(), 0, Op::RequestPut(self.request(value)));
        let read = RangeRequest { key: self.key.clone(), keys_only: true, ..Default::default() };
        txn.failure.push(operation(Op::RequestRange(read)));
        let response = self.kv.extended_txn(&self.caller, txn, &mut extension).await?.response;
        let existing = response.responses.first().and_then(first_entry).map_or(0, |entry| entry.mod_revision);
        Ok(if response.succeeded { Ok(response.header.unwrap_or_default().revision) } else { Err(existing) })
    }

    fn request(&self, value: Bytes) -> PutRequest {
        PutRequest { key: self.key.clone(), value, lease: self.lease.lease.id, ..Default::default() }
    }
}
