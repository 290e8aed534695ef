//! Locks: `PUT /lock/{name}` acquires a lock, `GET` shows its holder, and `DELETE` releases it.

use axum::{body::Body, response::Response};
use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderValue, WARNING},
};
use serde::{Deserialize, Serialize};

use super::{
    conditions::{self, Condition, Conditions},
    context::{Context, SAFE_HEADERS, set_etag},
    entry::{data, write_key},
    problem::{Failure, bad_request, changed, holder_required, not_held},
};
use crate::{
    api::codec::{
        reply,
        write::{self, Object},
    },
    service::{HeldLock, HoldRequest, Releasable},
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
///
/// A lock with a TTL needs one of them, or `?force`: it may have expired, and passed to another client.
pub(super) async fn release(mut context: Context<'_>, name: Bytes, body: Body) -> Result<Response, Failure> {
    let is_forced = context.parameters.switch("force", false)?;
    context.parameters.finish()?;
    let conditions = Conditions::for_write(context.headers())?;
    let mut revision = conditions.all().iter().find_map(|condition| match condition {
        Condition::Revision(revision) => Some(*revision),
        Condition::Exists | Condition::Missing => None,
    });
    if revision.is_none() && conditions.all().contains(&Condition::Missing) {
        return Err(bad_request("A lock supports only If-Match with its revision."));
    }
    let claimed = context.read_body(body).await?;
    let is_bare = !is_forced && conditions.all().is_empty() && claimed.trim_ascii().is_empty();
    let services = &context.api.services;
    let held_by_other = |other| changed(format!("Another client holds the lock, at revision {other}."), other);
    let released = 'release: {
        if !claimed.is_empty() {
            let Some(holder) = services.lock.holder(&context.call.caller, &name).await?.1 else { break 'release false };
            if !is_same_holder(&claimed, &holder.value) || conditions.check(&name, holder.mod_revision).is_err() {
                return Err(held_by_other(holder.mod_revision));
            }
            if is_bare && holder.lease != 0 {
                return Err(holder_required());
            }
            revision = Some(holder.mod_revision);
        }
        let caller = context.call.caller.clone();
        loop {
            let unnamed = if is_bare { Releasable::WithoutTtl } else { Releasable::Any };
            let releasable = revision.map_or(unnamed, Releasable::Revision);
            match context.call.run(services.lock.release_timed(&caller, &name, releasable)).await? {
                Ok(released) => break released,
                Err(_) if releasable == Releasable::WithoutTtl => return Err(holder_required()),
                // `If-Match` can list several holders.
                Err(other) if claimed.is_empty() && conditions.check(&name, other).is_ok() => revision = Some(other),
                Err(other) => return Err(held_by_other(other)),
            }
        }
    };
    if !released && conditions.check(&name, 0).is_err() {
        return Err(changed("No client holds the lock.".into(), 0));
    }
    context.json(StatusCode::OK, &Released { released }, services.kv.revision())
}

/// Returns true if two texts identify the same holder. For Terraform's texts, the field `ID` decides.
fn is_same_holder(claimed: &[u8], holder: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct LockInfo {
        #[serde(rename = "ID")]
        id: String,
    }
    let id = |text| serde_json::from_slice(text).ok().map(|LockInfo { id }| id);
    claimed.trim_ascii() == holder.trim_ascii() || id(claimed).is_some_and(|claimed| Some(claimed) == id(holder))
}
