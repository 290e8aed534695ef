//! Proposes writes with an idempotency key, within the limit that this member has for their records.

use std::sync::atomic::{AtomicU64, Ordering};

use super::{
    Caller, Core, UnaryResponse,
    space_rule::{Limit, Space},
    wrong_outcome,
};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{Extension, Idempotency, command::Request},
    },
    store::{
        apply::{self, Applied, Recorded},
        limits::IDEMPOTENCY_LIMIT,
        members::Feature,
    },
};

/// The table may take `1 / MEMORY_SHARE` of the memory for keys, and `1 / SPACE_SHARE` of the quota and of the disk.
const MEMORY_SHARE: u64 = 5;
const SPACE_SHARE: u64 = 8;
/// Deletes are the way out of a full store, so they may exceed these shares by `1 / DELETES_SHARE`.
const DELETES_SHARE: u64 = 8;
/// Size that the table may have even in a small or full store, in bytes.
const TABLE_BYTES_MIN: u64 = 256 << 10;

/// The limits of the table for the commands of this member, in bytes.
#[derive(Debug)]
pub(super) struct IdempotencyLimits {
    of_puts: AtomicU64,
    /// Applies to each write that adds no data.
    of_deletes: AtomicU64,
}

impl Default for IdempotencyLimits {
    fn default() -> IdempotencyLimits {
        IdempotencyLimits { of_puts: TABLE_BYTES_MIN.into(), of_deletes: TABLE_BYTES_MIN.into() }
    }
}

impl Core {
    /// Fails unless commands may have an idempotency key.
    pub(crate) async fn require_idempotency(&self, caller: &Caller) -> Result<(), ApiError> {
        match self.obstacle_to(Feature::ClusterTime, caller).await? {
            None => Ok(()),
            Some(obstacle) => Err(ApiError::IdempotencyUnsupported(obstacle.into())),
        }
    }

    /// Returns a cluster time that is not later than the real one, in milliseconds.
    pub(crate) fn recorded_cluster_millis(&self) -> u64 {
        self.state.lessor.cluster_clock.recorded_millis()
    }

    /// Returns the size of the table and its limit, in bytes.
    pub(crate) fn idempotency_usage(&self) -> [u64; 2] {
        [self.state.idempotency.lock().bytes(), self.idempotency_limits.of_puts.load(Ordering::Relaxed)]
    }

    /// Returns the limit of the table for a write, in bytes.
    pub(crate) fn idempotency_bytes_max(&self, request: &Request) -> u64 {
        let IdempotencyLimits { of_puts, of_deletes } = &self.idempotency_limits;
        let has_copy = matches!(request, Request::Txn(txn) if txn.copies().next().is_some());
        if has_copy || apply::growth_bytes(request) > 0 { of_puts } else { of_deletes }.load(Ordering::Relaxed)
    }

    /// Derives the limits of the table from those of the store, and publishes them.
    pub(super) fn update_idempotency_limits(&self) {
        let (table_bytes, spaces) = (self.state.idempotency.lock().bytes(), self.spaces(0, 0));
        let share_of =
            |space: Space| space.bytes_max / if space.limit == Limit::Memory { MEMORY_SHARE } else { SPACE_SHARE };
        let free_of = |Space { bytes_max, size, .. }: Space| {
            let kept_bytes = if self.compacts_before_full() { size.live } else { size.used };
            bytes_max.saturating_sub(kept_bytes.saturating_sub(table_bytes))
        };
        let [share, free] = [spaces.map(share_of), spaces.map(free_of)].map(|all| all.into_iter().min().unwrap_or(0));
        // The table leaves half of the free space, so that it never causes the refusal of other writes.
        let of_puts = share.min(free / 2).max(TABLE_BYTES_MIN);
        let of_deletes = share.max(TABLE_BYTES_MIN) / DELETES_SHARE * (DELETES_SHARE + 1);
        self.idempotency_limits.of_puts.store(of_puts, Ordering::Relaxed);
        self.idempotency_limits.of_deletes.store(of_deletes, Ordering::Relaxed);
        self.metrics.limit_used.with_label_values(&[IDEMPOTENCY_LIMIT]).set(table_bytes.cast_signed());
        self.metrics.limit_max.with_label_values(&[IDEMPOTENCY_LIMIT]).set(of_puts.cast_signed());
    }

    /// Proposes a write whose extension has an idempotency key.
    pub(crate) async fn propose_recorded(
        &self,
        caller: &Caller,
        request: &Request,
        extension: &Extension,
    ) -> Result<UnaryResponse<Recorded>, ApiError> {
        let outcome = match self.propose_with(caller, request.clone(), Some(extension)).await {
            Ok(UnaryResponse { response: Applied::Recorded(response, memory), stages, .. }) => {
                UnaryResponse { response, stages, memory }
            }
            Ok(_) => return Err(wrong_outcome("write with an idempotency key")),
            // The first attempt may itself have filled the limit that refuses this one.
            Err(error) => match extension.idempotency.as_ref().filter(|_| is_limit(&error)) {
                Some(idempotency) => {
                    Box::pin(self.find_record(caller, request, idempotency)).await?.ok_or(error)?.into()
                }
                None => return Err(error),
            },
        };
        if outcome.response.is_replayed {
            self.metrics.idempotent_replays.inc();
        }
        Ok(outcome)
    }

    /// Looks for the record of a write without a log entry.
    async fn find_record(
        &self,
        caller: &Caller,
        request: &Request,
        idempotency: &Idempotency,
    ) -> Result<Option<Recorded>, ApiError> {
        let state = self.ensure_linearizable().await?;
        apply::authorize_command(state, &self.identify(caller)?, request)?;
        Ok(state.idempotency.lock().find(idempotency)?.map(Recorded::replay))
    }
}

/// Returns true for the refusals that depend on the size of the store, and can precede the proposal.
fn is_limit(error: &ApiError) -> bool {
    use ApiError::*;
    matches!(error, NoSpace | DiskFull(_) | QuotaExceeded(_) | RateExceeded(_) | LimitExceeded(_))
        || matches!(error, CopyTooLarge { .. } | CopyExceedsMemory { .. })
}
