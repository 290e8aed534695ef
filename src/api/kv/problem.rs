//! Errors of the plain HTTP API, as `application/problem+json` (RFC 9457).

use axum::{
    extract::Request,
    response::{IntoResponse, Response},
};
use hyper::{
    Method, StatusCode,
    header::{
        ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, HeaderName, HeaderValue, RETRY_AFTER, TRANSFER_ENCODING,
        WWW_AUTHENTICATE,
    },
};
use serde::Serialize;
use serde_json::value::RawValue;

use crate::{
    api::{codec::reply, connection::state::Api, request::credentials::token_cookie},
    base::error::{ApiError, Code},
};

/// Header with the current revision of the store.
pub(super) const REVISION_HEADER: HeaderName = HeaderName::from_static("revgate-revision");

/// Reason why a request failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// A service refused the request.
    Service(ApiError),
    /// The request does not fit this API, or the key is not in the expected state.
    Problem(Box<Problem>),
}

/// An error response.
#[derive(Debug, Serialize)]
pub(super) struct Problem {
    title: &'static str,
    #[serde(serialize_with = "status_number")]
    pub(super) status: StatusCode,
    pub(super) code: &'static str,
    detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compact_revision: Option<i64>,
    /// Kind of the exceeded limit of a quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<&'static str>,
    /// Size of a copy that is too large.
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// Entries of the keys whose conditions failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed: Option<Box<RawValue>>,
    #[serde(skip)]
    header: Option<(HeaderName, HeaderValue)>,
    /// Revision of the store at the read that has led to the error.
    #[serde(skip)]
    read_revision: Option<i64>,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn status_number<S: serde::Serializer>(status: &StatusCode, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u16(status.as_u16())
}

impl Problem {
    fn new(status: StatusCode, code: &'static str, detail: impl Into<String>) -> Problem {
        let title = status.canonical_reason().unwrap_or_default();
        let (revision, compact_revision, failed, header) = (None, None, None, None);
        Problem {
            title,
            status,
            code,
            detail: detail.into(),
            revision,
            compact_revision,
            limit: None,
            keys: None,
            bytes: None,
            failed,
            header,
            read_revision: None,
        }
    }

    fn with_header(self, name: HeaderName, value: HeaderValue) -> Problem {
        Problem { header: Some((name, value)), ..self }
    }
}

impl Failure {
    /// Adds the revision of the store at which a read has found the problem, so that the client can watch from there.
    pub(super) fn read_at(mut self, revision: i64) -> Failure {
        if let Failure::Problem(problem) = &mut self {
            problem.read_revision = Some(revision);
        }
        self
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Failure {
        Failure::Service(error)
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure::Problem(Box::new(problem))
    }
}

/// Properties of a request that select its error response.
#[derive(Clone, Copy)]
pub(super) struct RequestKind {
    is_read: bool,
    /// True if a script in a browser has sent the request.
    is_script: bool,
}

static FETCH_DESTINATION: HeaderName = HeaderName::from_static("sec-fetch-dest");

impl RequestKind {
    pub(super) const SOCKET: RequestKind = RequestKind { is_read: true, is_script: true };
    pub(super) const WRITING_SOCKET: RequestKind = RequestKind { is_read: false, is_script: true };

    pub(super) fn of(request: &Request) -> RequestKind {
        let is_script = request.headers().get(&FETCH_DESTINATION).is_some_and(|target| target == "empty")
            || token_cookie(request.headers()).is_some();
        RequestKind { is_read: request.method() == Method::GET, is_script }
    }
}

/// Returns the response to an error of the pipeline or of a service.
pub(super) fn of_service(error: &ApiError, advice: Option<String>, api: &Api, kind: RequestKind) -> Problem {
    let RequestKind { is_read, is_script } = kind;
    let (status, code) = match (error, error.code()) {
        (ApiError::NoSpace | ApiError::DiskFull(_), _) => (StatusCode::INSUFFICIENT_STORAGE, "no_space"),
        (ApiError::QuotaExceeded(_) | ApiError::RateExceeded(_), _) => {
            (StatusCode::INSUFFICIENT_STORAGE, "quota_exceeded")
        }
        (ApiError::NotANumber(_) | ApiError::Overflow(_), _) => (StatusCode::CONFLICT, "not_a_number"),
        (ApiError::SourceLeased(_), _) => (StatusCode::CONFLICT, "has_lease"),
        (ApiError::DestinationExists(_), _) => (StatusCode::PRECONDITION_FAILED, "exists"),
        (ApiError::Replaced, _) => (StatusCode::CONFLICT, "replaced"),
        (ApiError::IdempotencyMismatch, _) => (StatusCode::UNPROCESSABLE_ENTITY, "idempotency_mismatch"),
        (ApiError::IdempotencyUnsupported(_), _) => (StatusCode::BAD_REQUEST, "idempotency_unsupported"),
        (ApiError::Compacted | ApiError::PageExpired { .. }, _) => (StatusCode::GONE, "compacted"),
        (
            ApiError::RequestTooLarge
            | ApiError::MessageTooLarge { .. }
            | ApiError::LimitExceeded(_)
            | ApiError::CopyTooLarge { .. }
            | ApiError::CopyExceedsMemory { .. }
            | ApiError::TooManyLeases(_),
            _,
        ) => (StatusCode::PAYLOAD_TOO_LARGE, "too_large"),
        (ApiError::CredentialsMissing | ApiError::AuthFailed, _) | (_, Code::Unauthenticated) => {
            (StatusCode::UNAUTHORIZED, "unauthenticated")
        }
        (_, Code::PermissionDenied) => (StatusCode::FORBIDDEN, "forbidden"),
        (_, Code::NotFound) => (StatusCode::NOT_FOUND, "not_found"),
        (error, Code::Unavailable) if !is_read && !error.is_refusal() => (StatusCode::GATEWAY_TIMEOUT, "timeout"),
        (_, Code::DeadlineExceeded) => (StatusCode::GATEWAY_TIMEOUT, "timeout"),
        (ApiError::AuthOldRevision, _) | (_, Code::Unavailable | Code::ResourceExhausted) => {
            (StatusCode::SERVICE_UNAVAILABLE, "unavailable")
        }
        (_, Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange) => {
            (StatusCode::BAD_REQUEST, "bad_request")
        }
        _ => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
    };
    let lacks_revision = status == StatusCode::GONE || *error == ApiError::FutureRevision;
    let read_revision = lacks_revision.then(|| api.services.kv.revision());
    let problem = Problem { read_revision, ..Problem::new(status, code, detail(error, advice)) };
    match status {
        StatusCode::GONE => Problem { compact_revision: Some(api.services.kv.compact_revision()), ..problem },
        _ if matches!(error, ApiError::RateExceeded(_)) => {
            Problem { limit: Some("rate"), ..problem }.with_header(RETRY_AFTER, reply::RETRY_AFTER_SECS)
        }
        _ if matches!(error, ApiError::QuotaExceeded(_)) => Problem { limit: Some("size"), ..problem },
        _ if let ApiError::CopyTooLarge { keys, bytes } | ApiError::CopyExceedsMemory { keys, bytes, .. } = *error => {
            Problem { keys: Some(keys), bytes: Some(bytes), ..problem }
        }
        StatusCode::UNAUTHORIZED => {
            // `Basic` would make a browser open its login dialog, even for a request of a script.
            let scheme = if is_script { "Bearer" } else { "Basic realm=\"revgate\"" };
            problem.with_header(WWW_AUTHENTICATE, HeaderValue::from_static(scheme))
        }
        _ => problem,
    }
}

/// Returns the text of an error. For a limit, adds its value and its flag to etcd's text.
fn detail(error: &ApiError, advice: Option<String>) -> String {
    match (error, advice) {
        // The text of gRPC names a size that is not the limit.
        (ApiError::MessageTooLarge { .. }, Some(advice)) => format!("{}: {advice}", ApiError::RequestTooLarge),
        (_, Some(advice)) => format!("{error}: {advice}"),
        (_, None) => error.to_string(),
    }
}

/// Returns the error for a header that a write does not support.
pub(super) fn unsupported_header(name: &HeaderName, advice: &str) -> Failure {
    let detail = format!("A write does not support the header {name}: {advice}.");
    if name != CONTENT_ENCODING && name != TRANSFER_ENCODING {
        return bad_request(detail);
    }
    let problem = Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "bad_request", detail);
    problem.with_header(ACCEPT_ENCODING, HeaderValue::from_static("identity")).into()
}

/// Returns the error for a lock that is free.
pub(super) fn not_held(name: &[u8]) -> Failure {
    let detail = format!("No client holds the lock '{}'.", name.escape_ascii());
    Problem::new(StatusCode::NOT_FOUND, "not_found", detail).into()
}

/// Returns the error for a release of a lock with a TTL that does not say whose lock it means.
pub(super) fn holder_required() -> Failure {
    let detail = "This lock has a TTL, so another client may hold it by now. Send the holder as the body, or the \
                  revision of the lock in If-Match. To release the lock of any holder, add ?force.";
    Problem::new(StatusCode::PRECONDITION_REQUIRED, "holder_required", detail).into()
}

/// Returns the error for a request that the member cannot serve at the moment.
pub(super) fn unavailable(detail: impl Into<String>) -> Failure {
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail).into()
}

/// Returns the error for a client whose revision the store does not have. `revision` is the current one.
pub(super) fn other_history(revision: i64) -> Failure {
    let detail =
        "This store does not have the revision of 'since': it was restored or replaced. Read the current state.";
    let problem = Problem::new(StatusCode::GONE, "other_history", detail);
    Problem { revision: Some(revision), read_revision: Some(revision), ..problem }.into()
}

/// Returns the error for a request that is invalid.
pub(super) fn bad_request(detail: impl Into<String>) -> Failure {
    Problem::new(StatusCode::BAD_REQUEST, "bad_request", detail).into()
}

/// Returns the error for a key that does not exist.
pub(super) fn not_found(key: &[u8]) -> Failure {
    Problem::new(StatusCode::NOT_FOUND, "not_found", format!("'{}' does not exist.", key.escape_ascii())).into()
}

/// Returns the error for a prefix without a quota.
pub(super) fn no_quota(prefix: &[u8]) -> Failure {
    let detail = format!("The prefix '{}' has no quota.", prefix.escape_ascii());
    Problem::new(StatusCode::NOT_FOUND, "not_found", detail).into()
}

/// Returns the error for a value that cannot be decoded.
pub(super) fn undecodable(detail: impl Into<String>) -> Failure {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "undecodable", detail).into()
}

/// Returns the error for a method that the target does not support. `allowed` lists the supported methods.
pub(super) fn method_not_allowed(allowed: &'static str) -> Failure {
    let detail = format!("This URL supports only {allowed}.");
    let problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "not_allowed", detail);
    problem.with_header(ALLOW, HeaderValue::from_static(allowed)).into()
}

/// Adds the call that renews a lock to the error of a request that may have tried to renew one.
pub(super) fn with_renewal_advice(mut failure: Failure) -> Failure {
    if let Failure::Problem(problem) = &mut failure {
        problem.detail += " To renew a lock, send POST /kv/KEY?renew, with the 'key' that PUT /lock/NAME has returned.";
    }
    failure
}

/// Returns the error for a condition that does not hold. `revision` is the revision of the key's last change, or 0 if
/// the key does not exist.
pub(super) fn changed(detail: String, revision: i64) -> Failure {
    let problem = Problem::new(StatusCode::PRECONDITION_FAILED, "changed", detail);
    Problem { revision: Some(revision), ..problem }.into()
}

/// Returns the error for a transaction whose conditions do not hold. `failed` is a JSON array.
pub(super) fn conditions_failed(failed: Vec<u8>) -> Failure {
    let problem =
        Problem::new(StatusCode::PRECONDITION_FAILED, "changed", "A condition does not hold. Nothing was written.");
    let failed = String::from_utf8(failed).ok().and_then(|text| RawValue::from_string(text).ok());
    Problem { failed, ..problem }.into()
}

/// Returns the error for a socket whose key has ended.
pub(super) fn lost(key: &[u8]) -> Failure {
    let detail = format!("'{}' was deleted or overwritten, or has expired. Open a new socket.", key.escape_ascii());
    Problem::new(StatusCode::GONE, "lost", detail).into()
}

/// Returns the error for a socket whose key in the queue of a lock belongs to another client.
pub(super) fn blocked(key: &[u8]) -> Failure {
    let key = key.escape_ascii();
    let detail = format!("Another client has overwritten '{key}', the key of this claim. Delete that key.");
    Problem::new(StatusCode::LOCKED, "blocked", detail).into()
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut body = serde_json::to_vec(&self).unwrap_or_default();
        body.push(b'\n');
        let content_type = HeaderValue::from_static("application/problem+json");
        let mut response = reply::whole(self.status, content_type, body.into());
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, value);
        }
        if let Some(revision) = self.read_revision {
            response.headers_mut().insert(REVISION_HEADER, revision.into());
        }
        response
    }
}
