//! Ends a stream with its OIDC token. Otherwise, an account that the issuer has deleted could read forever.
//!
//! Clients of etcd resume after the last revision that they have seen, which may be compacted if a watch is quiet. Their
//! streams therefore end with a progress notification, shortly before the token does.

use std::{task::Context, time::Duration};

use tokio::time::{Interval, MissedTickBehavior, interval};

use super::{NO_WATCH_ID, permissions::PermittedWatches};
use crate::{
    base::error::{ApiError, Code},
    cluster::node::{Caller, Core},
    store::watch::{Delivery, WatchStream},
};

/// Interval at which an idle stream checks its token.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time before the end of a token in which its stream ends with progress.
const LAST_PROGRESS_TIME: Duration = Duration::from_secs(3);

pub(super) struct TokenGuard {
    checks: Interval,
    was_valid: bool,
    /// True if the client uses etcd's protocol.
    pub(super) needs_progress: bool,
    is_expiring: bool,
    has_sent_progress: bool,
}

impl TokenGuard {
    /// Returns `None` for other credentials.
    pub(super) fn new(core: &Core, caller: &Caller) -> Option<Box<TokenGuard>> {
        caller.token.as_ref().filter(|token| core.is_oidc(token))?;
        let (mut checks, was_valid) = (interval(CHECK_INTERVAL), core.identify(caller).is_ok());
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // A client that returns with the same token must not spin.
        checks.reset();
        Some(Box::new(TokenGuard {
            checks,
            was_valid,
            needs_progress: false,
            is_expiring: false,
            has_sent_progress: false,
        }))
    }

    /// Returns the error that ends the stream now. Clients resume after it, but would give up a canceled watch.
    pub(super) fn check(
        &mut self,
        context: &mut Context<'_>,
        (core, caller): (&Core, &Caller),
        watches: &mut PermittedWatches,
        stream: &WatchStream,
    ) -> Option<ApiError> {
        while self.checks.poll_tick(context).is_ready() {
            let token = core
                .oidc()
                .zip(caller.token.as_ref())
                .filter(|_| self.needs_progress && self.was_valid && core.has_authentication());
            if !self.is_expiring && token.is_some_and(|(oidc, token)| oidc.ends_within(token, LAST_PROGRESS_TIME)) {
                self.is_expiring = true;
                stream.request_progress();
            }
        }
        let is_valid = match core.identify(caller) {
            Err(error) if error.code() == Code::Unavailable => return Some(error),
            Err(error) => {
                watches.revocation = Some(Box::new(error));
                false
            }
            Ok(_) => true,
        };
        self.was_valid |= is_valid || !watches.is_empty();
        let has_ended = self.was_valid && !(is_valid && watches.take_revoked(core, caller).is_empty());
        (has_ended || self.has_sent_progress).then_some(ApiError::TokenEnded)
    }

    pub(super) fn record(&mut self, delivery: &Delivery) {
        self.has_sent_progress |=
            self.is_expiring && matches!(delivery, Delivery::Progress { watch_id: NO_WATCH_ID, .. });
    }
}
