//! The JSON format of `POST /kv` and `revgate txn`: conditions in `if`, and steps in `do`.
//!
//! A name that ends with a slash is a folder, in a condition as in a step. This module converts the text to a
//! request, and finds the conditions that failed. The caller executes the request, and `api::kv::txn_result`
//! writes the result.

mod copy;
mod outline;
mod scalar;

use base64_simd::STANDARD;
use bytes::Bytes;
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _},
};
use serde_json::Value;

use self::{copy::Leases, outline::Outline, scalar::Scalar};
use super::extended::new_lease;
use crate::{
    base::{
        input::{Id, parse_ttl, text},
        proto::{
            etcdserverpb::{
                Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseOp, TxnRequest,
                compare::{CompareResult, CompareTarget, TargetUnion},
                request_op::Request,
                response_op::Response,
            },
            mvccpb::KeyValue,
            revgatepb::{Addition, ChangedKeysRequest, Extension, UnchangedSince},
        },
    },
    store::mvcc,
};

const EXAMPLE: &str = r#"{"if":[{"key":"a","revision":2}],"do":[{"put":"a","value":"x"}]}"#;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Transaction {
    #[serde(default, rename = "if")]
    conditions: Vec<Condition>,
    #[serde(rename = "do")]
    steps: Vec<Step>,
}

/// A condition. Exactly one of `revision`, `exists`, `value`, `value64` and `unchanged_since` is set.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Condition {
    key: Option<String>,
    key64: Option<String>,
    #[serde(deserialize_with = "not_null")]
    revision: Option<i64>,
    #[serde(deserialize_with = "not_null")]
    exists: Option<bool>,
    #[serde(deserialize_with = "not_null")]
    value: Option<String>,
    #[serde(deserialize_with = "not_null")]
    value64: Option<String>,
    #[serde(deserialize_with = "not_null")]
    unchanged_since: Option<i64>,
}

/// A step. Exactly one of `put`, `add`, `delete`, `get`, `copy` and `move` is set. That field contains the key, or is
/// empty if `key64` contains the key.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Step {
    put: Option<String>,
    add: Option<String>,
    delete: Option<String>,
    get: Option<String>,
    copy: Option<String>,
    r#move: Option<String>,
    key64: Option<String>,
    value: Option<Scalar>,
    value64: Option<String>,
    #[serde(deserialize_with = "not_null")]
    lease: Option<Scalar>,
    #[serde(deserialize_with = "not_null")]
    ttl: Option<Scalar>,
    to: Option<String>,
    to64: Option<String>,
    #[serde(deserialize_with = "not_null")]
    revision: Option<i64>,
    replace: Option<bool>,
    leases: Option<Leases>,
    #[serde(deserialize_with = "not_null")]
    except: Option<Vec<String>>,
}

/// The form of a step's result.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ResultForm {
    Folder,
    /// A put, with its lease.
    Put(i64),
    /// A read whose pairs a repeated transaction can no longer return.
    Omitted,
    Other,
}

/// Refuses `null` in a field that limits a write. jq writes `null` for a value that is missing.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    let value = Option::deserialize(deserializer)?;
    value.map(Some).ok_or_else(|| D::Error::custom("a field that limits the write is null: set it, or omit the field"))
}

/// Returns the number of conditions, steps and names in `except`. Fails if there are more than `items_max` of one kind.
pub(crate) fn count_items(bytes: &[u8], items_max: usize) -> Result<usize, String> {
    let counts = from_json::<Outline>(bytes)?.counts();
    match counts.iter().zip(["conditions", "steps", "names in except"]).find(|(count, _)| **count > items_max) {
        Some((count, kind)) => Err(format!("it has {count} {kind}, but may have {items_max}: split it")),
        None => Ok(counts.iter().sum()),
    }
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    serde_json::from_str(&text).map_err(|error| format!("expected JSON such as {EXAMPLE}: {error}"))
}

/// Converts a text to a request and its extension. If a condition fails, the request reads the keys that explain each
/// condition. `lease` returns the lease that an ID stands for. Limit a text from the network with [`count_items`] first.
pub(crate) fn parse(
    bytes: &[u8],
    lease: impl Fn(Id) -> Result<i64, String>,
) -> Result<(TxnRequest, Extension), String> {
    let Transaction { conditions, steps } = from_json(bytes)?;
    let compare = conditions.into_iter().map(Condition::compare).collect::<Result<Vec<_>, _>>()?;
    let mut extension = Extension::default();
    let success: Result<_, _> =
        steps.into_iter().map(|step| step.request(&lease, &mut extension).map(operation)).collect();
    let request = TxnRequest { failure: compare.iter().map(explanation).collect(), success: success?, compare };
    copy::check_guards(&request)?;
    Ok((request, extension))
}

/// Returns the read of the first key of a condition, or of its first changed keys.
fn explanation(compare: &Compare) -> RequestOp {
    let (key, range_end) = (compare.key.clone(), compare.range_end.clone());
    operation(match compare.target_union {
        Some(TargetUnion::UnchangedSince(UnchangedSince { revision: since })) => {
            Request::RequestChangedKeys(ChangedKeysRequest { key, range_end, since, revision: 0 })
        }
        _ => Request::RequestRange(RangeRequest { key, range_end, limit: 1, ..Default::default() }),
    })
}

pub(crate) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// Returns a txn that executes a request if a key has the given create revision, which is 0 for a missing key.
pub(in crate::service) fn if_created_at(key: Bytes, create_revision: i64, request: Request) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key,
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(create_revision)),
    };
    TxnRequest { compare: vec![compare], success: vec![operation(request)], failure: Vec::new() }
}

/// Returns the first entry that a step has read.
pub(crate) fn first_entry(step: &ResponseOp) -> Option<&KeyValue> {
    if let Some(Response::ResponseRange(range)) = &step.response { range.kvs.first() } else { None }
}

/// Returns the conditions of [`parse`] that failed, each with its key or the first key of its folder. A condition
/// `unchanged_since` appears once for each of its first changed keys, and a deleted one has the revision 0.
pub(crate) fn failed_conditions<'a>(
    conditions: &'a [Compare],
    responses: &'a [ResponseOp],
) -> impl Iterator<Item = (&'a Compare, Option<&'a KeyValue>)> {
    let mut failed = Vec::new();
    for (compare, response) in conditions.iter().zip(responses) {
        match &response.response {
            Some(Response::ResponseRange(changed)) if compare.is_unchanged_since() => {
                failed.extend(changed.kvs.iter().map(|kv| (compare, Some(kv))));
            }
            _ if holds(compare, first_entry(response)) => {}
            _ => failed.push((compare, first_entry(response))),
        }
    }
    failed.into_iter()
}

fn holds(compare: &Compare, first: Option<&KeyValue>) -> bool {
    match &compare.target_union {
        Some(TargetUnion::ModRevision(revision)) => first.is_some_and(|kv| kv.mod_revision == *revision),
        Some(TargetUnion::Value(value)) => first.is_some_and(|kv| kv.value == *value),
        _ => first.is_some() == (compare.result == CompareResult::Greater as i32),
    }
}

/// Returns the form of the result of a step of [`parse`].
pub(crate) fn result_form(step: &RequestOp) -> ResultForm {
    match &step.request {
        Some(Request::RequestRange(range)) if !range.range_end.is_empty() => ResultForm::Folder,
        Some(Request::RequestPut(put)) => ResultForm::Put(put.lease),
        _ => ResultForm::Other,
    }
}

impl Condition {
    fn compare(self) -> Result<Compare, String> {
        use CompareResult::*;
        use CompareTarget as Target;
        let (key, range_end) = range(self.key.unwrap_or_default(), self.key64)?;
        let refusal = "a condition has a key, and one of revision, exists, value, value64 and unchanged_since";
        let operands = (self.revision, self.exists, data(self.value, self.value64)?);
        if let Some(revision) = self.unchanged_since {
            if operands != (None, None, None) {
                return Err(refusal.into());
            }
            if revision < 0 {
                return Err(format!("unchanged_since is {revision}, which is no revision"));
            }
            let target_union = Some(TargetUnion::UnchangedSince(UnchangedSince { revision }));
            return Ok(Compare { key, range_end, target_union, ..Compare::default() });
        }
        let (result, target, operand) = match operands {
            (Some(0), None, None) | (None, Some(false), None) => {
                (Equal, Target::Create, TargetUnion::CreateRevision(0))
            }
            (None, Some(true), None) => (Greater, Target::Create, TargetUnion::CreateRevision(0)),
            (Some(_), None, None) | (None, None, Some(_)) if !range_end.is_empty() => {
                return Err(format!(
                    "{} is a folder, which has no revision or value: use exists or unchanged_since",
                    quoted(&key)
                ));
            }
            (Some(revision), None, None) => (Equal, Target::Mod, TargetUnion::ModRevision(revision)),
            (None, None, Some(value)) => (Equal, Target::Value, TargetUnion::Value(value)),
            _ => return Err(refusal.into()),
        };
        Ok(Compare { result: result.into(), target: target.into(), key, range_end, target_union: Some(operand) })
    }
}

impl Step {
    fn request(
        mut self,
        lease: impl Fn(Id) -> Result<i64, String>,
        extension: &mut Extension,
    ) -> Result<Request, String> {
        let has_value = self.value.is_some() || self.value64.is_some();
        if self.put.is_none() && self.add.is_none() && (has_value || self.lease.is_some() || self.ttl.is_some()) {
            return Err("only a put has a value or a lease, and an add has a value: both can have a ttl".into());
        }
        let refusal = "a step is one of put, add, delete, get, copy and move";
        let has_other_kind = [&self.put, &self.add, &self.delete, &self.get].iter().any(|name| name.is_some());
        match (self.copy.take(), self.r#move.take()) {
            (None, None) if self.has_copy_field() => {
                return Err("only a copy or a move has to, replace, revision, leases or except".into());
            }
            (None, None) => {}
            (Some(source), None) if !has_other_kind => {
                return Ok(Request::RequestCopy(self.into_copy(source, false)?.into()));
            }
            (None, Some(source)) if !has_other_kind => {
                return Ok(Request::RequestCopy(self.into_copy(source, true)?.into()));
            }
            _ => return Err(refusal.into()),
        }
        let lease = match (self.lease, self.ttl) {
            (None, None) => 0,
            (Some(_), Some(_)) => return Err("use either a lease or a ttl, not both".into()),
            (Some(_), None) if self.add.is_some() => return Err("an add has no lease: use a ttl".into()),
            (Some(Scalar::Number(id)), None) => id,
            (Some(Scalar::Text(text)), None) => {
                let invalid = |error| format!("the lease {} is invalid: {error}", quoted(text.as_bytes()));
                text.parse().and_then(lease).map_err(invalid)?
            }
            (None, Some(ttl)) => {
                let text = ttl.into_text();
                let invalid = |error| format!("the ttl {} is invalid: {error}", quoted(text.as_bytes()));
                let lease = new_lease(parse_ttl(&text).map_err(invalid)?);
                extension.leases.push(lease);
                lease.id
            }
        };
        match (self.put, self.add, self.delete, self.get) {
            (Some(key), None, None, None) => {
                let key = single_key(key, self.key64, "a put")?;
                if let Some(Scalar::Number(number)) = self.value {
                    return Err(format!("the value of {} is a number: write \"{number}\"", quoted(&key)));
                }
                let missing = || format!("the put of {} has no value: for an empty one, write \"\"", quoted(&key));
                let value = data(self.value.map(Scalar::into_text), self.value64)?.ok_or_else(missing)?;
                Ok(Request::RequestPut(PutRequest { key, value, lease, ..Default::default() }))
            }
            (None, Some(key), None, None) => {
                let key = single_key(key, self.key64, "an add")?;
                let value = self.value.filter(|_| self.value64.is_none());
                let amount = value.and_then(|value| value.into_text().trim().parse().ok());
                let missing = || format!("the add of {} needs a whole number as its value", quoted(&key));
                extension.additions.push(Addition { key: key.clone(), amount: amount.ok_or_else(missing)? });
                Ok(Request::RequestPut(PutRequest { key, lease, ..Default::default() }))
            }
            (None, None, Some(key), None) => {
                let (key, range_end) = range(key, self.key64)?;
                Ok(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
            }
            (None, None, None, Some(key)) => {
                let (key, range_end) = range(key, self.key64)?;
                Ok(Request::RequestRange(RangeRequest { key, range_end, ..Default::default() }))
            }
            _ => Err(refusal.into()),
        }
    }
}

/// Returns the key of a step that cannot have a folder.
fn single_key(text: String, base64: Option<String>, step: &str) -> Result<Bytes, String> {
    let (key, range_end) = range(text, base64)?;
    if !range_end.is_empty() {
        return Err(format!("{} is a folder, because it ends in a slash: {step} needs a key", quoted(&key)));
    }
    Ok(key)
}

/// Returns the range of a name. Its end is empty unless the name is a folder.
fn range(text: String, base64: Option<String>) -> Result<(Bytes, Bytes), String> {
    let name = data(Some(text).filter(|text| !text.is_empty()), base64)?;
    let name = name.filter(|name| !name.is_empty()).ok_or("a key is empty")?;
    let end = name.ends_with(b"/").then(|| mvcc::prefix_end(&name)).flatten();
    Ok((name, end.unwrap_or_default()))
}

/// Returns bytes that are given as text or as base64.
fn data(text: Option<String>, base64: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err("use either the text or its base64, not both".into()),
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(base64)) => match STANDARD.decode_to_vec(&base64) {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(_) => Err(format!("{} is not base64", quoted(base64.as_bytes()))),
        },
    }
}

/// Returns the beginning of a text for an error message, as a JSON string.
fn quoted(text: &[u8]) -> Value {
    const QUOTED_BYTES_MAX: usize = 200;
    String::from_utf8_lossy(&text[..text.len().min(QUOTED_BYTES_MAX)]).into()
}
