//! Errors of requests to a member.

use std::{io, time::Duration};

use serde::Deserialize;
use thiserror::Error;

use crate::{cli::output::terminal, net::tls::ClientTls};

#[derive(Debug, Error)]
pub(in crate::cli) enum WatchError {
    #[error("changes are only available from revision {0} on, because the history was compacted")]
    Compacted(i64),
    #[error("a restore has discarded the revisions after {from}, and the store has continued at revision {to}")]
    Skipped { from: i64, to: i64 },
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// An error of a request to a member. Texts of the member are escaped, because errors also appear in warnings.
#[derive(Debug, Error)]
pub(in crate::cli) enum ClientError {
    /// The flags are invalid.
    #[error("{0}")]
    Flags(String),
    /// The token file has become unreadable, perhaps only during its renewal.
    #[error("{0}")]
    Credentials(String),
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
    /// The member has ended a watch for this reason.
    #[error("the member canceled the watch: {}", terminal::line(.0))]
    Canceled(String),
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
}

/// The relevant part of an error response, or of an error in a stream.
#[derive(Debug, Deserialize)]
pub(in crate::cli) struct StatusBody {
    /// gRPC status code.
    #[serde(default)]
    pub(super) code: u8,
    /// Error message.
    #[serde(default)]
    pub(in crate::cli) message: String,
    /// The limit that the request has exceeded, and its flag.
    advice: Option<String>,
}

impl StatusBody {
    /// Returns the message with its advice.
    pub(super) fn into_text(self) -> String {
        self.advice.iter().fold(self.message, |text, advice| format!("{text}: {advice}"))
    }
}
