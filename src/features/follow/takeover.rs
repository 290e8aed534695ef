//! The part of a takeover that the leader does: it freezes etcd, imports the rest, and ends the following.
//!
//! The log decides between the two ends of an attempt. The cluster accepts writes only after `TakeOver`, and etcd is
//! thawed only after `Release`. Apply accepts one of the two, so both sides never accept writes together.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Failure, Follower, RETRY_PAUSE, users::UserSync};
use crate::{
    base::proto::{
        etcdserverpb::alarm_request::AlarmAction,
        revgatepb::{Takeover, follow_request::Step},
    },
    cluster::node::WorkKind,
    store::members::Following,
};

/// Time after which an attempt is given up. It is below the timeout of the writes that wait.
const HOLD_TIME_MAX: Duration = Duration::from_secs(5);
/// Interval at which the leader imports leases, and looks for a freeze that has arrived late.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

impl Follower<'_> {
    /// Ends each attempt to take over. In between, imports the leases, so that no older list can follow the last one.
    pub(super) async fn drive_takeover(&self) {
        let mut steps = self.core.members.follow.subscribe();
        loop {
            let is_due = |record: &Following| record.held_in_term.is_some() || record.must_thaw;
            let due = async {
                steps.wait_for(|record| record.as_ref().is_some_and(is_due)).await.map(|record| record.clone())
            };
            let record = tokio::select! {
                biased;
                record = due => record.ok().flatten(),
                () = self.keep_up() => None,
            };
            let Some(record) = record else { return };
            let ended = match record.held_in_term {
                Some(term) => self.end_attempt(record.attempt, term).await,
                None => self.end_release(record.attempt).await,
            };
            if let Err(error) = ended {
                tracing::warn!(%error, "failed to give the writes back to etcd, will retry");
                sleep(10 * RETRY_PAUSE).await;
            }
        }
    }

    async fn keep_up(&self) {
        loop {
            sleep(UPKEEP_INTERVAL).await;
            let session = self.link.session().await;
            let upkeep = async {
                let Some(record) = self.record().ok().filter(|record| record.held_in_term.is_none()) else {
                    return Ok(());
                };
                if record.attempt > 0 {
                    self.thaw(&session, record.attempt).await?;
                }
                let is_complete = record.stop_reason.is_none() && record.gaps_below.is_none();
                if is_complete { self.import_leases(&session).await } else { Ok(()) }
            };
            let outcome = tokio::select! { outcome = upkeep => outcome, () = self.link.lost(&session) => continue };
            if let Err(error) = outcome {
                tracing::warn!(%error, "failed to import the leases of etcd, will retry");
            }
        }
    }

    async fn end_attempt(&self, attempt: u32, term: u64) -> Result<(), Failure> {
        // An operator may have used etcd since another leader began the attempt.
        let outcome = match term == self.term {
            true => timeout(HOLD_TIME_MAX, self.take_over(attempt)).await.unwrap_or(Err("it took too long".into())),
            false => Err("the leader has changed".into()),
        };
        let Err(error) = outcome else { return Ok(()) };
        if self.follows() {
            tracing::warn!(%error, attempt, "giving up the takeover");
            *self.link.last_release.lock() = Some((attempt, error.to_string()));
            self.propose(Step::Release(attempt)).await?;
            // An abort may have thawed etcd before the alarm arrived.
            if let Ok(session) = timeout(self.link.probe_timeout, self.link.session()).await {
                self.thaw(&session, attempt).await?;
            }
        }
        Ok(())
    }

    async fn take_over(&self, attempt: u32) -> Result<(), Failure> {
        if self.core.members.follow.is_hold_aborted() {
            return Err("it was aborted".into());
        }
        let session = &self.link.session().await;
        // Another member may have begun the attempt.
        self.core.enter(WorkKind::TakeOver).await?;
        // The verification may have taken minutes.
        let (confirmed, alarms) = tokio::join!(self.confirm(session), session.alarms());
        confirmed.and_then(|()| self.check_alarms(&alarms?, attempt))?;
        self.record()?.held_in_term.ok_or("it was aborted")?;
        tracing::info!(step = %"freeze", attempt, "migration step");
        debug_assert!(!self.link.is_read_only, "a read-only member never freezes etcd");
        session.alarm(AlarmAction::Activate, self.freeze(attempt)).await?;
        tracing::info!(step = %"import", attempt, "migration step");
        let revision = session.header().await?.revision;
        self.reach(revision).await?;
        let users = UserSync::new(*self, session);
        let alarms = async { Ok(session.alarms().await?) };
        let (has_passwords, (), (), alarms) =
            tokio::try_join!(users.is_current(), self.import_leases(session), self.import_compaction(session), alarms)?;
        if !has_passwords {
            return Err("the users of etcd have changed".into());
        }
        if !alarms.contains(&self.freeze(attempt)) {
            return Err("the alarm on etcd was disarmed".into());
        }
        self.check_alarms(&alarms, attempt)?;
        let (is_frozen, header) = tokio::try_join!(session.refuses_writes(), session.header())?;
        if !is_frozen || header.revision != revision {
            return Err("etcd accepts writes in spite of the alarm".into());
        }
        tracing::info!(step = %"take_over", attempt, revision, "migration step");
        Ok(self.propose(Step::TakeOver(Takeover { attempt, revision })).await?)
    }

    async fn end_release(&self, attempt: u32) -> Result<(), Failure> {
        self.thaw(&self.link.session().await, attempt).await?;
        tracing::info!(attempt, "etcd accepts writes again");
        Ok(self.propose(Step::Thawed(attempt)).await?)
    }
}
