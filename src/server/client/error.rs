//! Errors of the embedded client.

use crate::base::error::{ApiError, Code};

/// A failed call. Nothing was written, unless the kind is [`ErrorKind::OutcomeUnknown`].
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: ErrorKind,
    message: String,
}

/// The kind of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request is invalid, or exceeds a limit.
    InvalidInput,
    /// The login is missing or wrong, or the user lacks a permission.
    PermissionDenied,
    /// A condition of a transaction does not hold.
    ConditionFailed,
    /// The revision was compacted. Read the current state.
    Compacted,
    /// The lease has expired, or was revoked.
    LeaseNotFound,
    /// The write exceeds a quota, or the disk is full.
    NoSpace,
    /// The cluster has no leader, or the member is overloaded. Repeat the call later.
    Unavailable,
    /// The member has stopped, or is stopping.
    Stopped,
    /// The write may have happened, or may still happen. Repeat it only with a condition that cannot hold twice.
    OutcomeUnknown,
    /// The member has damaged data, or an internal error.
    Internal,
}

impl Error {
    /// Returns the kind of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    pub(super) fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into() }
    }

    pub(super) fn of_write(error: ApiError) -> Error {
        if error.is_refusal() {
            return Error::of_refusal(error);
        }
        Error::new(ErrorKind::OutcomeUnknown, format!("{error}: the write may or may not have happened"))
    }

    /// Converts the error of a call that has written nothing.
    pub(super) fn of_refusal(error: ApiError) -> Error {
        let kind = match (&error, error.code()) {
            (ApiError::CredentialsMissing, _) => {
                return Error::new(ErrorKind::PermissionDenied, "authentication is enabled: use Client::with_login");
            }
            (ApiError::AuthFailed | ApiError::NoPasswordUser | ApiError::PasswordTooLong, _)
            | (_, Code::PermissionDenied | Code::Unauthenticated) => ErrorKind::PermissionDenied,
            (ApiError::Compacted, _) => ErrorKind::Compacted,
            (ApiError::LeaseNotFound, _) => ErrorKind::LeaseNotFound,
            (ApiError::NoSpace | ApiError::DiskFull(_) | ApiError::QuotaExceeded(_) | ApiError::RateExceeded(_), _) => {
                ErrorKind::NoSpace
            }
            (ApiError::Stopped, _) => ErrorKind::Stopped,
            (ApiError::AuthOldRevision | ApiError::NotLeader, _)
            | (_, Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded) => ErrorKind::Unavailable,
            (_, Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange) => ErrorKind::InvalidInput,
            _ => ErrorKind::Internal,
        };
        Error::new(kind, error.to_string())
    }

    pub(super) fn with_advice(mut self, advice: Option<String>) -> Error {
        self.message.extend(advice.map(|advice| format!(": {advice}")));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interrupted_write_has_an_unknown_outcome() {
        for error in [ApiError::Timeout, ApiError::LeaderChanged, ApiError::AnswerDropped { revision: 2 }] {
            assert_eq!(Error::of_write(error.clone()).kind(), ErrorKind::OutcomeUnknown);
            assert_eq!(Error::of_refusal(error).kind(), ErrorKind::Unavailable);
        }
        assert_eq!(Error::of_write(ApiError::Stopped).kind(), ErrorKind::OutcomeUnknown);
        assert_eq!(Error::of_write(ApiError::NoLeader).kind(), ErrorKind::Unavailable);
        assert_eq!(Error::of_write(ApiError::NoSpace).kind(), ErrorKind::NoSpace);
    }
}
