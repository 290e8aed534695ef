//! Logs HTTP/2 requests that the `h2` crate resets before they reach the server.
//!
//! The crate has no option to accept a request whose `:authority` is no host, and reports it only in a debug event.

use std::{
    fmt,
    time::{Duration, Instant},
};

use tracing::{Event, Level, Subscriber, field::Field};
use tracing_subscriber::{Layer, layer::Context};

use crate::base::sync::Mutex;

/// Target of the events. The log filter must enable its debug level.
pub(in crate::server) const TARGET: &str = "h2::server";
/// Shortest time between two warnings, so that clients cannot flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum length of the cause in a warning, in characters. The cause quotes the client's header.
const CAUSE_CHARS_MAX: usize = 256;

/// A layer that replaces the debug events of `h2::server` by warnings about malformed requests.
#[derive(Debug, Default)]
pub(in crate::server) struct MalformedRequests {
    warned_at: Mutex<Option<Instant>>,
}

impl MalformedRequests {
    fn is_warning_due(&self) -> bool {
        let mut warned_at = self.warned_at.lock();
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }
}

impl<S: Subscriber> Layer<S> for MalformedRequests {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if event.metadata().target() != TARGET || *event.metadata().level() != Level::DEBUG {
            return true;
        }
        let mut message = String::new();
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| message = format!("{value:?}"));
        if let Some(cause) = message.strip_prefix("malformed headers: ").filter(|_| self.is_warning_due()) {
            let cause: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
            let advice = cause.contains("authority").then_some(
                "upgrade the client, or set its authority to a host name, such as grpc.default_authority=localhost",
            );
            tracing::warn!(cause, advice, "reset a malformed HTTP/2 request");
        }
        false
    }
}
