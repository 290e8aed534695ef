//! Keeps users and roles equal to those of etcd.
//!
//! etcd's API shows roles and permissions, so a revocation arrives quickly. Only a snapshot has the passwords.

use std::{convert::Infallible, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{Failure, Follower, source::Session};
use crate::{
    client::Backoff,
    proto::{
        etcdserverpb::AuthStatusResponse,
        revgatepb::{ImportedUsers, follow_request::Step},
    },
};

/// Interval at which the leader asks for the auth revision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which the leader reads all users and roles of etcd 3.4, which does not report that revision.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which the copy is compared with a snapshot, in milliseconds.
const VERIFY_INTERVAL_MILLIS: u64 = 3_600_000;
/// Pauses after comparisons.
const VERIFY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(600));

impl Follower<'_> {
    /// Enables authentication when etcd refuses this member. The member cannot import that change, and the copy would
    /// stay open to all clients.
    pub(super) async fn protect_when_denied(&self) {
        loop {
            self.link.denied.notified().await;
            let Ok(users) = self.state().map(|state| state.auth.export()) else { continue };
            if users.is_enabled || !self.record().is_ok_and(|record| record.stop_reason.is_none()) {
                continue;
            }
            match self.propose_at(users.auth_revision, Step::Users(ImportedUsers { is_enabled: true, ..users })).await {
                Ok(()) => tracing::warn!("enabled authentication, because etcd requires it: set --follow-user"),
                Err(error) => tracing::warn!(%error, "failed to enable authentication as on etcd, will retry"),
            }
        }
    }
}

/// The users of one connection to etcd.
pub(super) struct UserSync<'a> {
    follower: Follower<'a>,
    session: &'a Session,
    /// The status for which users and roles were last compared; `None` for etcd 3.4.
    listed: Mutex<Option<AuthStatusResponse>>,
    /// Signals that the passwords may be outdated.
    outdated: Notify,
}

impl<'a> UserSync<'a> {
    pub(super) fn new(follower: Follower<'a>, session: &'a Session) -> UserSync<'a> {
        UserSync { follower, session, listed: Mutex::default(), outdated: Notify::new() }
    }

    /// Imports roles and permissions if they have changed. Returns true if the passwords are current too.
    pub(super) async fn update(&self) -> Result<bool, Failure> {
        let Follower { core, .. } = self.follower;
        timeout(core.request_timeout, self.import()).await.map_err(|_| "etcd does not list its users in time")??;
        let is_current = self.has_passwords();
        if !is_current {
            self.outdated.notify_one();
        }
        Ok(is_current)
    }

    async fn import(&self) -> Result<(), Failure> {
        let auth = &self.follower.state()?.auth;
        let failed = |error| format!("cannot list etcd's users: {}", self.follower.link.explain(&error).reason);
        let (before, status) = (auth.revision(), self.session.auth_status().await.map_err(failed)?);
        let copied = self.follower.record()?.password_revision;
        let is_known = |status: AuthStatusResponse| {
            status.enabled == auth.is_enabled()
                && (copied == Some(status.auth_revision) || *self.listed.lock() == Some(status))
        };
        if !status.is_some_and(is_known) {
            let is_enabled = match status {
                Some(status) => status.enabled,
                // While authentication is on, etcd 3.4 would log each such question as a failed login.
                None => auth.is_enabled() || self.session.is_auth_enabled().await?,
            };
            let (users, roles) = self.session.users().await.map_err(failed)?;
            let auth_revision = status.map_or(0, |status| status.auth_revision);
            let users = ImportedUsers { is_enabled, auth_revision, has_passwords: false, users, roles };
            if auth.differs_from(&users) {
                self.follower.propose_at(before, Step::Users(users)).await?;
            }
        }
        *self.listed.lock() = status;
        Ok(())
    }

    fn has_passwords(&self) -> bool {
        let copied = self.follower.record().ok().and_then(|record| record.password_revision);
        copied.is_some_and(|copied| self.listed.lock().is_none_or(|status| status.auth_revision <= copied))
    }

    pub(super) async fn keep_roles_current(&self) -> Result<Infallible, Failure> {
        loop {
            let interval = if self.listed.lock().is_some() { POLL_INTERVAL } else { LIST_INTERVAL };
            sleep(interval).await;
            // A change during the listing fails it. After a second failure, the import of keys must pause.
            if self.update().await.is_err() {
                self.update().await?;
            }
        }
    }

    /// Compares the copy with a snapshot when that is due, or when the passwords are outdated.
    pub(super) async fn keep_verified(&self) -> Infallible {
        let (core, mut backoff) = (self.follower.core, VERIFY_BACKOFF);
        loop {
            let verified = self.follower.record().ok().and_then(|record| record.equal_hash);
            let age = core.unix_millis().abs_diff(verified.map_or(0, |verified| verified.millis));
            if age < VERIFY_INTERVAL_MILLIS && self.has_passwords() {
                drop(timeout(Duration::from_millis(VERIFY_INTERVAL_MILLIS - age), self.outdated.notified()).await);
                continue;
            }
            match Box::pin(self.follower.verify(self.session)).await {
                Ok(()) => backoff = VERIFY_BACKOFF,
                Err(error) => tracing::warn!(%error, "failed to compare the copy with etcd, will retry"),
            }
            sleep(backoff.next_pause()).await;
        }
    }
}
