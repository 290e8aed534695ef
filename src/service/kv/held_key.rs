//! Keys that live for as long as their client is there.

use bytes::Bytes;

use super::{
    KvService,
    extended::{LONG_ID_BIT, new_lease},
};
use crate::{
    error::ApiError,
    member::Caller,
    mvcc::KeyRange,
    proto::{command::Extension, etcdserverpb::PutRequest},
    service::lease::{LeaseService, kept::KeptLease},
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
    /// Writes the first value, and restarts the TTL. Returns the revision.
    pub(crate) async fn begin(&mut self, value: Bytes) -> Result<i64, ApiError> {
        loop {
            let revision = self.put(value.clone(), Extension::with_lease(self.lease.lease)).await?;
            if self.lease.renew_or_end().await? {
                return Ok(revision);
            }
        }
    }

    /// Writes a further value, unless the lease has ended or has another owner. Returns the revision.
    pub(crate) async fn write(&self, value: Bytes) -> Result<i64, ApiError> {
        self.put(value, Extension::requiring(self.lease.owned())).await
    }

    async fn put(&self, value: Bytes, mut extension: Extension) -> Result<i64, ApiError> {
        let put = PutRequest { key: self.key.clone(), value, lease: self.lease.lease.id, ..Default::default() };
        let response = self.kv.extended_put(&self.caller, put, &mut extension).await?.response;
        Ok(response.header.unwrap_or_default().revision)
    }
}
