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
            revgatepb::{ChangedKeysRequest, Extension, Receipt, StepReceipt},
        },
    },
    cluster::node::Caller,
    store::apply::{
        Recorded,
        validate::{Spans, written_ranges},
    },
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
        let mut written = Spans::default();
        for (step, recorded) in steps.iter().zip(std::mem::take(&mut receipt.steps)) {
            // The lease is that of the first request.
            let mut form = recorded.lease.map_or_else(|| result_form(step), |lease| ResultForm::Put(lease.id));
            extension.leases.extend(recorded.lease);
            let response = match (executed.next(), &step.request) {
                (Some(response), _) => response,
                (None, Some(read)) if recorded.is_omitted => {
                    let kvs = self.read_again(caller, read, &written, &receipt).await?;
                    form = if kvs.is_some() { form } else { ResultForm::Omitted };
                    range_response(kvs.unwrap_or_default())
                }
                (None, _) => recorded_response(step, recorded),
            };
            step.request.iter().flat_map(written_ranges).for_each(|range| written.insert_range(&range));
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
    /// keys that earlier steps have `written`, but not the changes of later ones.
    async fn read_again(
        &self,
        caller: &Caller,
        read: &Op,
        written: &Spans,
        receipt: &Receipt,
    ) -> Result<Option<Vec<KeyValue>>, ApiError> {
        let is_changed = |kv: &KeyValue| written.contains(&kv.key);
        let before = receipt.revision - i64::from(receipt.has_written);
        let Some(mut kvs) = self.read_at(caller, read, before).await? else { return Ok(None) };
        if receipt.has_written && !written.is_empty() {
            kvs.retain(|kv| !is_changed(kv));
            let Some(after) = self.read_at(caller, read, receipt.revision).await? else { return Ok(None) };
            kvs.extend(after.into_iter().filter(is_changed));
            kvs.sort_by(|a, b| a.key.cmp(&b.key));
        }
        Ok(Some(kvs))
    }

    async fn read_at(&self, caller: &Caller, read: &Op, revision: i64) -> Result<Option<Vec<KeyValue>>, ApiError> {
        let read = operation(match read {
            // This member has applied the revision.
            Op::RequestRange(range) => Op::RequestRange(RangeRequest { revision, serializable: true, ..range.clone() }),
            Op::RequestChangedKeys(keys) => Op::RequestChangedKeys(ChangedKeysRequest { revision, ..keys.clone() }),
            _ => return Ok(None),
        });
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

fn range_response(kvs: Vec<KeyValue>) -> ResponseOp {
    ResponseOp { response: Some(Response::ResponseRange(RangeResponse { kvs, ..RangeResponse::default() })) }
}

fn recorded_response(step: &RequestOp, StepReceipt { deleted, kvs, copied, .. }: StepReceipt) -> ResponseOp {
    let named = |key: &bytes::Bytes, kvs: Vec<KeyValue>| {
        range_response(kvs.into_iter().map(|kv| KeyValue { key: key.clone(), ..kv }).collect())
    };
    let response = match &step.request {
        Some(Op::RequestRange(range)) if range.range_end.is_empty() => return named(&range.key, kvs),
        Some(Op::RequestRange(_) | Op::RequestChangedKeys(_)) => return range_response(kvs),
        Some(Op::RequestCopy(_)) => Response::ResponseCopy(copied.unwrap_or_default()),
        // Only an addition has a pair.
        Some(Op::RequestPut(put)) if !kvs.is_empty() => return named(&put.key, kvs),
        Some(Op::RequestDeleteRange(_)) => {
            Response::ResponseDeleteRange(DeleteRangeResponse { deleted, ..DeleteRangeResponse::default() })
        }
        _ => Response::ResponsePut(PutResponse::default()),
    };
    ResponseOp { response: Some(response) }
}
