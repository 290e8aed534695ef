//! Measures the copies of a txn before it is proposed, and proposes it again if they have outgrown that size.

use super::{Caller, Core, UnaryResponse};
use crate::{
    base::{
        error::ApiError,
        memory::BATCH_BYTES_MAX,
        proto::{
            etcdserverpb::TxnRequest,
            revgatepb::{CopySize, Extension, command::Request},
        },
        task::pool::run_blocking,
    },
    store::{
        apply::{self, Applied},
        mvcc::KeyRange,
    },
};

/// For each attempt, the keys and the bytes that other writers may add between the measurement and apply. The accounts
/// reserve this margin, so the first one is small.
const MARGINS: [(u64, u64); 4] = [(4, 4 << 10), (64, 64 << 10), (256, 1 << 20), (1_024, 4 << 20)];
/// Copies of at most this many keys are measured on the calling thread, unless their values are large.
const SHORT_COPY_KEYS_MAX: u64 = 500;

impl Core {
    /// Commits a txn with copies.
    pub(super) async fn commit_copies(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        extension: Option<&Extension>,
    ) -> Result<UnaryResponse<Applied>, ApiError> {
        // A member that lags would measure old folders.
        self.ensure_linearizable().await?;
        // The size of the keys is as secret as they are.
        let request = Request::Txn(txn.clone());
        apply::authorize_command(&self.state, &self.identify(caller)?, &request)?;
        apply::estimate_work(&self.state.store, &request, &|_| 0)?;
        drop(request);
        for (margin_keys, margin_bytes) in MARGINS {
            let (mut txn, size) = self.measure(txn.clone()).await?;
            self.check_longer_names(&txn, &size)?;
            self.check_copy_memory(&size)?;
            let margin = CopySize {
                put_keys: margin_keys,
                put_value_bytes: margin_bytes,
                deleted_keys: margin_keys,
                deleted_name_bytes: margin_bytes / 4,
                ..CopySize::default()
            };
            txn.copies_mut().take(1).for_each(|first| first.allowance = Some(size + margin));
            match self.commit_for(caller, Request::Txn(txn), extension).await {
                Err(ApiError::CopyOutgrown) => {}
                outcome => return outcome,
            }
        }
        Err(ApiError::CopyOutgrown)
    }

    async fn measure(&self, txn: TxnRequest) -> Result<(TxnRequest, CopySize), ApiError> {
        let (is_short, state) = (self.is_short(&txn), self.state.clone());
        let measure = move || state.measure_copies(&txn).map(|size| (txn, size));
        if is_short { measure() } else { run_blocking(self.wait_for_heavy_commands().await?, measure).await }
    }

    fn is_short(&self, txn: &TxnRequest) -> bool {
        let (store, mut keys, mut bytes) = (&self.state.store, 0, 0);
        let mut names = txn.copies().flat_map(|copy| [(&copy.source, copy.revision), (&copy.destination, 0)]);
        let is_small = names.all(|(name, revision)| {
            let range = KeyRange::of_name(name);
            let usage = store.usage_of(&range);
            keys += store.known_and_live_keys(&range).0;
            bytes += if revision == 0 { usage.bytes } else { usage.stored_bytes() };
            keys <= SHORT_COPY_KEYS_MAX && bytes <= BATCH_BYTES_MAX as u64
        });
        is_small && !store.is_file_cold()
    }

    /// Fails if a longer name makes a key too large for a put. Repeated moves could otherwise grow it without a limit.
    fn check_longer_names(&self, txn: &TxnRequest, size: &CopySize) -> Result<(), ApiError> {
        let (bytes, bytes_max) = (size.largest_put_bytes, self.settings.request_bytes_max as u64);
        if bytes <= bytes_max || txn.copies().all(|copy| copy.destination.len() <= copy.source.len()) {
            return Ok(());
        }
        Err(ApiError::LimitExceeded(format!(
            "under its new name, a key and its value have {bytes} bytes, but may have {bytes_max} \
             (--max-request-bytes): choose a shorter name"
        )))
    }

    /// Fails if the changes would exhaust the memory, because they would do so again at every start.
    fn check_copy_memory(&self, size: &CopySize) -> Result<(), ApiError> {
        let needed_bytes = size.memory_bytes();
        let free_bytes = self.quota.apply_bytes_max(self.state.store.key_memory_bytes());
        if size.is_small() || needed_bytes <= free_bytes {
            return Ok(());
        }
        // A move puts and deletes each of its keys.
        let (keys, bytes) = (size.put_keys.max(size.deleted_keys), size.put_bytes().max(size.deleted_name_bytes));
        Err(ApiError::CopyExceedsMemory { keys, bytes, keys_max: keys * free_bytes / needed_bytes })
    }
}
