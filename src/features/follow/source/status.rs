//! Converts the gRPC status of etcd into errors.

use std::{error::Error, iter};

use tonic::{Code, ConnectError, Status};

use super::SourceError;
use crate::base::error::ApiError;

/// The errors that etcd's calls for keys, leases and users can return. Their texts identify them.
const KNOWN: [ApiError; 28] = [
    ApiError::KeyNotProvided,
    ApiError::KeyNotFound,
    ApiError::ValueProvided,
    ApiError::LeaseProvided,
    ApiError::TooManyOps,
    ApiError::DuplicateKey,
    ApiError::InvalidSortOption,
    ApiError::RequestTooLarge,
    ApiError::Compacted,
    ApiError::FutureRevision,
    ApiError::NoSpace,
    ApiError::LeaseNotFound,
    ApiError::LeaseExists,
    ApiError::LeaseTtlTooLarge,
    ApiError::NoLeader,
    ApiError::LeaderChanged,
    ApiError::TimeoutWaitApplied,
    ApiError::TooManyRequests,
    ApiError::Corrupt,
    ApiError::CredentialsMissing,
    ApiError::AuthFailed,
    ApiError::AuthOldRevision,
    ApiError::PermissionDenied,
    ApiError::UserNotFound,
    ApiError::RoleNotFound,
    ApiError::AuthNotEnabled,
    ApiError::InvalidAuthToken,
    ApiError::NoPasswordUser,
];

impl From<Status> for SourceError {
    fn from(status: Status) -> SourceError {
        let causes = || iter::successors(status.source(), |&error| error.source());
        if let Some(cause) = causes().last() {
            let is_unsent = causes().any(|error| error.is::<ConnectError>());
            return if is_unsent {
                SourceError::NotSent(cause.to_string())
            } else {
                SourceError::Unknown(cause.to_string())
            };
        }
        let text = status.message();
        if let Some(known) = KNOWN.into_iter().find(|known| known.to_string() == text) {
            return SourceError::Refused(known);
        }
        match status.code() {
            Code::Unimplemented => SourceError::Refused(ApiError::Unimplemented(text.into())),
            Code::InvalidArgument => SourceError::Refused(ApiError::Malformed(text.into())),
            Code::ResourceExhausted if text.contains("received message larger") => {
                SourceError::Refused(ApiError::RequestTooLarge)
            }
            _ => SourceError::Unknown(text.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use http_body_util::Full;
    use hyper::HeaderMap;

    use http_body_util::BodyExt as _;
    use hyper::Response;
    use tonic::body::Body;

    use super::*;
    use crate::net::without_status_details;

    #[test]
    fn only_known_refusals_count_as_without_effect() {
        let convert = |code, text| SourceError::from(Status::new(code, text));
        assert_eq!(convert(Code::DataLoss, "etcdserver: corrupt cluster"), SourceError::Refused(ApiError::Corrupt));
        for (code, text) in [
            (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure"),
            (Code::Unavailable, "etcdserver: server stopped"),
            (Code::ResourceExhausted, "grpc: trying to send message larger than max"),
            (Code::Unknown, "raft proposal dropped"),
        ] {
            assert_eq!(convert(code, text), SourceError::Unknown(text.into()));
        }
    }

    #[tokio::test]
    async fn malformed_status_details_do_not_reach_tonic() {
        crate::base::clock::watchdog::arm();
        let status = [(Status::GRPC_STATUS, "3"), (Status::GRPC_STATUS_DETAILS, "!")];
        let headers: HeaderMap = status.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
        let body = Full::from("x").with_trailers(std::future::ready(Some(Ok(headers.clone()))));
        let mut response = Response::new(Body::new(body));
        *response.headers_mut() = headers;
        let (head, body) = without_status_details(response).into_parts();
        assert!(Status::from_header_map(&head.headers).is_some());
        assert!(Status::from_header_map(body.collect().await.unwrap().trailers().unwrap()).is_some());
    }
}
