//! Classifies failed requests.
//!
//! etcd's API has no codes for single errors, so this module compares texts, and no other one does. Only the start of a
//! text counts, because the rest can name a key.

use super::error::ClientError;
use crate::{
    base::error::{ApiError, Code, QUOTA_ADVICE},
    store::watch::CreateError,
};

/// Each refusal of etcd or revgate begins with some of these names.
const SOURCES: [&str; 4] = ["etcdserver: ", "mvcc: ", "auth: ", "grpc: "];
/// Beginnings of the errors for a message that exceeds a limit of gRPC.
const LARGE_MESSAGES: [&str; 2] = ["received message larger than max", "trying to send message larger than max"];

/// The kind of a failure. It decides if a request is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Failure {
    /// A member cannot accept the request at the moment.
    Overload,
    /// No member has completed the request. Another one may, or the same one later.
    Outage,
    /// The response may come from another server. A proxy can answer anything while it has no member.
    Foreign,
    /// The store has refused the request, or the options are invalid. Only this ends a long-running command.
    Refusal,
}

impl ClientError {
    pub(in crate::cli) fn failure(&self) -> Failure {
        match self {
            ClientError::Unreachable { .. }
            | ClientError::Tls { .. }
            | ClientError::Credentials(_)
            | ClientError::Http(_)
            | ClientError::Socket(_)
            | ClientError::TimedOut { .. } => Failure::Outage,
            ClientError::Refused { status: 429, .. } if self.is_too_large() || self.is(&ApiError::NoSpace) => {
                Failure::Refusal
            }
            ClientError::Refused { status: 429 | 503, .. } => Failure::Overload,
            ClientError::Refused { status: 500.., .. } => Failure::Outage,
            ClientError::Refused { .. } if self.is_from_store() => Failure::Refusal,
            ClientError::Refused { .. } | ClientError::InvalidResponse(_) => Failure::Foreign,
            ClientError::Flags(_) | ClientError::Canceled(_) => Failure::Refusal,
        }
    }

    /// Returns true if another member may complete the request.
    pub(in crate::cli) fn is_transient(&self) -> bool {
        matches!(self.failure(), Failure::Overload | Failure::Outage)
    }

    /// Returns true if a long-running command must end.
    pub(in crate::cli) fn is_final(&self) -> bool {
        self.failure() == Failure::Refusal
    }

    /// Returns true if the store has responded with this error.
    pub(in crate::cli) fn is(&self, error: &ApiError) -> bool {
        self.begins_with(without_sources(&error.to_string()))
    }

    /// Returns true if a quota has refused a write for its rate. Here the end counts, because the start names a prefix.
    pub(in crate::cli) fn exceeds_rate(&self) -> bool {
        self.message().is_some_and(|message| message.ends_with(&format!("write less often, {QUOTA_ADVICE}")))
    }

    /// Returns true if the text names the idempotency key. revgate 1.2 has no code for refusing one.
    pub(super) fn names_idempotency(&self) -> bool {
        ["A write does not support the header idempotency-key", "There is no parameter 'idempotency_ttl'"]
            .iter()
            .any(|start| self.begins_with(start))
    }

    /// Returns true if the server has not read the request.
    pub(super) fn precedes_request(&self) -> bool {
        use ClientError::*;
        matches!(self, Flags(_) | Credentials(_) | Unreachable { .. } | Tls { .. })
    }

    /// Returns true if the token is invalid or missing. It is missing after a login that was interrupted.
    pub(super) fn needs_login(&self) -> bool {
        matches!(self, ClientError::Refused { status: 401, .. })
            || self.is(&ApiError::AuthOldRevision)
            || self.is(&ApiError::CredentialsMissing)
    }

    /// Returns true if a watch was canceled by the check of its permissions, which a new token may pass.
    pub(super) fn is_denied_watch(&self) -> bool {
        matches!(self, ClientError::Canceled(reason) if split_status(reason).is_some())
    }

    /// Returns true if a stream has ended with its token.
    pub(super) fn has_ended_token(&self) -> bool {
        self.is(&ApiError::TokenEnded)
    }

    /// Returns true if the user lacks the permission for a request.
    pub(super) fn is_denied(&self) -> bool {
        matches!(self, ClientError::Refused { status: 403, .. })
    }

    /// Returns true if the revision of a read is compacted.
    pub(in crate::cli) fn is_compacted(&self) -> bool {
        self.is(&ApiError::Compacted)
    }

    /// Returns true if the store no longer has the revision of a later page, after a compaction or a restore.
    pub(in crate::cli) fn has_lost_revision(&self) -> bool {
        self.is_compacted() || self.is(&ApiError::FutureRevision)
    }

    /// Returns true if a request or its response exceeds a limit of the member or of a proxy.
    pub(in crate::cli) fn is_too_large(&self) -> bool {
        matches!(self, ClientError::Refused { status: 413, .. })
            || self.is(&ApiError::RequestTooLarge)
            || LARGE_MESSAGES.iter().any(|start| self.begins_with(start))
    }

    /// Returns true if a write on `/v3` has certainly not happened. A proxy can send 408 after it has forwarded one.
    pub(in crate::cli) fn excludes_write(&self) -> bool {
        self.precedes_request()
            || matches!(self, ClientError::Refused { status: status @ 400..499, .. } if *status != 408)
    }

    pub(super) fn is_from_store(&self) -> bool {
        self.message().map(without_status).is_some_and(|text| SOURCES.iter().any(|source| text.starts_with(source)))
    }

    fn begins_with(&self, start: &str) -> bool {
        self.message().is_some_and(|message| without_sources(message).starts_with(start))
    }

    fn message(&self) -> Option<&str> {
        match self {
            ClientError::Refused { message, .. } | ClientError::Canceled(message) => Some(message),
            _ => None,
        }
    }
}

/// Returns the error for a status in a stream. While etcd stops, its gateway also sends the code `Canceled`.
pub(super) fn of_stream(code: u8, message: String) -> ClientError {
    let status = match Code::ALL.get(usize::from(code)) {
        Some(Code::Canceled) => Code::Unavailable.http_status(),
        Some(Code::Ok) | None => Code::InvalidArgument.http_status(),
        Some(code) => code.http_status(),
    };
    let error = ClientError::Refused { status, message };
    match error.message() {
        Some(message) if error.is_final() => ClientError::Canceled(message.to_owned()),
        _ => error,
    }
}

/// Returns the error for a watch that a member has canceled.
pub(super) fn of_cancellation(reason: String) -> ClientError {
    let is_unavailable = split_status(&reason).is_some_and(|(code, _)| code == Code::Unavailable.name());
    let canceled = ClientError::Canceled(reason.clone());
    let lacks_memory = reason == CreateError::MemberFull.to_string();
    if is_unavailable || canceled.is(&ApiError::TooManyRequests) || lacks_memory {
        return ClientError::Refused { status: Code::Unavailable.http_status(), message: reason };
    }
    canceled
}

fn without_sources(message: &str) -> &str {
    SOURCES.iter().fold(without_status(message), |text, source| text.strip_prefix(source).unwrap_or(text))
}

fn without_status(message: &str) -> &str {
    split_status(message).map_or(message, |(_, text)| text)
}

/// Returns the name of the code and the text of a gRPC status, as Go prints it.
fn split_status(message: &str) -> Option<(&str, &str)> {
    message.strip_prefix("rpc error: code = ")?.split_once(" desc = ")
}

#[cfg(test)]
mod tests {
    use hyper::StatusCode;

    use super::*;
    use crate::cli::client::refusal;

    fn response(status: u16, body: &str) -> ClientError {
        refusal(StatusCode::from_u16(status).unwrap_or_default(), body.as_bytes())
    }

    #[test]
    fn only_a_refusal_of_the_store_is_final() {
        for (status, body, expected) in [
            (403, r#"{"code":7,"message":"etcdserver: permission denied"}"#, Failure::Refusal),
            (401, r#"{"code":16,"message":"etcdserver: invalid auth token"}"#, Failure::Refusal),
            (429, r#"{"code":8,"message":"etcdserver: mvcc: database space exceeded"}"#, Failure::Refusal),
            (429, r#"{"code":8,"message":"trying to send message larger than max (3 vs. 2)"}"#, Failure::Refusal),
            (429, r#"{"code":8,"message":"etcdserver: too many requests"}"#, Failure::Overload),
            (503, r#"{"code":14,"message":"etcdserver: no leader"}"#, Failure::Overload),
            (502, "Bad Gateway", Failure::Outage),
            (404, "404 page not found", Failure::Foreign),
            (404, r#"{"code":5,"message":"Not Found"}"#, Failure::Foreign),
            (403, r#"{"code":7,"message":"permission denied"}"#, Failure::Foreign),
            (401, "<html>etcdserver: invalid auth token</html>", Failure::Foreign),
            (302, "", Failure::Foreign),
        ] {
            assert_eq!(response(status, body).failure(), expected, "{body}");
        }
    }

    #[test]
    fn a_stream_ends_for_good_only_with_a_refusal_of_the_store() {
        let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
        assert!(of_stream(7, denied.into()).is_final() && of_cancellation(denied.into()).is_denied_watch());
        for (code, message) in [(0, ""), (1, "context canceled"), (7, "denied"), (14, "etcdserver: no leader")] {
            assert!(!of_stream(code, message.into()).is_final(), "{message}");
        }
        for reason in ["etcdserver: too many requests", "rpc error: code = Unavailable desc = stopping"] {
            assert_eq!(of_cancellation(reason.into()).failure(), Failure::Overload);
        }
    }

    #[test]
    fn the_name_of_a_key_is_no_error() {
        let message = format!("{} for {}", ApiError::NoSpace, ApiError::Compacted);
        let error = ClientError::Refused { status: 429, message };
        assert!(error.is(&ApiError::NoSpace) && !error.is_compacted());
    }
}
