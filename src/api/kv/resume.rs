//! Decides whether a watch can continue from the revision of its client.

use hyper::header::HeaderName;

use super::{
    context::Context,
    problem::{Failure, bad_request, other_history},
    time,
};
use crate::{
    base::{error::ApiError, input::parse_time},
    service::KvService,
};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Event ID that replaces a revision of another history, which the store may reach before the client reconnects.
pub(super) const RESET_ID: &str = "reset";

/// The last revision that a client has.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResumePoint {
    pub(super) revision: i64,
    /// Time of the revision, in milliseconds since the Unix epoch. With `--keep-revision`, a restored store uses revisions again.
    millis: Option<u64>,
}

/// The reason why changes do not lead from the state of a client to that of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gap {
    Compacted,
    /// A jump to this revision has skipped that of the client.
    Skipped(i64),
    OtherHistory,
}

impl ResumePoint {
    /// Takes the parameters `since`, `since_time` and `at`. The header of a reconnecting `EventSource` replaces them.
    pub(super) async fn take(context: &mut Context<'_>) -> Result<Option<ResumePoint>, Failure> {
        let now = context.api.services.kv.unix_time();
        let parse = |text: &str| (!text.is_empty()).then(|| parse_time(text, now)).transpose();
        let millis = context.parameters.parsed("since_time", parse)?.flatten().map(|time| time.as_millis() as u64);
        if let Some(id) = context.headers().get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
            context.parameters.take("at");
            context.parameters.number("since", 0)?;
            return match id.to_str().map(str::parse) {
                Ok(Ok(revision @ 0..)) => Ok(Some(ResumePoint { revision, millis: None })),
                // No stamp matches, so even a stale watch is reset.
                _ if id == RESET_ID => Ok(Some(ResumePoint { revision: i64::MAX, millis: Some(0) })),
                _ => Err(bad_request("Last-Event-ID is not a revision. Send the id of the last event.")),
            };
        }
        let revision = match time::revision(context, "since", 0).await {
            // Revision 0 is compacted too, which each format reports in its own way.
            Err(failure) if time::is_compacted(&failure) => Some(0),
            Ok(None) if millis.is_some() => return Err(bad_request("The parameter 'since_time' needs 'since'.")),
            revision => revision?,
        };
        Ok(revision.map(|revision| ResumePoint { revision, millis }))
    }

    /// Returns the gap, if there is one. Unless `is_stale` is true, the member must have caught up with the leader.
    pub(super) fn gap(self, kv: &KvService, is_stale: bool) -> Option<Gap> {
        if let Some(jump) = kv.jump_over(self.revision) {
            return Some(Gap::Skipped(jump.to));
        }
        let is_ahead = self.revision > kv.revision();
        let stored_millis = || (!is_ahead).then(|| kv.stamps().of(self.revision)).flatten().map(|stamp| stamp.millis);
        let has_other_time = self.millis.is_some() && self.millis != stored_millis();
        if self.revision.saturating_add(i64::from(!has_other_time)) < kv.compact_revision() {
            Some(Gap::Compacted)
        } else {
            (has_other_time || (is_ahead && !is_stale)).then_some(Gap::OtherHistory)
        }
    }
}

impl Gap {
    pub(super) fn into_failure(self, kv: &KvService) -> Failure {
        match self {
            Gap::Compacted | Gap::Skipped(_) => ApiError::Compacted.into(),
            Gap::OtherHistory => other_history(kv.revision()),
        }
    }
}
