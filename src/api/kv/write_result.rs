//! Encodes the result of a write.

use axum::response::Response;
use hyper::{StatusCode, header::HeaderValue};
use serde::Serialize;

use super::{
    conditions,
    context::{Context, json_text, set_etag},
    problem::{Failure, bad_request, conditions_failed, not_found, with_renewal_advice},
    txn_result,
};
use crate::service::{Outcome, Refusal, WriteResult};

#[derive(Debug, Serialize)]
struct Stored {
    revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<String>,
    /// TTL of the lease, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
}

#[derive(Debug, Serialize)]
pub(super) struct Deleted {
    pub(super) revision: i64,
    pub(super) deleted: i64,
}

#[derive(Debug, Serialize)]
struct Renewed {
    ttl: i64,
}

/// Returns the HTTP response to a write.
pub(super) fn respond(context: Context<'_>, result: WriteResult) -> Result<Response, Failure> {
    let (revision, outcome) = (result.revision, &result.outcome);
    let status =
        if matches!(outcome, Outcome::Put { is_new: true, .. }) { StatusCode::CREATED } else { StatusCode::OK };
    let has_etag = matches!(outcome, Outcome::Put { .. } | Outcome::Added { .. });
    let content_type = match outcome {
        Outcome::Added { .. } => const { HeaderValue::from_static("text/plain; charset=utf-8") },
        _ => const { HeaderValue::from_static("application/json") },
    };
    let mut body = text(result)?;
    body.push(b'\n');
    let mut response = context.respond(content_type, body, revision);
    *response.status_mut() = status;
    if has_etag {
        set_etag(&mut response, revision)?;
    }
    Ok(response)
}

/// Returns the result of a write as text, without a line break.
pub(super) fn text(WriteResult { revision, outcome, .. }: WriteResult) -> Result<Vec<u8>, Failure> {
    match outcome {
        Outcome::Put { granted, .. } => {
            let (lease, ttl) = granted.map(|lease| (lease.id.to_string(), lease.ttl_secs)).unzip();
            json_text(&Stored { revision, lease, ttl })
        }
        Outcome::Deleted { keys } => json_text(&Deleted { revision, deleted: keys }),
        Outcome::Added { sum } => Ok(sum.to_vec()),
        Outcome::Renewed { ttl_secs } => json_text(&Renewed { ttl: ttl_secs }),
        Outcome::Txn(steps) => Ok(txn_result::results(&steps.response, &steps.forms, &steps.extension)),
        Outcome::Refused(refusal) => Err(failure(refusal, revision)),
    }
}

fn failure(refusal: Refusal, revision: i64) -> Failure {
    match refusal {
        Refusal::Unmet(unmet) => conditions::failure(&unmet),
        Refusal::TxnUnmet { conditions, found } => conditions_failed(txn_result::failed_entries(&conditions, &found)),
        Refusal::Missing(key) => with_renewal_advice(not_found(&key).read_at(revision)),
        Refusal::Expired(key) => not_found(&key).read_at(revision),
        Refusal::Failed(error) => error.into(),
        Refusal::WithoutTtl(key) => {
            bad_request(format!("'{}' has no TTL. To set one, write the key with ?ttl=30", key.escape_ascii()))
        }
    }
}
