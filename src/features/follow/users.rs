//! Keeps users and roles equal to those of etcd.
//!
//! etcd's API shows roles and permissions, so a revocation arrives quickly. Only a snapshot has the passwords.

use std::{
    convert::Infallible,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::{Failure, Follower, source::Session};
use crate::{
    base::{
        proto::{
            etcdserverpb::AuthStatusResponse,
            revgatepb::{ImportedUsers, follow_request::Step},
        },
        sync::Mutex,
    },
    net::Backoff,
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
            if self.is_another_store().await {
                tracing::warn!("an etcd with another history refuses this member, keeping the users of the copy");
                sleep(LIST_INTERVAL).await;
                continue;
            }
            match self
                .propose_at(
                    users.auth_revision,
                    Step::Users(ImportedUsers { is_enabled: true, auth_revision: 0, ..users }),
                )
                .await
            {
                Ok(()) => tracing::warn!("enabled authentication, because etcd requires it: set --follow-user"),
                Err(error) => tracing::warn!(%error, "failed to enable authentication as on etcd, will retry"),
            }
        }
    }

    /// Returns true if etcd shows even without a login that it lacks the history of the copy.
    async fn is_another_store(&self) -> bool {
        let (source, revision) = (&self.link.source.without_login(), self.core.figures().revision());
        let mut is_foreign = false;
        for url in &self.link.endpoints {
            let header = async { source.connect(url).await.ok()?.public_header().await };
            let Ok(Some(header)) = timeout(self.link.probe_timeout, header).await else { continue };
            if header.revision >= revision
                && self.record().is_ok_and(|record| record.source_cluster_id == header.cluster_id)
            {
                return false;
            }
            is_foreign = true;
        }
        is_foreign
    }
}

/// The users of one connection to etcd.
pub(super) struct UserSync<'a> {
    follower: Follower<'a>,
    session: &'a Session,
    /// The status for which users and roles were last compared; `None` for etcd 3.4.
    listed: Mutex<Option<AuthStatusResponse>>,
    /// True after the first comparison on this connection.
    is_proven: AtomicBool,
    /// Signals that the passwords may be outdated.
    outdated: Notify,
}

impl<'a> UserSync<'a> {
    pub(super) fn new(follower: Follower<'a>, session: &'a Session) -> UserSync<'a> {
        UserSync {
            follower,
            session,
            listed: Mutex::default(),
            is_proven: AtomicBool::new(false),
            outdated: Notify::new(),
        }
    }

    /// Imports roles and permissions if they have changed.
    pub(super) async fn update(&self) -> Result<(), Failure> {
        let Follower { core, .. } = self.follower;
        if !timeout(core.request_timeout, self.import()).await.map_err(|_| "etcd does not list its users in time")?? {
            let snapshot = Box::pin(self.follower.download(self.session)).await?;
            self.follower.import_passwords(self.session, &snapshot).await?;
        }
        self.is_proven.store(true, Ordering::Relaxed);
        if !self.has_passwords() {
            self.outdated.notify_one();
        }
        Ok(())
    }

    /// Imports the listed users. Returns false if only a snapshot can show that they continue those of the copy.
    async fn import(&self) -> Result<bool, Failure> {
        let (auth, known) = (&self.follower.state()?.auth, self.follower.known_users().await?);
        let failed = |error| format!("cannot list etcd's users: {}", self.follower.link.explain(&error).reason);
        let status = self.session.auth_status().await.map_err(failed)?;
        let is_enabled = match status {
            Some(status) if status.auth_revision < known.source_revision => return Ok(false),
            Some(status) if status.enabled == auth.is_enabled() && *self.listed.lock() == Some(status) => {
                return Ok(true);
            }
            Some(status) => status.enabled,
            // While authentication is on, etcd 3.4 would log each such question as a failed login.
            None if auth.is_enabled() && self.is_proven.load(Ordering::Relaxed) => true,
            None => self.session.is_auth_enabled().await?,
        };
        let (users, roles) = self.session.users().await.map_err(failed)?;
        let auth_revision = status.map_or(0, |status| status.auth_revision);
        let users = ImportedUsers { is_enabled, auth_revision, has_passwords: false, users, roles };
        if auth.differs_from(&users) {
            // etcd may have changed during the listing, but not gone back.
            if self.session.auth_status().await.map_err(failed)?.is_some_and(|now| now.auth_revision < auth_revision) {
                return Ok(false);
            }
            let is_later = match status {
                Some(_) => auth_revision > known.source_revision,
                None => self.is_proven.load(Ordering::Relaxed) && !users.users.is_empty(),
            };
            let only_enables = is_enabled && !auth.differs_from(&ImportedUsers { is_enabled: false, ..users.clone() });
            if !is_later && !only_enables {
                return Ok(false);
            }
            self.follower.confirm(self.session).await?;
            self.follower.propose_at(known.own_revision, Step::Users(users)).await?;
        }
        *self.listed.lock() = status;
        Ok(true)
    }

    fn has_passwords(&self) -> bool {
        let copied = self.follower.record().ok().and_then(|record| record.password_revision);
        copied.is_some_and(|copied| self.listed.lock().is_none_or(|status| status.auth_revision <= copied))
    }

    /// Returns true if the copy has the current users and passwords of etcd. Lists them only for etcd 3.4.
    pub(super) async fn is_current(&self) -> Result<bool, Failure> {
        let Some(status) = self.session.auth_status().await? else {
            return Ok(self.import().await? && self.has_passwords());
        };
        Ok(status.enabled == self.follower.state()?.auth.is_enabled()
            && self.follower.record()?.password_revision == Some(status.auth_revision))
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
