//! `POST /kv/{key}`: renews the TTL of a key, or adds to its number.

use std::time::Duration;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{StatusCode, header::HeaderValue};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    conditions::Condition,
    context::{Context, set_etag},
    problem::{Failure, bad_request, not_a_number, not_found, with_renewal_advice},
    value::revision_of,
};
use crate::{
    error::ApiError,
    proto::{
        etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request},
        mvccpb::KeyValue,
    },
};

/// Maximum time for retrying an addition that conflicts with writes of other clients.
const ADD_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
struct Renewed {
    ttl: i64,
}

pub(super) async fn post(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let is_renewal = context.parameters.switch("renew", false)?;
    let amount = context.parameters.number("add", i64::MIN)?;
    context.parameters.finish()?;
    if is_renewal == amount.is_some() {
        return Err(bad_request("POST needs either ?renew or ?add=N. To set a value, use PUT."));
    }
    let condition = Condition::for_write(context.headers())?;
    context.refuse_body(body).await?;
    match amount {
        None => renew(context, key, condition).await,
        Some(amount) => add(context, key, amount, condition).await,
    }
}

/// Reads a key, and checks the client's condition. Returns the current revision of the store as well.
async fn read_if(
    context: &mut Context<'_>,
    key: &Bytes,
    condition: Option<Condition>,
) -> Result<(i64, Option<KeyValue>), Failure> {
    let (revision, found) = context.read_key(RangeRequest { key: key.clone(), ..Default::default() }).await?;
    if let Some(condition) = condition {
        condition.check(key, found.as_ref().map_or(0, |kv| kv.mod_revision))?;
    }
    Ok((revision, found))
}

/// Restarts the TTL of the key's lease.
async fn renew(mut context: Context<'_>, key: Bytes, condition: Option<Condition>) -> Result<Response, Failure> {
    let lease = &context.api.services.lease;
    // A linearizable read would wait until a follower has caught up, so the leader checks the key instead.
    if lease.has_remote_leader()
        && let Ok((revision, Some(kv))) =
            context.read_key(RangeRequest { key: key.clone(), serializable: true, ..Default::default() }).await
        && kv.lease != 0
        && condition.is_none_or(|condition| condition.check(&key, kv.mod_revision).is_ok())
        && let Some(ttl @ 1..) = Box::pin(lease.keep_key_alive(&context.call.caller, kv)).await
    {
        return context.json(StatusCode::OK, &Renewed { ttl }, revision);
    }
    let (revision, found) = read_if(&mut context, &key, condition).await?;
    let kv = found.ok_or_else(|| with_renewal_advice(not_found(&key)))?;
    if kv.lease == 0 {
        return Err(bad_request(format!(
            "'{}' has no TTL. To set one, write the key with ?ttl=30",
            key.escape_ascii()
        )));
    }
    let renewal = LeaseKeepAliveRequest { id: kv.lease };
    match lease.keep_alive(&context.call.caller, renewal).await?.ttl {
        0 => Err(not_found(&key)),
        ttl => context.json(StatusCode::OK, &Renewed { ttl }, revision),
    }
}

/// Adds to the number in a key. A missing key counts as 0.
async fn add(
    mut context: Context<'_>,
    key: Bytes,
    amount: i64,
    condition: Option<Condition>,
) -> Result<Response, Failure> {
    let deadline = Instant::now() + ADD_TIME_MAX;
    while Instant::now() < deadline {
        let (_, found) = read_if(&mut context, &key, condition).await?;
        let sum = match &found {
            None => amount,
            Some(KeyValue { value, .. }) => {
                let number = std::str::from_utf8(value).ok().and_then(|text| text.trim().parse::<i64>().ok());
                let number = number.ok_or_else(|| not_a_number(&key, "is not a whole number"))?;
                number.checked_add(amount).ok_or_else(|| not_a_number(&key, "would exceed 64 bits"))?
            }
        };
        let unchanged = found.as_ref().map_or(Condition::Missing, |kv| Condition::Revision(kv.mod_revision));
        let text = sum.to_string();
        let put = PutRequest {
            key: key.clone(),
            value: text.clone().into(),
            lease: found.map_or(0, |kv| kv.lease),
            ..Default::default()
        };
        let txn = TxnRequest {
            compare: vec![unchanged.compare(key.clone())],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: Vec::new(),
        };
        let response = context.call.execute(txn).await?;
        if response.succeeded {
            let revision = revision_of(response.header);
            let plain_text = HeaderValue::from_static("text/plain; charset=utf-8");
            let mut response = context.respond(plain_text, text + "\n", revision);
            set_etag(&mut response, revision);
            return Ok(response);
        }
    }
    Err(ApiError::TooManyRequests.into())
}
