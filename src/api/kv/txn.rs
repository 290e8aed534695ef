//! `POST /kv`: several steps in one transaction, under conditions.
//!
//! A WebSocket can carry one such transaction, for a page that cannot use an idempotency key. If a reused connection
//! breaks, Chromium silently sends an HTTP request again, but never a message of a socket.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::Method;
use tokio::time::timeout;

use super::{
    conditions,
    context::Context,
    idempotency,
    problem::{self, Failure, bad_request, unavailable},
    write_result,
};
use crate::{
    api::{
        pipeline::call::within,
        request::{
            limits::{BODY_READ_MAX, MEMORY_PER_BODY_BYTE},
            writes,
        },
        websocket::Client,
    },
    base::{error::ApiError, memory::costs::TXN_ITEM_BYTES},
    service::{IdempotencyKey, Txn, Write, WriteResult, simple_txn},
};

/// A body of up to this size has so few steps that the memory of a call covers them, in bytes.
const SHORT_BODY_BYTES_MAX: usize = 1_024;

pub(super) async fn execute(mut context: Context<'_>, body: Body) -> Result<Response, Failure> {
    let key = idempotency::take(&mut context)?;
    check(&context)?;
    let result = run(&mut context, body, key).await?;
    write_result::respond(context, result)
}

/// Checks the request for a socket, and counts the socket towards the limit on streams.
pub(super) fn admit_socket(context: &mut Context<'_>) -> Result<(), Failure> {
    if context.head.uri.path() != "/kv" {
        return Err(bad_request("A transaction names its keys in its steps: open /kv?transaction."));
    }
    check(context)?;
    writes::refuse_idempotency_key(context.headers())?;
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
    let result = within(context.call.deadline(), async { Ok(run(&mut context, message.into(), None).await) }).await??;
    Ok(context.call.hold(write_result::text(result)?).await?)
}

fn check(context: &Context<'_>) -> Result<(), Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), "Put the conditions of a transaction into its field 'if'.")
}

async fn run(context: &mut Context<'_>, body: Body, key: Option<IdempotencyKey>) -> Result<WriteResult, Failure> {
    let body = context.read_body(body).await?;
    let api = context.api;
    let invalid = |reason| bad_request(format!("The body is not a transaction: {reason}."));
    if body.len() > SHORT_BODY_BYTES_MAX {
        let items = simple_txn::count_items(&body, api.services.kv.steps_max()).map_err(invalid)?;
        context.call.reserve_parsed(body.len() * MEMORY_PER_BODY_BYTE + items * TXN_ITEM_BYTES).await?;
    }
    let parse = || simple_txn::parse(&body, |id| api.services.lease.resolve(id));
    let (request, extension) = parse().map_err(invalid)?;
    match context.call.write(Write::Txn(Box::new(Txn { request, extension })), key).await {
        // Parses the body again, so that a permitted request needs no copy of its steps.
        Err(ApiError::PermissionDenied) if let Ok((request, _)) = parse() => {
            Err(api.services.kv.explain_txn_denial(&context.call.caller, request).into())
        }
        result => Ok(result?),
    }
}
