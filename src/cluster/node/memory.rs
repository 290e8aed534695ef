//! Keeps the account of memory current for the uses that do not report to it, and checks writes against it.

use std::sync::Arc;

use super::Core;
use crate::{
    base::{
        error::ApiError,
        input::format_bytes,
        memory::{MemoryAccount, SORTED_BYTES_MAX, Use},
        proto::{
            etcdserverpb::{RangeRequest, RequestOp, TxnRequest, range_request::SortTarget, request_op::Request as Op},
            revgatepb::command::Request,
        },
    },
    store::{lease, mvcc::KeyRange},
};

impl Core {
    pub(crate) fn memory(&self) -> &Arc<MemoryAccount> {
        self.state.store.memory()
    }

    /// Passes the limit on to the buffers and caches, records their sizes, and publishes the account.
    pub(crate) fn update_memory(&self) {
        let (memory, store, metrics) = (self.memory(), &self.state.store, &self.metrics);
        let shares = memory.shares();
        let journal_bytes = store.limit_journal(shares.journal());
        memory.report(Use::Writes, self.consensus.queued_bytes() + store.unwritten_bytes() + journal_bytes as u64);
        memory.report(Use::Tokens, self.state.auth.limit_tokens(shares.tokens()) as u64);
        memory.check();

        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        metrics.memory_limit.set(signed(shares.limit()));
        for (kind, bytes) in memory.uses() {
            metrics.memory_used.with_label_values(&[kind]).set(signed(bytes));
        }
        self.limits.all().into_iter().for_each(|limit| limit.publish());
    }

    /// Sets the memory limit of the process, in bytes.
    pub(crate) fn set_memory_limit(&self, limit: u64) {
        let before = self.memory().shares();
        if limit == before.limit() {
            return;
        }
        tracing::info!(from = format_bytes(before.limit()), to = format_bytes(limit), "the memory limit has changed");
        self.memory().set_limit(limit);
        self.memory().warn_if_too_small();
    }

    /// Fails if a request adds a lease, a user or a role, or sorts values, beyond what the memory allows. Apply has fixed
    /// limits, because the memory differs between members.
    pub(super) fn check_memory(&self, request: &Request) -> Result<(), ApiError> {
        match request {
            Request::LeaseGrant(_) => {
                let [leases, leases_max] = self.limits.leases.usage();
                // Apply checks the fixed limit, with the current number of leases.
                let is_full = leases >= leases_max && leases_max < lease::LEASES_MAX;
                if is_full { Err(ApiError::TooManyLeases(leases_max)) } else { Ok(()) }
            }
            Request::AuthUserAdd(_)
            | Request::AuthRoleAdd(_)
            | Request::AuthUserGrantRole(_)
            | Request::AuthRoleGrantPermission(_) => {
                let bytes_max = self.memory().shares().users();
                if self.memory().used(Use::Users) < bytes_max {
                    return Ok(());
                }
                Err(ApiError::LimitExceeded(format!(
                    "users and roles take {}, which is the most that the memory limit allows: delete some, or raise \
                     the limit",
                    format_bytes(bytes_max)
                )))
            }
            Request::Txn(txn) => self.check_sorted_values(txn),
            _ => Ok(()),
        }
    }

    fn check_sorted_values(&self, txn: &TxnRequest) -> Result<(), ApiError> {
        let check = |operation: &RequestOp| match &operation.request {
            Some(Op::RequestTxn(nested)) => self.check_sorted_values(nested),
            Some(Op::RequestRange(range)) if range.sort_target == SortTarget::Value as i32 => self.check_sort(range),
            _ => Ok(()),
        };
        txn.success.iter().chain(&txn.failure).try_for_each(check)
    }

    /// Fails if apply could keep more values for a sort than the memory allows. It keeps them even beyond a `limit`.
    fn check_sort(&self, request: &RangeRequest) -> Result<(), ApiError> {
        let bytes_max = self.memory().shares().sorted_values();
        if bytes_max == SORTED_BYTES_MAX || request.range_end.is_empty() || request.count_only {
            return Ok(());
        }
        let usage = self.state.store.usage_of(&KeyRange::new(request.key.clone(), request.range_end.clone()));
        let bytes = if request.revision > 0 { usage.stored_bytes() } else { usage.bytes };
        if bytes <= bytes_max as u64 {
            return Ok(());
        }
        Err(ApiError::LimitExceeded(format!(
            "it sorts more than {} by value, which is the most that the memory limit allows: send the range outside \
             of the txn",
            format_bytes(bytes_max as u64)
        )))
    }

    /// Fails if a command writes more stored values again than the memory allows. One value is always allowed.
    pub(super) fn check_kept_values(&self, bytes: u64) -> Result<(), ApiError> {
        let bytes_max = self.memory().shares().whole_response().max(self.settings.request_bytes_max as u64);
        if bytes <= bytes_max {
            return Ok(());
        }
        Err(ApiError::LimitExceeded(format!(
            "it writes more than {} of stored values again with ignore_value, which is the most that the memory limit \
             allows: send several requests",
            format_bytes(bytes_max)
        )))
    }
}
