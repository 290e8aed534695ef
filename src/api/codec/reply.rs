//! HTTP responses of the JSON gateway, errors included.
//!
//! Error bodies contain the fields of both formats that etcd's gateway has used, so clients of either format can read
//! them.

use std::convert::Infallible;

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bytes::Bytes;
use futures_util::{Stream, stream};
use hyper::{
    HeaderMap, StatusCode,
    header::{CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE},
};

use super::{
    headers::set_text,
    shared_text::{SharedLines, SharedText},
    write,
};
use crate::base::error::ApiError;

/// Header that tells nginx to pass on each part of a stream at once.
pub(crate) const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));
/// Header or trailer that names the limit behind an error.
pub(crate) const ADVICE: &str = "revgate-advice";
/// Seconds after which a client should repeat a request that the server could not process.
pub(crate) const RETRY_AFTER_SECS: HeaderValue = HeaderValue::from_static("1");

/// Returns a complete JSON response.
pub(crate) fn json(status: StatusCode, body: impl Into<Bytes>) -> Response {
    whole(status, const { HeaderValue::from_static("application/json") }, body.into())
}

/// Adds the headers of a successful RPC. etcd's gateway also sends the content type of the gRPC response.
pub(crate) fn of_rpc(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    let name = const { HeaderName::from_static("grpc-metadata-content-type") };
    headers.insert(name, const { HeaderValue::from_static("application/grpc") });
    response
}

/// Returns a streamed response of JSON lines.
pub(crate) fn lines(lines: impl Stream<Item = SharedText> + Send + 'static) -> Response {
    // This body is only a placeholder: `ResponseBody` sends the shared lines instead. It is a stream, because axum
    // would announce length 0 for an empty body.
    let mut response = Response::new(Body::from_stream(stream::empty::<Result<Bytes, Infallible>>()));
    response.extensions_mut().insert(SharedLines::new(lines));
    response.headers_mut().extend([UNBUFFERED]);
    of_rpc(response)
}

/// Returns the response for a path that does not exist.
pub(crate) fn not_found() -> Response {
    text(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Returns a complete plain-text response.
pub(crate) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response {
    whole(status, HeaderValue::from_static("text/plain; charset=utf-8"), body.into())
}

/// Returns a complete response of any content type.
pub(crate) fn whole(status: StatusCode, content_type: HeaderValue, body: Bytes) -> Response {
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

impl IntoResponse for ApiError {
    /// Returns the response to a call that failed.
    fn into_response(self) -> Response {
        failure(&self, None)
    }
}

/// Returns the response to a call that failed, with advice about a limit.
pub(crate) fn failure(error: &ApiError, advice: Option<&str>) -> Response {
    with_challenge(json(status_of(error), advised_error_body(error, advice)), error)
}

/// Returns the response to a streaming call that failed before its first message.
pub(crate) fn stream_error(error: &ApiError, advice: Option<&str>) -> Response {
    let mut body = Vec::new();
    write_stream_error(&mut body, error, advice);
    body.push(b'\n');
    with_challenge(json(status_of(error), body), error)
}

/// Adds the header `WWW-Authenticate`, which status 401 requires. As in etcd, the header contains the error text. Only
/// missing credentials, for which etcd uses another status, get `Bearer`.
fn with_challenge(mut reply: Response, error: &ApiError) -> Response {
    let challenge = if *error == ApiError::CredentialsMissing { "Bearer".to_owned() } else { error.to_string() };
    if reply.status() == StatusCode::UNAUTHORIZED {
        set_text(reply.headers_mut(), WWW_AUTHENTICATE, &challenge);
    }
    reply
}

/// Adds [`ADVICE`], if there is any.
pub(crate) fn add_advice(headers: &mut HeaderMap, advice: Option<String>) {
    if let Some(advice) = advice {
        set_text(headers, HeaderName::from_static(ADVICE), &advice);
    }
}

/// Returns the HTTP status for an error.
pub(crate) fn status_of(error: &ApiError) -> StatusCode {
    StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// Returns the response body for an error.
pub(crate) fn error_body(error: &ApiError) -> Vec<u8> {
    advised_error_body(error, None)
}

/// Returns the response body for an error, with advice about a limit.
pub(crate) fn advised_error_body(error: &ApiError, advice: Option<&str>) -> Vec<u8> {
    let text = error.to_string();
    let mut body = Vec::with_capacity(64 + 2 * text.len());
    let mut object = write::Object::begin(&mut body);
    object.string("error", &text);
    write::number(object.name("code"), error.code().number());
    object.string("message", &text);
    if let Some(advice) = advice {
        object.string("advice", advice);
    }
    if let ApiError::PageExpired { compact_revision } = error {
        object.value("compact_revision", compact_revision);
    }
    object.end();
    body
}

/// Appends the last message of a stream that failed, without a newline.
pub(crate) fn write_stream_error(out: &mut Vec<u8>, error: &ApiError, advice: Option<&str>) {
    let code = error.code();
    let mut outer = write::Object::begin(out);
    let mut object = write::Object::begin(outer.name("error"));
    write::number(object.name("grpc_code"), code.number());
    write::number(object.name("http_code"), code.http_status());
    object.string("message", &error.to_string());
    write::string(object.name("http_status"), code.http_status_text());
    write::number(object.name("code"), code.number());
    if let Some(advice) = advice {
        object.string("advice", advice);
    }
    object.end();
    outer.end();
}

#[cfg(test)]
pub(crate) mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// Returns one error of each variant, in their order, with its gRPC code, HTTP status and text.
    pub(crate) fn table() -> Vec<(ApiError, u8, u16, &'static str)> {
        vec![
            (ApiError::KeyNotProvided, 3, 400, "etcdserver: key is not provided"),
            (ApiError::KeyNotFound, 3, 400, "etcdserver: key not found"),
            (ApiError::ValueProvided, 3, 400, "etcdserver: value is provided"),
            (ApiError::LeaseProvided, 3, 400, "etcdserver: lease is provided"),
            (ApiError::TooManyOps, 3, 400, "etcdserver: too many operations in txn request"),
            (ApiError::DuplicateKey, 3, 400, "etcdserver: duplicate key given in txn request"),
            (ApiError::InvalidSortOption, 3, 400, "etcdserver: invalid sort option"),
            (ApiError::RequestTooLarge, 3, 400, "etcdserver: request is too large"),
            (ApiError::LimitExceeded("x".into()), 3, 400, "etcdserver: request exceeds a limit: x"),
            (
                ApiError::IdempotencyMismatch,
                3,
                400,
                "This Idempotency-Key belongs to another request. Use a new key for each write.",
            ),
            (
                ApiError::IdempotencyTableFull,
                8,
                429,
                "The limit idempotency_bytes is used up, so this attempt was not executed. Repeat it with the same key.",
            ),
            (
                ApiError::IdempotencyUnsupported("here".into()),
                9,
                400,
                "Idempotency-Key is not supported here. Nothing was written.",
            ),
            (
                ApiError::RequestExpired,
                14,
                503,
                "This attempt was delayed beyond the life of its Idempotency-Key, so it was not executed.",
            ),
            (
                ApiError::AnswerDropped { revision: 7 },
                14,
                503,
                "etcdserver: the request was applied at revision 7, but its response was dropped because too many \
                 large responses are pending: read the keys again",
            ),
            (
                ApiError::MessageTooLarge { received: 2_097_153, max: 2_097_152 },
                8,
                429,
                "grpc: received message larger than max (2097153 vs. 2097152)",
            ),
            (ApiError::Compacted, 11, 400, "etcdserver: mvcc: required revision has been compacted"),
            (ApiError::FutureRevision, 11, 400, "etcdserver: mvcc: required revision is a future revision"),
            (
                ApiError::PageExpired { compact_revision: 7 },
                11,
                410,
                "etcdserver: mvcc: required revision has been compacted: begin the list anew",
            ),
            (
                ApiError::PageTokenInvalid,
                3,
                400,
                "etcdserver: the continue token does not match the request: range, order, filters and revision must \
                 be those of the first page",
            ),
            (
                ApiError::DiskFull("db".into()),
                14,
                503,
                "etcdserver: the disk is full: db; writes that need space are refused: free space on the disk, or \
                 delete keys and compact",
            ),
            (ApiError::NoSpace, 8, 429, "etcdserver: mvcc: database space exceeded"),
            (
                ApiError::QuotaExceeded("'a/': delete keys".into()),
                8,
                429,
                "etcdserver: mvcc: database space exceeded for 'a/': delete keys, or raise the limit with revgate quota set",
            ),
            (
                ApiError::RateExceeded("'a/'".into()),
                8,
                429,
                "etcdserver: mvcc: database space exceeded for 'a/': write less often, or raise the limit with revgate quota set",
            ),
            (
                ApiError::TooManyLeases(7),
                3,
                400,
                "etcdserver: request exceeds a limit: there are 7 leases, which is the most that can exist at once: revoke some",
            ),
            (ApiError::NotANumber("a".into()), 3, 400, "The value of 'a' is not a whole number."),
            (ApiError::Overflow("a".into()), 3, 400, "The value of 'a' would exceed 64 bits."),
            (
                ApiError::SourceMissing("'a'".into()),
                5,
                404,
                "There is nothing to copy or move at 'a'. Nothing was written.",
            ),
            (
                ApiError::SourceLeased("a".into()),
                3,
                400,
                "'a' has a lease. Set 'leases' to keep or to drop it in the copy. Nothing was written.",
            ),
            (
                ApiError::SourceLeaseEnded("a".into()),
                5,
                404,
                "The lease of 'a' has ended. Set 'leases' to drop_ended, or put the key into 'except'. Nothing was written.",
            ),
            (
                ApiError::DestinationExists("a".into()),
                9,
                400,
                "The destination 'a' exists. Set 'replace', or choose another name. Nothing was written.",
            ),
            (ApiError::CopyTooLarge { keys: 1, bytes: 2 }, 3, 400, "The copy or move covers 1 keys and 2 bytes"),
            (
                ApiError::CopyExceedsMemory { keys: 3, bytes: 4, keys_max: 2 },
                3,
                400,
                "The copy or move changes 3 keys and 4 bytes, but the memory of this member holds about 2 such changes. \
                 Take its subfolders one by one, or raise the memory limit. Nothing was written.",
            ),
            (
                ApiError::CopyOutgrown,
                8,
                429,
                "Other clients kept changing the folders of the copy or move. Send it again. Nothing was written.",
            ),
            (ApiError::Replaced, 3, 400, "A later request with the same claim has replaced this one."),
            (
                ApiError::NotServed("x".into()),
                7,
                403,
                "etcdserver: permission denied: authentication is disabled, so x",
            ),
            (ApiError::NoIssuerKeys, 14, 503, "etcdserver: the keys of the token's issuer are unavailable"),
            (
                ApiError::TokenEnded,
                14,
                503,
                "etcdserver: the token has expired or lost a permission, resume with a current one",
            ),
            (
                ApiError::MemberRemoved,
                9,
                400,
                "this member was removed from the cluster: start it with --rejoin to add it again",
            ),
            (ApiError::LeaseNotFound, 5, 404, "etcdserver: requested lease not found"),
            (ApiError::LeaseExists, 9, 400, "etcdserver: lease already exists"),
            (ApiError::LeaseTtlTooLarge, 11, 400, "etcdserver: too large lease TTL"),
            (ApiError::NotLeader, 9, 400, "etcdserver: not leader"),
            (ApiError::NoLeader, 14, 503, "etcdserver: no leader"),
            (ApiError::LeaderChanged, 14, 503, "etcdserver: leader changed"),
            (ApiError::Stopped, 14, 503, "etcdserver: server stopped"),
            (ApiError::Timeout, 14, 503, "etcdserver: request timed out"),
            (
                ApiError::TimeoutWaitApplied,
                14,
                503,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            (ApiError::TooManyRequests, 8, 429, "etcdserver: too many requests"),
            (ApiError::Corrupt, 15, 500, "etcdserver: corrupt cluster"),
            (ApiError::UserEmpty, 3, 400, "etcdserver: user name is empty"),
            (ApiError::CredentialsMissing, 3, 401, "etcdserver: user name is empty"),
            (ApiError::RoleEmpty, 3, 400, "etcdserver: role name is empty"),
            (ApiError::PermissionNotGiven, 3, 400, "etcdserver: permission not given"),
            (ApiError::InvalidAuthManagement, 3, 400, "etcdserver: invalid auth management"),
            (ApiError::AuthFailed, 3, 400, "etcdserver: authentication failed, invalid user ID or password"),
            (ApiError::AuthOldRevision, 3, 400, "etcdserver: revision of auth store is old"),
            (ApiError::PermissionDenied, 7, 403, "etcdserver: permission denied"),
            (ApiError::Forbidden("x".into()), 7, 403, "etcdserver: permission denied: x"),
            (ApiError::RootUserNotExist, 9, 400, "etcdserver: root user does not exist"),
            (ApiError::RootRoleNotExist, 9, 400, "etcdserver: root user does not have root role"),
            (ApiError::UserExists, 9, 400, "etcdserver: user name already exists"),
            (ApiError::UserNotFound, 9, 400, "etcdserver: user name not found"),
            (ApiError::RoleExists, 9, 400, "etcdserver: role name already exists"),
            (ApiError::RoleNotFound, 9, 400, "etcdserver: role name not found"),
            (ApiError::RoleNotGranted, 9, 400, "etcdserver: role is not granted to the user"),
            (ApiError::PermissionNotGranted, 9, 400, "etcdserver: permission is not granted to the role"),
            (ApiError::AuthNotEnabled, 9, 400, "etcdserver: authentication is not enabled"),
            (ApiError::InvalidAuthToken, 16, 401, "etcdserver: invalid auth token"),
            (ApiError::NoPasswordUser, 3, 400, "auth: authentication failed, password was given for no password user"),
            (ApiError::PasswordTooLong, 3, 400, "bcrypt: password length exceeds 72 bytes"),
            (ApiError::VerifyOnlyKey, 9, 400, "auth: token signing attempted with verify-only key"),
            (ApiError::DeadlineExceeded, 4, 504, "context deadline exceeded"),
            (ApiError::MemberUrlsInvalid, 3, 400, "etcdserver: given member URLs are invalid"),
            (ApiError::MemberNotFound, 5, 404, "etcdserver: member not found"),
            (ApiError::MemberExists, 9, 400, "etcdserver: member ID already exist"),
            (ApiError::PeerUrlExists, 9, 400, "etcdserver: Peer URLs already exists"),
            (ApiError::TooManyLearners, 9, 400, "etcdserver: too many learner members in cluster"),
            (ApiError::MemberNotLearner, 9, 400, "etcdserver: can only promote a learner member"),
            (
                ApiError::LearnerNotReady,
                9,
                400,
                "etcdserver: can only promote a learner member which is in sync with leader",
            ),
            (
                ApiError::NotEnoughStartedMembers,
                9,
                400,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (ApiError::UnhealthyCluster, 14, 503, "etcdserver: unhealthy cluster"),
            (
                ApiError::MembershipRefused("a cluster has at most 9 voters: remove a member first".into()),
                9,
                400,
                "a cluster has at most 9 voters: remove a member first",
            ),
            (ApiError::BadLeaderTransferee, 9, 400, "etcdserver: bad leader transferee"),
            (ApiError::DowngradeVersionFormat, 3, 400, "etcdserver: wrong downgrade target version format"),
            (ApiError::DowngradeVersionInvalid, 3, 400, "etcdserver: invalid downgrade target version"),
            (ApiError::DowngradeInProgress, 9, 400, "etcdserver: cluster has a downgrade job in progress"),
            (ApiError::UnknownMethod, 3, 400, "etcdserver: unknown method"),
            (ApiError::UnknownService, 5, 404, "unknown service"),
            (ApiError::BackendBusy, 8, 429, "etcdserver: too many requests wait for the backend file"),
            (ApiError::DefragmentFailed("x".into()), 8, 429, "etcdserver: defragmentation failed: x"),
            (ApiError::Malformed("bad \"x\"".into()), 3, 400, "bad \\\"x\\\""),
            (ApiError::NoSuchPath(String::new()), 5, 404, "Not Found"),
            (ApiError::MethodNotAllowed, 12, 501, "Method Not Allowed: use POST"),
            (ApiError::Unimplemented("x".into()), 12, 501, "x"),
            (ApiError::Canceled, 1, 499, "context canceled"),
            (ApiError::NoElectionLeader, 5, 404, "election: no leader"),
            (ApiError::NotElectionLeader, 9, 400, "election: not leader"),
            (ApiError::LeaderKeyNotProvided, 3, 400, "\\\"leader\\\" field must be provided"),
            (ApiError::LockSessionExpired, 9, 400, "mutex: session is expired"),
            (ApiError::CandidateSessionExpired, 9, 400, "election: session is expired"),
            (ApiError::WatchRefused("x".into()), 7, 403, "x"),
            (ApiError::DataLoss("x".into()), 15, 500, "etcdserver: x"),
            (ApiError::Internal("x".into()), 13, 500, "etcdserver: internal error: x"),
        ]
    }

    #[test]
    fn the_table_contains_every_error() {
        let texts = include_str!("../../base/error.rs").matches("    #[error(").count();
        assert_eq!(table().len(), texts);
    }

    /// Unlike this server, etcd answers some client errors with code 2 and status 500.
    #[test]
    fn client_errors_never_have_status_500() {
        let faults: Vec<ApiError> =
            table().into_iter().filter(|(_, _, status, _)| *status == 500).map(|(error, ..)| error).collect();
        assert!(matches!(faults[..], [ApiError::Corrupt, ApiError::DataLoss(_), ApiError::Internal(_)]), "{faults:?}");
    }

    #[test]
    fn maps_every_error_in_both_formats() {
        for (error, code, status, message) in table() {
            assert_eq!(status_of(&error).as_u16(), status, "{error}");
            let body = String::from_utf8(error_body(&error)).unwrap();
            let more = if status == 410 { r#","compact_revision":"7""# } else { "" };
            assert_eq!(body, format!(r#"{{"error":"{message}","code":{code},"message":"{message}"{more}}}"#));
            let mut line = Vec::new();
            write_stream_error(&mut line, &error, None);
            let (status, reason) = (error.code().http_status(), error.code().http_status_text());
            assert_eq!(
                String::from_utf8(line).unwrap(),
                format!(
                    "{{\"error\":{{\"grpc_code\":{code},\"http_code\":{status},\"message\":\"{message}\",\
                     \"http_status\":\"{reason}\",\"code\":{code}}}}}"
                )
            );
        }
    }
}
