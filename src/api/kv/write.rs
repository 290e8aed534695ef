//! Decodes `PUT`, `DELETE` and `POST` of a key or a folder into one call of the service.

use axum::{body::Body, response::Response};
use bytes::Bytes;

use super::{
    conditions,
    context::Context,
    idempotency,
    problem::{Failure, bad_request},
    target::Target,
    write_result::respond,
};
use crate::service::{Add, Lifetime, Put, Write};

/// Sets the value of a key to the request body.
pub(super) async fn put(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let idempotency_key = idempotency::take(&mut context)?;
    let lifetime = lifetime(&mut context)?;
    let conditions = conditions::for_write(context.headers())?;
    let value = context.read_body(body).await?;
    let result = context.call.write(Write::Put(Put { key, value, lifetime, conditions }), idempotency_key).await?;
    respond(context, result)
}

/// Reads all parameters of a put.
fn lifetime(context: &mut Context<'_>) -> Result<Lifetime, Failure> {
    let leases = &context.api.services.lease;
    let lease = context.parameters.parsed("lease", |text| match leases.resolve(text.parse()?)? {
        0 => Err("no lease has the ID 0".into()),
        lease => Ok(lease),
    })?;
    let ttl = context.parameters.ttl()?;
    context.parameters.finish()?;
    match (lease, ttl) {
        (None, None) => Ok(Lifetime::Unlimited),
        (Some(id), None) => Ok(Lifetime::Lease(id)),
        (None, Some(ttl_secs)) => Ok(Lifetime::Ttl(ttl_secs)),
        (Some(_), Some(_)) => Err(bad_request("Use either 'lease' or 'ttl'.")),
    }
}

/// Deletes a key. A missing key is an error only if `If-Match` requires the key.
pub(super) async fn delete(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let idempotency_key = idempotency::take(&mut context)?;
    if context.parameters.contains("recursive") {
        return Err(bad_request("?recursive deletes a folder, whose name ends with a slash: /kv/FOLDER/?recursive"));
    }
    context.parameters.finish()?;
    let conditions = conditions::for_write(context.headers())?;
    context.refuse_body(body).await?;
    let result = context.call.write(Write::Delete { key, conditions }, idempotency_key).await?;
    respond(context, result)
}

/// Deletes all keys of a folder.
pub(super) async fn delete_folder(mut context: Context<'_>, prefix: Bytes, body: Body) -> Result<Response, Failure> {
    let idempotency_key = idempotency::take(&mut context)?;
    let is_recursive = context.parameters.switch("recursive", false)?;
    context.parameters.finish()?;
    if prefix.is_empty() {
        return Err(bad_request("This would delete all keys. Name a folder: /kv/FOLDER/?recursive"));
    }
    if !is_recursive {
        return Err(bad_request("This would delete a folder with all its keys. If you want that, add ?recursive."));
    }
    conditions::refuse(context.headers(), "A folder has no revision. For conditions on keys, use POST /kv.")?;
    context.refuse_body(body).await?;
    let (key, range_end) = Target::Folder(prefix).range();
    let result = context.call.write(Write::DeleteRange { key, range_end }, idempotency_key).await?;
    respond(context, result)
}

/// Renews the TTL of a key, or adds to its number.
pub(super) async fn post(mut context: Context<'_>, key: Bytes, body: Body) -> Result<Response, Failure> {
    let idempotency_key = idempotency::take(&mut context)?;
    let is_renewal = context.parameters.switch("renew", false)?;
    let amount = context.parameters.number("add", i64::MIN)?;
    let ttl_secs = if amount.is_some() { context.parameters.ttl()? } else { None };
    context.parameters.finish()?;
    if is_renewal == amount.is_some() {
        return Err(bad_request("POST needs either ?renew or ?add=N. To set a value, use PUT."));
    }
    let conditions = conditions::for_write(context.headers())?;
    context.refuse_body(body).await?;
    let write = match amount {
        None => Write::Renew { key, conditions },
        Some(amount) => Write::Add(Add { key, amount, ttl_secs, conditions }),
    };
    let result = context.call.write(write, idempotency_key).await?;
    respond(context, result)
}
