//! The gRPC client for the etcd that a cluster follows.
//!
//! A [`Session`] is one connection, and never connects again by itself. The caller thus knows that each call reaches the
//! etcd that it has checked. No call is repeated, except after a refusal that a login removes.

mod calls;
mod fragments;
mod session;
mod status;

use thiserror::Error;

pub(crate) use self::{
    calls::{freeze_alarm, is_freeze, is_frozen_by_another},
    session::{Session, Source},
};
use crate::base::error::ApiError;

/// A failed call.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub(crate) enum SourceError {
    /// etcd has not received the request.
    #[error("{0}")]
    NotSent(String),
    /// etcd has refused the name or the password, and has not executed the request.
    #[error("cannot log in as {0}: {error}", error = ApiError::AuthFailed)]
    LoginRefused(String),
    /// etcd may have executed the request.
    #[error("{0}")]
    Unknown(String),
    /// etcd has responded with an error.
    #[error("{0}")]
    Refused(ApiError),
}

impl SourceError {
    /// Returns true if etcd has refused the credentials, which proves that its authentication is enabled.
    pub(crate) fn is_denial(&self) -> bool {
        use ApiError::{CredentialsMissing, PermissionDenied};
        matches!(self, SourceError::LoginRefused(_) | SourceError::Refused(CredentialsMissing | PermissionDenied))
    }
}
