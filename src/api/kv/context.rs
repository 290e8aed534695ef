//! A request with everything that its handler needs, and the reads and responses that handlers share.

use std::pin::pin;

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::FutureExt as _;
use hyper::{
    Method, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue,
        X_CONTENT_TYPE_OPTIONS,
    },
    http::request::Parts,
};
use serde::Serialize;
use tokio::time::interval;

use super::{
    parameters::Parameters,
    problem::{Failure, REVISION_HEADER, bad_request, unavailable},
};
use crate::{
    api::{connection::state::Api, pipeline::call::Call},
    base::{
        error::ApiError,
        proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
    },
    service::{Caller, KeyRead},
};

/// Headers that prevent browsers from running values as scripts, and make caches check for changes.
pub(super) const SAFE_HEADERS: [(HeaderName, HeaderValue); 3] = [
    (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox")),
];

/// Number of headers for which a response has room, including those of the middleware.
const RESPONSE_HEADERS: usize = 12;

/// A request whose URL and headers were read.
pub(super) struct Context<'a> {
    pub(super) call: &'a mut Call,
    pub(super) api: &'a Api,
    pub(super) head: &'a Parts,
    pub(super) parameters: Parameters,
    /// Revision at the time of the parameter `at`.
    pub(super) resolved_revision: Option<i64>,
}

impl<'a> Context<'a> {
    pub(super) fn method(&self) -> &'a Method {
        &self.head.method
    }

    pub(super) fn headers(&self) -> &'a HeaderMap {
        &self.head.headers
    }

    /// Returns the query for links to further pages. It names a revision, because a time such as `-10m` moves on.
    pub(super) fn query(&self) -> String {
        let query = self.head.uri.query().unwrap_or_default();
        let Some(revision) = self.resolved_revision else { return query.to_owned() };
        let others = query.split('&').filter(|pair| !pair.starts_with("at="));
        others.flat_map(|pair| [pair, "&"]).collect::<String>() + &format!("revision={revision}")
    }

    /// Reads the whole request body.
    pub(super) async fn read_body(&mut self, body: Body) -> Result<Bytes, Failure> {
        self.call.read_body(&self.head.headers, body).await.map_err(|error| match error {
            // Nothing was written yet, so the client can safely repeat the request.
            ApiError::Stopped => unavailable(error.to_string()),
            error => error.into(),
        })
    }

    /// Fails if a write that takes no body has one. The client may believe that the body limits the write.
    pub(super) async fn refuse_body(&mut self, body: Body) -> Result<(), Failure> {
        if self.read_body(body).await?.is_empty() {
            return Ok(());
        }
        Err(bad_request("This request takes no body. To set a value, use PUT. For conditions, use If-Match."))
    }

    /// Waits for a change or a lock. Regularly uses the client's token, so that the token does not expire.
    pub(super) fn wait<T, F>(&self, wait: F) -> impl Future<Output = F::Output> + use<'a, T, F>
    where
        F: Future<Output = Result<T, ApiError>>,
    {
        let wait = self.api.shutting_down.run_until_cancelled(wait).map(|outcome| outcome.ok_or(ApiError::Stopped)?);
        using_token(self.api, self.call.caller.clone(), wait)
    }

    /// Reads one key. Returns the current revision of the store as well.
    pub(super) async fn read_key(&mut self, request: &RangeRequest) -> Result<(i64, Option<KeyValue>), Failure> {
        self.call.record.request_needs_no_parsing();
        self.call.record.range(request);
        let KeyRead { revision, found, ended } = self.api.services.kv.get(&self.call.caller, request).await?;
        self.call.record.executed_at(ended, Some(revision));
        self.call.memory.reserve(found.as_ref().map_or(0, |kv| kv.value.len())).await?;
        Ok((revision, found))
    }

    /// Returns a response with the revision of the store.
    pub(super) fn respond(self, content_type: HeaderValue, body: impl Into<Bytes>, revision: i64) -> Response {
        let mut headers = HeaderMap::with_capacity(RESPONSE_HEADERS);
        headers.insert(CONTENT_TYPE, content_type);
        headers.insert(REVISION_HEADER, number_value(revision));
        for (name, value) in SAFE_HEADERS {
            headers.insert(name, value);
        }
        let mut response = Response::new(Body::from(body.into()));
        *response.headers_mut() = headers;
        response
    }

    /// Returns a JSON response.
    pub(super) fn json(self, status: StatusCode, body: &impl Serialize, revision: i64) -> Result<Response, Failure> {
        let mut text = json_text(body)?;
        text.push(b'\n');
        let mut response = self.respond(HeaderValue::from_static("application/json"), text, revision);
        *response.status_mut() = status;
        Ok(response)
    }
}

pub(super) fn json_text(body: &impl Serialize) -> Result<Vec<u8>, Failure> {
    serde_json::to_vec(body).map_err(|error| ApiError::Internal(error.to_string()).into())
}

/// Runs `work`, and regularly uses the client's token meanwhile, so that the token does not expire.
pub(super) async fn using_token<F: Future>(api: &Api, caller: Caller, work: F) -> F::Output {
    let auth = &api.services.auth;
    let Some(ttl) = auth.token_ttl().filter(|_| caller.token.is_some()) else { return work.await };
    let (mut uses, mut work) = (interval(ttl / 2), pin!(work));
    loop {
        tokio::select! {
            outcome = &mut work => return outcome,
            _ = uses.tick() => auth.is_known(&caller),
        };
    }
}

/// Keeps caches from storing the response to a request that waits. A browser would add the tag of a stored response to
/// its next request, which would then wait for a change.
pub(super) fn forbid_storing(response: &mut Response) {
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Adds the entity tag of a key, which is the revision of its last change.
pub(super) fn set_etag(response: &mut Response, revision: i64) -> Result<(), ApiError> {
    let tag = HeaderValue::try_from(["\"", itoa::Buffer::new().format(revision), "\""].concat())
        .map_err(|error| ApiError::Internal(format!("failed to write the entity tag: {error}")))?;
    response.headers_mut().insert(ETAG, tag);
    Ok(())
}

/// Converts a number with one allocation, where `HeaderValue::from` takes two.
fn number_value(number: i64) -> HeaderValue {
    HeaderValue::from_str(itoa::Buffer::new().format(number)).unwrap_or_else(|_| number.into())
}
