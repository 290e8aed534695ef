//! `POST /kv`: several steps in one transaction, under conditions.

use axum::{body::Body, response::Response};
use base64_simd::STANDARD;
use bytes::Bytes;
use hyper::header::HeaderValue;
use serde::{Deserialize, de::IgnoredAny};

use super::{
    conditions::Condition,
    context::Context,
    entry::{write_entry, write_key},
    problem::{Failure, bad_request, conditions_failed},
    target::Target,
    value::revision_of,
};
use crate::{
    api::json::write::{self, Array, Object},
    error::ApiError,
    proto::{
        etcdserverpb::{
            Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
            compare::{CompareResult, CompareTarget, TargetUnion},
            request_op::Request,
            response_op::Response as OpResponse,
        },
        mvccpb::KeyValue,
    },
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transaction<C = KeyCondition, S = Step> {
    #[serde(default = "Vec::new", rename = "if")]
    conditions: Vec<C>,
    #[serde(rename = "do")]
    steps: Vec<S>,
}

/// A condition for one key. Exactly one of `revision`, `exists`, `value` and `value64` is set.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyCondition {
    key: Option<String>,
    key64: Option<String>,
    revision: Option<i64>,
    exists: Option<bool>,
    value: Option<String>,
    value64: Option<String>,
}

/// A step. Exactly one of `put`, `delete` and `get` is set. That field contains the key, or is empty if `key64`
/// contains the key.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Step {
    put: Option<String>,
    delete: Option<String>,
    get: Option<String>,
    key64: Option<String>,
    value: Option<String>,
    value64: Option<String>,
    lease: Option<String>,
}

fn parse(body: &[u8], items_max: usize) -> Result<Transaction, Failure> {
    let malformed = |error| {
        bad_request(format!(
            "The body is not a transaction such as {{\"if\":[…],\"do\":[{{\"put\":\"a\",\"value\":\"x\"}}]}}: {error}."
        ))
    };
    // Counts the items first. Ignored items take no memory.
    let outline: Transaction<IgnoredAny, IgnoredAny> = serde_json::from_slice(body).map_err(malformed)?;
    if outline.conditions.len() + outline.steps.len() > items_max {
        return Err(ApiError::TooManyOps.into());
    }
    serde_json::from_slice(body).map_err(malformed)
}

pub(super) async fn execute(mut context: Context<'_, '_>, body: Body) -> Result<Response, Failure> {
    context.parameters.finish()?;
    let body = context.read_body(body).await?;
    let transaction = parse(&body, context.api().limits.items_max)?;
    let compare = transaction.conditions.into_iter().map(KeyCondition::compare).collect::<Result<Vec<_>, _>>()?;
    let steps = transaction.steps.into_iter().map(Step::request).collect::<Result<Vec<_>, _>>()?;
    // If a condition fails, the response shows the current state of the keys.
    let current = compare.iter().map(|compare| {
        let get = RangeRequest { key: compare.key.clone(), ..Default::default() };
        RequestOp { request: Some(Request::RequestRange(get)) }
    });
    let txn = TxnRequest {
        failure: current.collect(),
        success: steps.into_iter().map(|request| RequestOp { request: Some(request) }).collect(),
        compare: compare.clone(),
    };
    context.record.txn(&txn);
    let kv = &context.api().services.kv;
    context.memory.reserve(context.memory.bytes().saturating_add(kv.txn_memory(&txn))).await?;
    let response = kv.txn(&context.caller, txn).await?;
    let response = context.complete(response);
    if !response.succeeded {
        return Err(conditions_failed(failed_entries(&compare, response.responses)));
    }
    let revision = revision_of(response.header);
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), revision);
    let mut results = Array::begin(object.name("results"));
    for op in response.responses {
        write_result(results.item(), op);
    }
    results.end();
    object.end();
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, revision))
}

impl KeyCondition {
    fn compare(self) -> Result<Compare, Failure> {
        let key = name(self.key.unwrap_or_default(), self.key64.as_deref())?;
        let condition = match (self.revision, self.exists, self.value.is_some() || self.value64.is_some()) {
            (Some(0), None, false) | (None, Some(false), false) => Condition::Missing,
            (Some(revision), None, false) => Condition::Revision(revision),
            (None, Some(true), false) => Condition::Exists,
            (None, None, true) => {
                let value = data(self.value, self.value64.as_deref())?;
                return Ok(Compare {
                    result: CompareResult::Equal.into(),
                    target: CompareTarget::Value.into(),
                    key,
                    range_end: Bytes::new(),
                    target_union: Some(TargetUnion::Value(value)),
                });
            }
            _ => return Err(bad_request("A condition has a key, and one of revision, exists, value and value64.")),
        };
        Ok(condition.compare(key))
    }
}

impl Step {
    fn request(self) -> Result<Request, Failure> {
        let is_put = self.put.is_some();
        if !is_put && (self.value.is_some() || self.value64.is_some() || self.lease.is_some()) {
            return Err(bad_request("Only a put has a value or a lease."));
        }
        match (self.put, self.delete, self.get) {
            (Some(key), None, None) => Ok(Request::RequestPut(PutRequest {
                key: name(key, self.key64.as_deref())?,
                value: data(self.value, self.value64.as_deref())?,
                lease: lease(self.lease.as_deref())?,
                ..Default::default()
            })),
            (None, Some(key), None) => {
                let key = name(key, self.key64.as_deref())?;
                let target = if key.ends_with(b"/") { Target::Folder(key) } else { Target::Key(key) };
                let (key, range_end) = target.range();
                Ok(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
            }
            (None, None, Some(key)) => {
                Ok(Request::RequestRange(RangeRequest { key: name(key, self.key64.as_deref())?, ..Default::default() }))
            }
            _ => Err(bad_request("A step is one of put, delete and get.")),
        }
    }
}

/// Returns the name of a key: the text, or the decoded base64.
fn name(text: String, base64: Option<&str>) -> Result<Bytes, Failure> {
    let name = data(Some(text).filter(|text| !text.is_empty()), base64)?;
    if name.is_empty() { Err(bad_request("A key is empty.")) } else { Ok(name) }
}

fn data(text: Option<String>, base64: Option<&str>) -> Result<Bytes, Failure> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(bad_request("Use either the text or its base64, not both.")),
        (text, None) => Ok(text.unwrap_or_default().into()),
        (None, Some(base64)) => {
            let decoded = STANDARD.decode_to_vec(base64);
            decoded.map(Bytes::from).map_err(|_| bad_request(format!("{base64:?} is not base64.")))
        }
    }
}

fn lease(text: Option<&str>) -> Result<i64, Failure> {
    let id = text.map(|text| text.parse().map_err(|_| bad_request(format!("The lease {text:?} is not a number."))));
    Ok(id.transpose()?.unwrap_or_default())
}

/// Writes the result of a step: the entry that was read or `null`, the number of deleted keys, or an empty object.
fn write_result(out: &mut Vec<u8>, op: ResponseOp) {
    match op.response {
        Some(OpResponse::ResponseRange(range)) => match range.kvs.first() {
            Some(kv) => write_entry(out, kv.into(), true),
            None => out.extend_from_slice(b"null"),
        },
        Some(OpResponse::ResponseDeleteRange(delete)) => {
            let mut object = Object::begin(out);
            write::number(object.name("deleted"), delete.deleted);
            object.end();
        }
        _ => out.extend_from_slice(b"{}"),
    }
}

/// Returns the entries of the keys whose conditions failed, as a JSON array. A missing key has the revision 0.
fn failed_entries(compare: &[Compare], responses: Vec<ResponseOp>) -> Vec<u8> {
    let mut entries = Vec::new();
    let mut array = Array::begin(&mut entries);
    for (compare, op) in compare.iter().zip(responses) {
        let Some(OpResponse::ResponseRange(range)) = op.response else { continue };
        match range.kvs.first() {
            kv if holds(compare, kv) => {}
            Some(kv) => write_entry(array.item(), kv.into(), true),
            None => {
                let mut entry = Object::begin(array.item());
                write_key(&mut entry, &compare.key);
                write::number(entry.name("revision"), 0);
                entry.end();
            }
        }
    }
    array.end();
    entries
}

fn holds(compare: &Compare, kv: Option<&KeyValue>) -> bool {
    match &compare.target_union {
        Some(TargetUnion::ModRevision(revision)) => kv.is_some_and(|kv| kv.mod_revision == *revision),
        Some(TargetUnion::Value(value)) => kv.is_some_and(|kv| kv.value == *value),
        // `Condition::Exists` requires a creation revision greater than 0, and `Condition::Missing` one equal to 0.
        _ => kv.is_some() == (compare.result == CompareResult::Greater as i32),
    }
}
