//! `POST /kv/{key}`: renews the TTL of a key, or adds to its number.

use std::time::Duration;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{StatusCode, header::HeaderValue};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    conditions::{Condition, Conditions},
    context::{Context, set_etag},
    problem::{Failure, bad_request, not_found, with_renewal_advice},
    value::{revision_of, write_if},
};
use crate::{
    apply,
    error::ApiError,
    member::wrong_outcome,
    proto::{
        etcdserverpb::{LeaseKeepAliveRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request},
        mvccpb::KeyValue,
        revgatepb::{Addition, Extension},
    },
    service::{
        new_lease,
        simple_txn::{first_entry, operation},
    },
};

/// Maximum time for retrying an addition that conflicts with writes through other members.
const ADD_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
struct Renewed {
    ttl: i64,
}

pub(super) async fn post(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let is_renewal = context.parameters.switch("renew", false)?;
    let amount = context.parameters.number("add", i64::MIN)?;
    let ttl = if amount.is_some() { context.parameters.ttl()? } else { None };
    context.parameters.finish()?;
    if is_renewal == amount.is_some() {
        return Err(bad_request("POST needs either ?renew or ?add=N. To set a value, use PUT."));
    }
    let conditions = &Conditions::for_write(context.headers())?;
    context.refuse_body(body).await?;
    match amount {
        None => renew(context, key, conditions).await,
        Some(amount) => add(context, Addition { key, amount }, ttl, conditions).await,
    }
}

/// Reads a key, and checks the client's conditions. Returns the current revision of the store as well.
async fn read_if(
    context: &mut Context<'_>,
    key: &Bytes,
    conditions: &Conditions,
) -> Result<(i64, Option<KeyValue>), Failure> {
    let (revision, found) = context.read_key(&RangeRequest { key: key.clone(), ..Default::default() }).await?;
    conditions.check(key, found.as_ref().map_or(0, |kv| kv.mod_revision))?;
    Ok((revision, found))
}

/// Restarts the TTL of the key's lease.
async fn renew(mut context: Context<'_>, key: Bytes, conditions: &Conditions) -> Result<Response, Failure> {
    let lease = &context.api.services.lease;
    // A linearizable read would wait until a follower has caught up, so the leader checks the key instead.
    if lease.has_remote_leader()
        && let Ok((revision, Some(kv))) =
            context.read_key(&RangeRequest { key: key.clone(), serializable: true, ..Default::default() }).await
        && kv.lease != 0
        && conditions.check(&key, kv.mod_revision).is_ok()
        && let Some(ttl @ 1..) = Box::pin(lease.keep_key_alive(&context.call.caller, kv)).await
    {
        return context.json(StatusCode::OK, &Renewed { ttl }, revision);
    }
    let (revision, found) = read_if(&mut context, &key, conditions).await?;
    let kv = found.ok_or_else(|| with_renewal_advice(not_found(&key).read_at(revision)))?;
    if kv.lease == 0 {
        return Err(bad_request(format!(
            "'{}' has no TTL. To set one, write the key with ?ttl=30",
            key.escape_ascii()
        )));
    }
    let renewal = LeaseKeepAliveRequest { id: kv.lease };
    match lease.keep_alive(&context.call.caller, renewal).await?.ttl {
        0 => Err(not_found(&key).read_at(revision)),
        ttl => context.json(StatusCode::OK, &Renewed { ttl }, revision),
    }
}

/// Adds to the number in a key. A missing key counts as 0, and gets the TTL.
async fn add(
    mut context: Context<'_>,
    addition: Addition,
    ttl: Option<i64>,
    conditions: &Conditions,
) -> Result<Response, Failure> {
    if ttl.is_some() {
        context.require_extensions("'add' with 'ttl'").await?;
    }
    let (sum, revision) = if context.api.services.core.has_extensions() {
        let key = addition.key.clone();
        let lease = ttl.map(new_lease);
        let put = PutRequest { key: key.clone(), lease: lease.map_or(0, |lease| lease.id), ..Default::default() };
        context.call.record.put(&put);
        let mut extension =
            Extension { leases: Vec::from_iter(lease), additions: vec![addition], ..Extension::default() };
        let (response, _) = write_if(&mut context, conditions, key, Request::RequestPut(put), &mut extension).await?;
        let entry = response.responses.first().and_then(first_entry).ok_or_else(|| wrong_outcome("addition"))?;
        (entry.value.clone(), entry.mod_revision)
    } else {
        Box::pin(read_and_replace(&mut context, addition, conditions)).await?
    };
    let plain_text = HeaderValue::from_static("text/plain; charset=utf-8");
    let mut response = context.respond(plain_text, [&sum[..], b"\n"].concat(), revision);
    set_etag(&mut response, revision)?;
    Ok(response)
}

/// Adds in several commands, below feature level 9 and through a followed etcd. Returns the sum and its revision.
async fn read_and_replace(
    context: &mut Context<'_>,
    Addition { key, amount }: Addition,
    conditions: &Conditions,
) -> Result<(Bytes, i64), Failure> {
    let mut last_duration = context.api.services.kv.queue_addition(&key).await?;
    let deadline = Instant::now() + ADD_TIME_MAX;
    while Instant::now() < deadline {
        let began = Instant::now();
        let (_, found) = read_if(context, &key, conditions).await?;
        let sum = Bytes::from(apply::sum(&key, found.as_ref().map(|kv| &kv.value[..]), amount)?);
        let unchanged = found.as_ref().map_or(Condition::Missing, |kv| Condition::Revision(kv.mod_revision));
        let lease = found.map_or(0, |kv| kv.lease);
        let put = PutRequest { key: key.clone(), value: sum.clone(), lease, ..Default::default() };
        let success = vec![operation(Request::RequestPut(put))];
        let txn = TxnRequest { compare: vec![unchanged.compare(key.clone())], success, failure: Vec::new() };
        let response = context.call.execute(txn).await?;
        if response.succeeded {
            *last_duration = began.elapsed();
            return Ok((sum, revision_of(response.header)));
        }
    }
    Err(ApiError::TooManyRequests.into())
}
