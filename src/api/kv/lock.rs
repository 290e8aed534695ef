//! Locks: `PUT /lock/{name}` acquires a lock, `GET` shows its holder, and `DELETE` releases it.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderValue, WARNING},
};
use serde::Serialize;

use super::{
    conditions,
    context::{Context, SAFE_HEADERS, set_etag},
    entry::{data, write_key},
    problem::{Failure, bad_request, changed, holder_required, not_held},
};
use crate::{
    api::codec::{
        reply,
        write::{self, Object},
    },
    service::{Condition, HeldLock, HoldRequest, Release, ReleaseRequest, is_same_holder},
};

/// Maximum size of the text that identifies a holder, in bytes. The text stays in memory while the client waits for the
/// lock.
const HOLDER_BYTES_MAX: usize = 4 << 10;
const RENEWAL_WARNING: &str = r#"299 - "to renew a lock that you hold, send POST /kv/KEY?renew with its key""#;

/// Response to a client that has acquired a lock.
#[derive(Debug, Serialize)]
struct Acquired<'a> {
    key: &'a str,
    revision: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<i64>,
}

#[derive(Debug, Serialize)]
struct Released {
    released: bool,
}

/// Acquires a lock. The request body identifies the holder.
pub(super) async fn acquire(mut context: Context<'_>, name: Bytes, body: Body) -> Result<Response, Failure> {
    let ttl = context.parameters.ttl()?;
    let wait = context.parameters.wait()?.unwrap_or_default();
    let claim = context.parameters.claim()?;
    context.parameters.finish()?;
    conditions::refuse(context.headers(), "A lock is acquired only if it is free.")?;
    check_name(&name)?;
    let holder = context.read_body(body).await?;
    check_holder(&holder, "request body")?;
    context.call.record.key(&name, &[]);
    let may_wait = wait.is_zero() || context.call.begin_lock_wait();
    let services = if may_wait { &context.api.services } else { &context.api.services_without_waiting };
    let caller = context.call.caller.clone();
    let request = HoldRequest { name, holder: holder.clone(), ttl, wait };
    let hold = context.wait(services.lock.hold(&caller, request, claim));
    match context.call.run(hold).await? {
        Ok(HeldLock { key, revision, ttl }) => {
            let key = String::from_utf8_lossy(&key);
            context.json(StatusCode::OK, &Acquired { key: &key, revision, ttl }, revision)
        }
        // Terraform expects the text of the holder as the whole body.
        Err(current) => {
            let warning =
                is_same_holder(&holder, &current).then(|| (WARNING, HeaderValue::from_static(RENEWAL_WARNING)));
            let mut response = reply::text(StatusCode::LOCKED, current);
            response.headers_mut().extend(warning);
            response.headers_mut().extend(SAFE_HEADERS);
            Ok(response)
        }
    }
}

pub(super) fn check_name(name: &[u8]) -> Result<(), Failure> {
    std::str::from_utf8(name).map(drop).map_err(|_| bad_request("The name of a lock must be valid UTF-8."))
}

/// Fails if the text of a holder is too long. `source` names the part of the request that contains it.
pub(super) fn check_holder(holder: &[u8], source: &str) -> Result<(), Failure> {
    let bytes = holder.len();
    if bytes <= HOLDER_BYTES_MAX {
        return Ok(());
    }
    Err(bad_request(format!("The {source} has {bytes} bytes. For a lock, at most {HOLDER_BYTES_MAX} are allowed.")))
}

/// Returns the holder of a lock.
pub(super) async fn show(context: Context<'_>, name: Bytes) -> Result<Response, Failure> {
    context.parameters.finish()?;
    let (revision, holder) = context.api.services.lock.holder(&context.call.caller, &name).await?;
    let holder = holder.ok_or_else(|| not_held(&name).read_at(revision))?;
    context.call.memory.reserve(holder.value.len()).await?;
    let mut text = Vec::new();
    let mut object = Object::begin(&mut text);
    write_key(&mut object, &holder.key);
    data(&mut object, ["holder", "holder64"], &holder.value);
    write::number(object.name("revision"), holder.mod_revision);
    if holder.lease != 0 {
        write::quoted_number(object.name("lease"), holder.lease);
    }
    object.end();
    text.push(b'\n');
    let mut response = context.respond(HeaderValue::from_static("application/json"), text, revision);
    set_etag(&mut response, holder.mod_revision)?;
    Ok(response)
}

/// Releases a lock. `If-Match` and a request body limit the release to one holder.
pub(super) async fn release(mut context: Context<'_>, name: Bytes, body: Body) -> Result<Response, Failure> {
    let is_forced = context.parameters.switch("force", false)?;
    context.parameters.finish()?;
    let conditions = conditions::for_write(context.headers())?;
    if !conditions.is_empty() && conditions.0.iter().all(|condition| *condition == Condition::Missing) {
        return Err(bad_request("A lock supports only If-Match with its revision."));
    }
    let request = ReleaseRequest { name, holder: context.read_body(body).await?, conditions, is_forced };
    let (services, caller) = (&context.api.services, context.call.caller.clone());
    let released = match context.call.run(services.lock.release(&caller, request)).await? {
        Release::Done => true,
        Release::Free => false,
        Release::Unmet(0) => return Err(changed("No client holds the lock.".into(), 0)),
        Release::Unmet(other) => {
            return Err(changed(format!("Another client holds the lock, at revision {other}."), other));
        }
        Release::HolderRequired => return Err(holder_required()),
    };
    context.json(StatusCode::OK, &Released { released }, services.kv.revision())
}
