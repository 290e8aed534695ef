//! Errors of requests to a member.

use std::{io, time::Duration};

use serde::Deserialize;
use thiserror::Error;

use crate::{api::ClientTls, cli::output::terminal, error::Code};

/// An error of a request to a member. Texts of the member are escaped, because errors also appear in warnings.
#[derive(Debug, Error)]
pub(in crate::cli) enum ClientError {
    /// The flags are invalid.
    #[error("{0}")]
    Flags(String),
    /// The connection to the member failed.
    #[error("{authority} cannot be reached: {source}. Is the member running? --endpoint selects another address")]
    Unreachable {
        /// Host and port of the member.
        authority: String,
        source: io::Error,
    },
    /// The client and the member do not agree on TLS.
    #[error("the connection to {authority} failed: {problem}")]
    Tls {
        /// Host and port of the member.
        authority: String,
        /// Cause, with the file or the option to correct.
        problem: String,
    },
    /// The HTTP exchange failed.
    #[error("the connection to the member failed: {0}")]
    Http(#[from] hyper::Error),
    /// A WebSocket broke, or its member fell silent.
    #[error("the connection to the member failed: {0}")]
    Socket(String),
    /// The member responded with an error status.
    #[error("the member responded with status {status}: {}", terminal::line(.message))]
    Refused {
        /// HTTP status of the response.
        status: u16,
        /// Error message of the member.
        message: String,
    },
    /// The response could not be decoded.
    #[error("the member sent an invalid response: {}", terminal::line(.0))]
    InvalidResponse(String),
    /// The member did not respond in time.
    #[error("{authority} did not respond for {timeout:?}; --command-timeout sets this limit")]
    TimedOut {
        /// Host and port of the member.
        authority: String,
        /// Time that the client has waited.
        timeout: Duration,
    },
}

impl From<serde_json::Error> for ClientError {
    fn from(error: serde_json::Error) -> ClientError {
        ClientError::InvalidResponse(error.to_string())
    }
}

impl ClientError {
    /// Replaces the error of a connection with its explanation, if TLS or the lack of it is the cause.
    pub(super) fn explained(self, authority: &str, tls: Option<&ClientTls>) -> ClientError {
        let problem = match (&self, tls) {
            (ClientError::Unreachable { source, .. }, Some(tls)) => tls.explain(source),
            (ClientError::Http(error), Some(tls)) => tls.explain(error),
            (ClientError::Http(error), None) if error.is_parse() => {
                Some("the response is not HTTP/1.1: if the port uses TLS, use https://".to_owned())
            }
            _ => None,
        };
        problem.map_or(self, |problem| ClientError::Tls { authority: authority.to_owned(), problem })
    }

    /// Returns true if the same request may succeed later or at another member.
    pub(in crate::cli) fn is_transient(&self) -> bool {
        match self {
            ClientError::Unreachable { .. }
            | ClientError::Tls { .. }
            | ClientError::Http(_)
            | ClientError::Socket(_)
            | ClientError::TimedOut { .. } => true,
            ClientError::Refused { status, .. } => *status >= 500 || self.is_overload(),
            ClientError::Flags(_) | ClientError::InvalidResponse(_) => false,
        }
    }

    /// Returns true if the member refused the request with this text. etcd's API has no codes for single errors.
    pub(in crate::cli) fn mentions(&self, text: &str) -> bool {
        matches!(self, ClientError::Refused { message, .. } if message.contains(text))
    }

    /// Returns true if the token is invalid or missing. It is missing after a login that was interrupted.
    pub(super) fn needs_login(&self) -> bool {
        matches!(self, ClientError::Refused { status: 401, .. })
            || self.mentions("revision of auth store is old")
            || self.mentions("user name is empty")
    }

    /// Returns true if the revision of a read is compacted.
    pub(in crate::cli) fn is_compacted(&self) -> bool {
        self.mentions("has been compacted")
    }

    /// Returns true if the store no longer has the revision of a later page, after a compaction or a restore.
    pub(in crate::cli) fn has_lost_revision(&self) -> bool {
        self.is_compacted() || self.mentions("is a future revision")
    }

    pub(in crate::cli) fn has_reason(&self, reason: crate::error::Reason) -> bool {
        matches!(self, ClientError::Refused { message, .. } if reason.is_in(message))
    }

    /// Returns true if the member responds, but cannot accept the request at the moment.
    pub(super) fn is_overload(&self) -> bool {
        match self {
            ClientError::Refused { status: 429, message } => !is_permanent_limit(message),
            ClientError::Refused { status, .. } => *status == 503,
            _ => false,
        }
    }
}

/// Returns true for the errors that have the status code of overload, but do not end by waiting.
fn is_permanent_limit(message: &str) -> bool {
    message.contains("database space exceeded") || message.contains("larger than max")
}

/// The relevant part of an error response, or of an error in a stream.
#[derive(Debug, Deserialize)]
pub(in crate::cli) struct StatusBody {
    /// gRPC status code.
    #[serde(default)]
    code: u8,
    /// Error message.
    #[serde(default)]
    pub(in crate::cli) message: String,
    /// The limit that the request has exceeded, and its flag.
    pub(super) advice: Option<String>,
}

impl StatusBody {
    /// Returns true if the member ended the stream because it is stopping or overloaded. While etcd stops, its gateway
    /// also sends the code `Canceled`.
    pub(super) fn is_interruption(&self) -> bool {
        [Code::Unavailable, Code::Canceled].iter().any(|code| code.number() == self.code)
            || self.code == Code::ResourceExhausted.number() && !is_permanent_limit(&self.message)
    }
}
