//! State that a member loads from its data file.
//!
//! A restore also loads this state, to make sure that a member can start with the new data dir.

use std::sync::Arc;

use crate::{
    base::{metrics::Metrics, sync::Mutex},
    store::{
        apply::Alarms,
        auth::AuthStore,
        bolt::Db,
        idempotency::IdempotencyTable,
        lease::{Lessor, StoredLeases},
        mvcc::{IndexFile, Store, StoreOptions, buckets},
    },
};

use super::error::MemberError;

/// State loaded from the data file.
pub(super) struct StoredState {
    pub(super) store: Store,
    pub(super) lessor: Arc<Lessor>,
    pub(super) idempotency: Arc<Mutex<IdempotencyTable>>,
    pub(super) alarms: Arc<Alarms>,
    pub(super) auth: Arc<AuthStore>,
}

impl StoredState {
    /// Opens the store, and loads leases, alarms, users and roles into `lessor` and `auth`, which must be empty.
    pub(super) fn load(
        (db, index): (Db, Option<&IndexFile<'_>>),
        lessor: Lessor,
        auth: AuthStore,
        options: StoreOptions,
        metrics: &Metrics,
    ) -> Result<StoredState, MemberError> {
        let (store, restored) = Store::open(db, index, options, metrics)?;
        let damaged = |bucket: &'static [u8]| move |what| MemberError::damaged_bucket(bucket, what);
        let pairs = |bucket| store.bucket_pairs(bucket);
        let leases = StoredLeases::read(|bucket, visit| store.visit_pairs(bucket, visit))?;
        lessor.replace(leases.map_err(damaged(buckets::LEASE))?, || restored.lease_attachments);
        let idempotency = IdempotencyTable::read(|bucket, visit| store.visit_pairs(bucket, visit))?;
        let idempotency = Arc::new(Mutex::new(idempotency.map_err(damaged(buckets::IDEMPOTENCY))?));
        let alarms = Alarms::new();
        alarms.restore(&pairs(buckets::ALARM)?).map_err(damaged(buckets::ALARM))?;
        auth.restore(&pairs(buckets::AUTH)?, &pairs(buckets::AUTH_USERS)?, &pairs(buckets::AUTH_ROLES)?)
            .map_err(damaged(buckets::AUTH))?;
        Ok(StoredState { store, lessor: Arc::new(lessor), idempotency, alarms: Arc::new(alarms), auth: Arc::new(auth) })
    }
}
