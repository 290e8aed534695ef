//! Applies a write with an idempotency key at most once, and keeps the cluster time in which its record expires.

use super::{Applied, Applier, Failure, ReplicatedState, Reservation, receipt};
use crate::{
    base::{
        error::ApiError,
        memory::Use,
        proto::{
            etcdserverpb::{PutRequest, RequestOp, ResponseOp, request_op},
            revgatepb::{Extension, Idempotency, Receipt, StepReceipt, command::Request},
        },
    },
    store::members::Feature,
};

/// The outcome of a write with an idempotency key.
#[derive(Debug, Default)]
pub(crate) struct Recorded {
    pub(crate) receipt: Receipt,
    /// True if an earlier command has had the effect.
    pub(crate) is_replayed: bool,
    /// The results of all steps of a txn that has just been executed, if the receipt omits some.
    pub(crate) responses: Box<[ResponseOp]>,
}

impl Recorded {
    pub(crate) fn replay(receipt: Receipt) -> Recorded {
        Recorded { receipt, is_replayed: true, responses: Box::default() }
    }
}

impl Applier {
    /// Returns the recorded result of a write, or executes it. The user's permissions must have been checked.
    pub(super) fn apply_once(
        &mut self,
        request: &Request,
        extension: &Extension,
        idempotency: &Idempotency,
    ) -> Result<Applied, Failure> {
        let table = self.state().idempotency.lock();
        if let Some(receipt) = table.find(idempotency)? {
            return Ok(Applied::Recorded(Recorded::replay(receipt), None));
        }
        table.admit(idempotency)?;
        drop(table);
        let revision_before = self.state().store.revision();
        let mut recorded = Recorded::default();
        let memory = match self.execute_recorded(request, extension, &mut recorded) {
            Err(Failure::Refused(error)) => {
                recorded.receipt.error = Some(receipt::of_error(&error).ok_or(error)?);
                None
            }
            outcome => outcome?,
        };
        let ReplicatedState { store, lessor, idempotency: table, .. } = self.state();
        let receipt = &mut recorded.receipt;
        receipt.revision = store.revision();
        receipt.has_written = receipt.revision > revision_before;
        if let Some((put, step)) = only_put(request).zip(receipt.steps.first_mut()) {
            step.is_created = receipt.has_written && store.was_created(&put.key, receipt.revision);
        }
        table.lock().insert(idempotency, receipt, lessor.cluster_clock.entry_millis().unwrap_or(0));
        Ok(Applied::Recorded(recorded, memory))
    }

    /// Executes a write, and stores the results of its steps in `recorded`.
    fn execute_recorded(
        &mut self,
        request: &Request,
        extension: &Extension,
        Recorded { receipt, responses, .. }: &mut Recorded,
    ) -> Result<Option<Reservation>, Failure> {
        self.check_limits(request, Some(extension))?;
        match request {
            Request::Put(put) => {
                self.put(put, Some(extension))?;
                receipt.steps = vec![receipt::of_put(put, extension)];
                Ok(None)
            }
            Request::DeleteRange(delete) => {
                let deleted = self.delete_all(delete)?.deleted;
                receipt.steps = vec![StepReceipt { deleted, ..StepReceipt::default() }];
                Ok(None)
            }
            Request::Txn(txn) => {
                let (response, finished @ (_, read_bytes)) = self.execute_txn(txn, Some(extension))?;
                receipt.has_failed = !response.succeeded;
                receipt.steps = receipt::of_steps((txn, extension), &response, read_bytes);
                // If the response is dropped for its memory, the service reads the pairs again.
                let Ok(memory) = self.publish_and_reserve(finished) else { return Ok(None) };
                if receipt.steps.iter().any(|step| step.is_omitted) {
                    *responses = response.responses.into();
                }
                Ok(memory)
            }
            _ => Err(ApiError::Internal("only a put, a delete or a txn can have an idempotency key".into()).into()),
        }
    }
}

impl ReplicatedState {
    /// Sets the cluster time of the entry in progress, if the feature level allows it.
    pub(super) fn begin_cluster_time(&self, millis: u64) {
        if self.members.allows(Feature::ClusterTime) {
            self.lessor.cluster_clock.begin_entry(millis);
        }
    }

    /// Takes the steps that precede the rise to the level of the cluster time.
    pub(super) fn start_cluster_time(&self, millis: u64) {
        self.lessor.cluster_clock.begin_entry(millis);
        self.store.stage(Vec::from_iter(self.lessor.start_checkpoints()));
        // A restored store may lack the writes of these records.
        self.idempotency.lock().clear();
    }

    /// Records the cluster time while anything counts in it, removes expired records, and stores the table's changes.
    pub(super) fn end_cluster_time(&self) {
        let clock = &self.lessor.cluster_clock;
        let Some(now_millis) = clock.entry_millis() else { return };
        let has_long_leases = self.lessor.has_long_leases();
        let mut table = self.idempotency.lock();
        let record = (has_long_leases || table.bytes() > 0).then(|| clock.record()).flatten();
        table.expire(now_millis);
        let mut writes = table.take_writes();
        drop(table);
        writes.extend(record);
        if !writes.is_empty() {
            self.store.stage(writes);
            self.report_idempotency();
        }
    }

    /// Reports the memory of the idempotency records to the account.
    pub(crate) fn report_idempotency(&self) {
        self.store.memory().report(Use::Idempotency, self.idempotency.lock().bytes());
    }
}

/// Returns the put of a write that has no other step.
fn only_put(request: &Request) -> Option<&PutRequest> {
    match request {
        Request::Put(put) => Some(put),
        Request::Txn(txn) => match &txn.success[..] {
            [RequestOp { request: Some(request_op::Request::RequestPut(put)) }] => Some(put),
            _ => None,
        },
        _ => None,
    }
}
