//! `POST /kv`: several steps in one transaction, under conditions.
//!
//! A WebSocket can carry one such transaction. If a reused connection breaks, Chromium silently sends an HTTP request
//! again, but never a message of a socket.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{Method, header::HeaderValue};
use tokio::time::timeout;

use super::{
    conditions,
    context::Context,
    forbidden,
    problem::{self, Failure, bad_request, conditions_failed, unavailable},
    txn_result::{failed_entries, results},
    value::revision_of,
};
use crate::{
    api::{
        pipeline::call::within,
        request::{limits::BODY_READ_MAX, writes},
        websocket::Client,
    },
    error::ApiError,
    service::simple_txn::{self, TxnError},
};

pub(super) async fn execute(mut context: Context<'_>, body: Body) -> Result<Response, Failure> {
    check(&context)?;
    let (mut text, revision) = run(&mut context, body).await?;
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, revision))
}

/// Checks the request for a socket, and counts the socket towards the limit on streams.
pub(super) fn admit_socket(context: &mut Context<'_>) -> Result<(), Failure> {
    if context.head.uri.path() != "/kv" {
        return Err(bad_request("A transaction names its keys in its steps: open /kv?transaction."));
    }
    check(context)?;
    if let Some((name, advice)) = writes::unsupported_header(&Method::POST, context.headers()) {
        return Err(problem::unsupported_header(name, advice));
    }
    // Like renewals, writes must work while watches have used up their part of the limit.
    Ok(context.call.begin_renewals(None)?)
}

/// Runs the transaction in the first message of a socket, and returns the text of its result.
pub(super) async fn execute_message(mut context: Context<'_>, client: &mut Client<'_>) -> Result<Bytes, Failure> {
    let message = match timeout(BODY_READ_MAX, context.call.wait(client.receive())).await {
        Err(_) => return Err(unavailable("No transaction has arrived in time. Send it on a new socket.")),
        Ok(Err(error @ ApiError::Stopped)) => return Err(unavailable(error.to_string())),
        Ok(message) => message?,
    };
    context.call.restart();
    let (text, _) = within(context.call.deadline(), async { Ok(run(&mut context, message.into()).await) }).await??;
    Ok(context.call.hold(text).await?)
}

fn check(context: &Context<'_>) -> Result<(), Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), "Put the conditions of a transaction into its field 'if'.")
}

/// Returns the text of the result, and the revision.
async fn run(context: &mut Context<'_>, body: Body) -> Result<(Vec<u8>, i64), Failure> {
    let body = context.read_body(body).await?;
    let api = context.api;
    let parse = || simple_txn::parse(&body, api.limits.items_max, |id| api.services.lease.resolve(id));
    let (txn, mut extension) = match parse() {
        Ok(parsed) => parsed,
        Err(TxnError::TooManyItems) => return Err(ApiError::TooManyOps.into()),
        Err(TxnError::Invalid(reason)) => return Err(bad_request(format!("The body is not a transaction: {reason}."))),
    };
    let compare = txn.compare.clone();
    let forms = Vec::from_iter(txn.success.iter().map(simple_txn::result_form));
    if !extension.is_empty() {
        context.require_extensions("a step with 'ttl' or 'add'").await?;
    }
    let response = context.execute_txn(txn, &mut extension).await.map_err(|error| match error {
        ApiError::PermissionDenied => parse().map_or(error, |(txn, _)| forbidden::of_txn(context.call, txn)),
        error => error,
    })?;
    if !response.succeeded {
        return Err(conditions_failed(failed_entries(&compare, &response.responses)));
    }
    Ok((results(&response, &forms, &extension), revision_of(response.header)))
}
