//! Builds the result of a transaction from its receipt, and reads the pairs again that were too large to be recorded.

use super::{
    KvService,
    simple_txn::{ResultForm, operation, result_form},
    write_types::{Outcome, Refusal, TxnSteps},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{
                DeleteRangeResponse, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
                TxnRequest, TxnResponse, request_op::Request as Op, response_op::Response,
            },
            mvccpb::KeyValue,
            revgatepb::{Extension, Receipt, StepReceipt},
        },
    },
    cluster::node::Caller,
    store::{apply::Recorded, mvcc::KeyRange},
};

impl KvService {
    pub(super) async fn txn_outcome(
        &self,
        caller: &Caller,
        txn: TxnRequest,
        Recorded { mut receipt, responses: executed, .. }: Recorded,
    ) -> Result<Outcome, ApiError> {
        let steps = if receipt.has_failed { &txn.failure } else { &txn.success };
        let (mut responses, mut forms, mut extension) = (Vec::new(), Vec::new(), Extension::default());
        let mut executed = executed.into_iter();
        for (index, (step, recorded)) in steps.iter().zip(std::mem::take(&mut receipt.steps)).enumerate() {
            // The lease is that of the first request.
            let mut form = recorded.lease.map_or_else(|| result_form(step), |lease| ResultForm::Put(lease.id));
            extension.leases.extend(recorded.lease);
            let response = match (executed.next(), &step.request) {
                (Some(response), _) => response,
                (None, Some(Op::RequestRange(range))) if recorded.is_omitted => {
                    let kvs = self.read_again(caller, range, &steps[..index], &receipt).await?;
                    form = if kvs.is_some() { form } else { ResultForm::Omitted };
                    range_response(kvs.unwrap_or_default())
                }
                (None, _) => recorded_response(step, recorded),
            };
            responses.push(response);
            forms.push(form);
        }
        if receipt.has_failed {
            // Without its key, it is unknown whether a condition has failed.
            let known = txn.compare.into_iter().zip(responses).zip(forms);
            let (conditions, found) =
                known.filter(|(_, form)| !matches!(form, ResultForm::Omitted)).map(|(pair, _)| pair).unzip();
            return Ok(Outcome::Refused(Refusal::TxnUnmet { conditions, found }));
        }
        extension.sort();
        let header = Some(ResponseHeader { revision: receipt.revision, ..ResponseHeader::default() });
        let response = TxnResponse { header, succeeded: true, responses };
        Ok(Outcome::Txn(Box::new(TxnSteps { response, forms, extension })))
    }

    /// Returns the pairs that a step has read, or `None` if they are compacted or too large. The step has seen the
    /// changes of the `earlier` steps, but not those of later ones.
    async fn read_again(
        &self,
        caller: &Caller,
        range: &RangeRequest,
        earlier: &[RequestOp],
        receipt: &Receipt,
    ) -> Result<Option<Vec<KeyValue>>, ApiError> {
        let changed = Vec::from_iter(earlier.iter().filter_map(written_keys));
        let is_changed = |kv: &KeyValue| changed.iter().any(|keys| keys.contains(&kv.key));
        let before = receipt.revision - i64::from(receipt.has_written);
        let Some(mut kvs) = self.read_at(caller, range, before).await? else { return Ok(None) };
        if receipt.has_written && !changed.is_empty() {
            kvs.retain(|kv| !is_changed(kv));
            let Some(after) = self.read_at(caller, range, receipt.revision).await? else { return Ok(None) };
            kvs.extend(after.into_iter().filter(is_changed));
            kvs.sort_by(|a, b| a.key.cmp(&b.key));
        }
        Ok(Some(kvs))
    }

    async fn read_at(
        &self,
        caller: &Caller,
        range: &RangeRequest,
        revision: i64,
    ) -> Result<Option<Vec<KeyValue>>, ApiError> {
        // This member has applied the revision.
        let read = operation(Op::RequestRange(RangeRequest { revision, serializable: true, ..range.clone() }));
        match self.read_only_txn(caller, TxnRequest { success: vec![read], ..TxnRequest::default() }).await {
            Ok(mut response) => Ok(match response.responses.pop().and_then(|read| read.response) {
                Some(Response::ResponseRange(found)) => Some(found.kvs),
                _ => None,
            }),
            Err(ApiError::Compacted | ApiError::LimitExceeded(_)) => Ok(None),
            // A refusal would tell the client that nothing was written.
            Err(_) => Err(ApiError::AnswerDropped { revision }),
        }
    }
}

/// Returns the keys that a step may change.
fn written_keys(step: &RequestOp) -> Option<KeyRange> {
    match step.request.as_ref()? {
        Op::RequestPut(put) => Some(KeyRange::Single(put.key.clone())),
        Op::RequestDeleteRange(delete) => Some(KeyRange::new(delete.key.clone(), delete.range_end.clone())),
        Op::RequestRange(_) | Op::RequestTxn(_) => None,
    }
}

fn range_response(kvs: Vec<KeyValue>) -> ResponseOp {
    ResponseOp { response: Some(Response::ResponseRange(RangeResponse { kvs, ..RangeResponse::default() })) }
}

fn recorded_response(step: &RequestOp, StepReceipt { deleted, kvs, .. }: StepReceipt) -> ResponseOp {
    let named = |key: &bytes::Bytes, kvs: Vec<KeyValue>| {
        range_response(kvs.into_iter().map(|kv| KeyValue { key: key.clone(), ..kv }).collect())
    };
    let response = match &step.request {
        Some(Op::RequestRange(range)) if range.range_end.is_empty() => return named(&range.key, kvs),
        Some(Op::RequestRange(_)) => return range_response(kvs),
        // Only an addition has a pair.
        Some(Op::RequestPut(put)) if !kvs.is_empty() => return named(&put.key, kvs),
        Some(Op::RequestDeleteRange(_)) => {
            Response::ResponseDeleteRange(DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() })
        }
        _ => Response::ResponsePut(PutResponse::default()),
    };
    ResponseOp { response: Some(response) }
}
