//! `POST /kv`: several steps in one transaction, under conditions.

use axum::{body::Body, response::Response};
use hyper::header::HeaderValue;

use super::{
    conditions,
    context::Context,
    entry::{write_entry, write_key},
    problem::{Failure, bad_request, conditions_failed},
    value::revision_of,
};
use crate::{
    api::json::write::{self, Array, Object},
    error::ApiError,
    proto::etcdserverpb::{Compare, ResponseOp, response_op::Response as OpResponse},
    service::simple_txn::{self, TxnError},
};

pub(super) async fn execute(mut context: Context<'_, '_>, body: Body) -> Result<Response, Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), "Put the conditions of a transaction into its field 'if'.")?;
    let body = context.read_body(body).await?;
    let api = context.api();
    let txn = match simple_txn::parse(&body, api.limits.items_max, |id| api.services.lease.resolve(id)) {
        Ok(txn) => txn,
        Err(TxnError::TooManyItems) => return Err(ApiError::TooManyOps.into()),
        Err(TxnError::Invalid(reason)) => return Err(bad_request(format!("The body is not a transaction: {reason}."))),
    };
    let compare = txn.compare.clone();
    let reads_folder: Vec<bool> = txn.success.iter().map(simple_txn::reads_folder).collect();
    context.record.txn(&txn);
    let kv = &api.services.kv;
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
    for (op, reads_folder) in response.responses.into_iter().zip(reads_folder) {
        write_result(results.item(), op, reads_folder);
    }
    results.end();
    object.end();
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, revision))
}

/// Writes the result of a step: the entries of a folder, the entry of a key or `null`, the number of deleted keys, or
/// an empty object.
fn write_result(out: &mut Vec<u8>, op: ResponseOp, reads_folder: bool) {
    match op.response {
        Some(OpResponse::ResponseRange(range)) if reads_folder => {
            let mut object = Object::begin(out);
            let mut keys = Array::begin(object.name("keys"));
            range.kvs.iter().for_each(|kv| write_entry(keys.item(), kv.into(), true));
            keys.end();
            object.end();
        }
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

/// Returns the entries of the keys whose conditions failed, as a JSON array. The first key of a folder stands for the
/// folder. A missing key has the revision 0.
fn failed_entries(compare: &[Compare], responses: Vec<ResponseOp>) -> Vec<u8> {
    let mut entries = Vec::new();
    let mut array = Array::begin(&mut entries);
    for (compare, op) in compare.iter().zip(responses) {
        let Some(OpResponse::ResponseRange(range)) = op.response else { continue };
        match range.kvs.first() {
            kv if simple_txn::holds(compare, kv.map(Into::into)) => {}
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
