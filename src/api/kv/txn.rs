//! `POST /kv`: several steps in one transaction, under conditions.

use axum::{body::Body, response::Response};
use hyper::header::HeaderValue;

use super::{
    conditions,
    context::Context,
    problem::{Failure, bad_request, conditions_failed},
    txn_result::{failed_entries, results},
    value::revision_of,
};
use crate::{
    error::ApiError,
    service::simple_txn::{self, TxnError},
};

pub(super) async fn execute(mut context: Context<'_>, body: Body) -> Result<Response, Failure> {
    context.parameters.finish()?;
    conditions::refuse(context.headers(), "Put the conditions of a transaction into its field 'if'.")?;
    let body = context.read_body(body).await?;
    let api = context.api;
    let (txn, mut extension) = match simple_txn::parse(&body, api.limits.items_max, |id| api.services.lease.resolve(id))
    {
        Ok(parsed) => parsed,
        Err(TxnError::TooManyItems) => return Err(ApiError::TooManyOps.into()),
        Err(TxnError::Invalid(reason)) => return Err(bad_request(format!("The body is not a transaction: {reason}."))),
    };
    let compare = txn.compare.clone();
    let forms = Vec::from_iter(txn.success.iter().map(simple_txn::result_form));
    if !extension.is_empty() {
        context.require_extensions("a step with 'ttl' or 'add'").await?;
    }
    let response = context.execute_txn(txn, &mut extension).await?;
    if !response.succeeded {
        return Err(conditions_failed(failed_entries(&compare, &response.responses)));
    }
    let revision = revision_of(response.header);
    let mut text = results(&response, &forms, &extension);
    text.push(b'\n');
    Ok(context.respond(HeaderValue::from_static("application/json"), text, revision))
}
