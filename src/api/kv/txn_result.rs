//! The result of a transaction as JSON, for `POST /kv` and `revgate txn`.

use super::entry::{write_entry, write_key};
use crate::{
    api::codec::write::{self, Array, Object},
    base::proto::{
        etcdserverpb::{Compare, ResponseOp, TxnResponse, response_op::Response as OpResponse},
        revgatepb::Extension,
    },
    service::simple_txn::{self, ResultForm},
};

/// Returns the revision and the results of a transaction whose conditions held. `forms` has an item for each step.
pub(crate) fn results(response: &TxnResponse, forms: &[ResultForm], extension: &Extension) -> Vec<u8> {
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write::number(object.name("revision"), response.header.unwrap_or_default().revision);
    let mut results = Array::begin(object.name("results"));
    for (op, form) in response.responses.iter().zip(forms) {
        write_result(results.item(), op, *form, extension);
    }
    results.end();
    object.end();
    text
}

/// Writes the result of a step: the entries of a folder, the entry of a key or `null`, the numbers of changed keys, or
/// the lease that a put has created.
fn write_result(out: &mut Vec<u8>, op: &ResponseOp, form: ResultForm, extension: &Extension) {
    match &op.response {
        _ if matches!(form, ResultForm::Omitted) => out.extend_from_slice(br#"{"omitted":true}"#),
        Some(OpResponse::ResponseRange(range)) if matches!(form, ResultForm::Folder) => {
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
        Some(OpResponse::ResponseCopy(copied)) => {
            let mut object = Object::begin(out);
            write::number(object.name("created"), copied.created);
            write::number(object.name("updated"), copied.updated);
            write::number(object.name("deleted"), copied.deleted);
            object.end();
        }
        _ => {
            let mut object = Object::begin(out);
            if let ResultForm::Put(id) = form
                && let Some(lease) = extension.lease(id)
            {
                write::quoted_number(object.name("lease"), id);
                write::number(object.name("ttl"), lease.ttl_secs);
            }
            object.end();
        }
    }
}

/// Returns the entries of the keys whose conditions failed, as a JSON array. The first key of a folder stands for the
/// folder. A missing key has the revision 0.
pub(super) fn failed_entries(compare: &[Compare], responses: &[ResponseOp]) -> Vec<u8> {
    let mut entries = Vec::new();
    let mut array = Array::begin(&mut entries);
    for (compare, first) in simple_txn::failed_conditions(compare, responses) {
        match first {
            Some(kv) if kv.mod_revision > 0 => write_entry(array.item(), kv.into(), !compare.is_unchanged_since()),
            _ => {
                let mut entry = Object::begin(array.item());
                write_key(&mut entry, first.map_or(&compare.key, |deleted| &deleted.key));
                write::number(entry.name("revision"), 0);
                entry.end();
            }
        }
    }
    array.end();
    entries
}
