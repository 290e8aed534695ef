//! The tasks of the leader, which keep the copy equal to etcd. They keep no state outside the log, so any leader can
//! continue.

use std::{convert::Infallible, future::pending, sync::OnceLock, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::{
    Failure, Follower, RETRY_PAUSE,
    import::{EarlyWatch, RevisionTooLarge},
    link::Link,
    proof::Depth,
    source::Session,
    users::UserSync,
};
use crate::{
    base::proto::revgatepb::follow_request::Step,
    cluster::node::{Core, Mode, WorkKind},
    net::Backoff,
};

/// Interval at which the leader asks etcd for compactions.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Lag from which on the time of an import no longer counts as the time of the change.
const DATED_LAG_MAX: Duration = Duration::from_secs(3);
/// Interval at which the leader checks if the copy has reached a revision of etcd.
const LAG_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Pauses after failed copies. Each of them downloads a snapshot.
const COPY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// Pauses after failed imports. Clients wait for the import, so they stay short.
const IMPORT_BACKOFF: Backoff = Backoff::new(RETRY_PAUSE, POLL_INTERVAL);
/// Time without bytes after which a watch that is behind is opened again.
const WATCH_SILENCE_MAX: Duration = Duration::from_secs(20);
/// Pause after a revision that is too large. Each attempt makes etcd send it again.
const TOO_LARGE_PAUSE: Duration = Duration::from_secs(60);
/// Longest time for which a leader keeps its role while it cannot reach etcd.
const UNLINKED_TIME_MAX: Duration = Duration::from_secs(300);

/// Imports from etcd whenever this member leads.
pub(super) async fn run(core: &Core, link: &Link) {
    struct Dating<'a>(&'a Core);
    impl Drop for Dating<'_> {
        fn drop(&mut self) {
            self.0.consensus.timekeeper().set_late_from(None);
        }
    }
    let _until_the_takeover = Dating(core);
    core.consensus.timekeeper().set_late_from(Some(Duration::ZERO));
    tokio::join!(lead(core, link), resign_while_unlinked(core, link));
}

/// Passes on the leadership if etcd is unreachable, because another member may reach it. The time doubles, so that an
/// outage of etcd does not move the leadership all the time.
async fn resign_while_unlinked(core: &Core, link: &Link) {
    loop {
        let mut backoff = Backoff::new(2 * link.probe_timeout, UNLINKED_TIME_MAX);
        let mut limit = backoff.next_pause();
        let mut leadership = core.consensus.leadership();
        let resign = async {
            while leadership.wait_for(Option::is_some).await.is_ok() {
                sleep(limit).await;
                if !core.members.is_alone() && core.consensus.status().is_leader && !core.members.follow.is_stopped() {
                    core.consensus.resign("the member cannot reach etcd").await;
                    limit = backoff.next_pause();
                }
            }
        };
        let session = tokio::select! { session = link.session() => session, () = resign => return };
        link.lost(&session).await;
    }
}

async fn lead(core: &Core, link: &Link) {
    let mut leadership = core.consensus.leadership();
    loop {
        let term = *leadership.borrow_and_update();
        let lead = async {
            let Some(term) = term else { return pending().await };
            let follower = Follower { core, link, term };
            tokio::join!(
                Box::pin(follower.follow()),
                Box::pin(follower.drive_takeover()),
                Box::pin(follower.protect_when_denied()),
                Box::pin(follower.stop_when_replaced())
            );
        };
        tokio::select! {
            () = lead => {}
            changed = leadership.changed() => if changed.is_err() { return },
        }
        link.problem.lock().take();
    }
}

/// Passes on the leadership of a member without `--follow`, because it could import nothing.
pub(super) async fn give_way(core: &Core) {
    tracing::error!("this cluster follows an etcd, but this member lacks --follow: it serves only serializable reads");
    let mut leadership = core.consensus.leadership();
    while leadership.wait_for(Option::is_some).await.is_ok() {
        if !core.members.is_alone() {
            core.consensus.resign("the member lacks --follow").await;
        }
        sleep(core.request_timeout).await;
    }
}

impl Follower<'_> {
    async fn follow(&self) {
        let (mut backoff, mut copy_backoff, mut early) = (IMPORT_BACKOFF, COPY_BACKOFF, None);
        while !self.core.members.follow.is_stopped() {
            let (session, began) = (self.link.session().await, Instant::now());
            let events = OnceLock::new();
            let lost = async {
                self.link.lost(&session).await;
                // On a slow link, a large revision can delay the probes. A new watch would begin it again.
                if let Some(events) = events.get() {
                    Session::silent_for(events, POLL_INTERVAL).await;
                }
            };
            let outcome = tokio::select! {
                outcome = Box::pin(self.follow_until_copy(&session, &events, early.take())) => outcome,
                // The link reports this.
                () = lost => continue,
            };
            drop(events);
            if let Err(error) = outcome {
                self.report(&session, &error);
                if began.elapsed() > POLL_INTERVAL {
                    backoff = IMPORT_BACKOFF;
                }
                let pause = if error.is::<RevisionTooLarge>() { TOO_LARGE_PAUSE } else { backoff.next_pause() };
                drop(timeout(pause, self.link.lost(&session)).await);
            } else if let Err(error) = Box::pin(self.copy(&session)).await.map(|watch| early = watch) {
                // A copy has its own connection, and outlasts an election of etcd.
                self.report(&session, &error);
                sleep(copy_backoff.next_pause()).await;
            } else {
                copy_backoff = COPY_BACKOFF;
                self.link.problem.lock().take();
            }
        }
    }

    /// Stops the following when the only etcd that this leader finds has another history.
    async fn stop_when_replaced(&self) {
        while !self.core.members.follow.is_stopped() {
            drop(self.stop(&self.link.difference().await).await);
            sleep(POLL_INTERVAL).await;
        }
    }

    fn report(&self, session: &Session, error: &Failure) {
        let problem = error.to_string();
        if self.link.problem.lock().replace(problem.clone()).as_ref() != Some(&problem) {
            tracing::warn!(endpoint = session.url(), error = problem, "failed to follow etcd");
        }
    }

    /// Follows etcd, and puts the connection of the watch into `events`. Returns when a copy is needed.
    async fn follow_until_copy(
        &self,
        session: &Session,
        events: &OnceLock<Session>,
        early: Option<EarlyWatch>,
    ) -> Result<(), Failure> {
        // A new leader learns only now that the following has stopped, or ended.
        self.core.consensus.catch_up().await?;
        if !self.follows() {
            return pending().await;
        }
        self.core.enter(WorkKind::Import).await?;
        self.core.reach_min_level().await?;
        if let Mode::AwaitingCopy | Mode::Copying = self.core.mode() {
            return Ok(());
        }
        // On the shared connection, a large revision would delay probes and renewals.
        let (connected, responses) = match early.filter(|early| early.session.is(session)) {
            Some(early) => (early.events, Some(early.responses)),
            None => (self.link.source.connect(session.url()).await?, None),
        };
        let events = events.get_or_init(|| connected);
        if !self.prove(events, Depth::Thorough).await? && responses.is_none() {
            return Ok(());
        }
        // Data must not arrive before the permissions for it.
        let users = UserSync::new(*self, session);
        users.update().await?;
        tokio::select! {
            outcome = self.import(session, events, responses) => outcome,
            () = self.stalled(events) => Err("the watch on etcd delivers nothing".into()),
            Err(error) = users.keep_roles_current() => Err(error),
            never = users.keep_verified() => match never {},
            Err(error) = self.keep_checking(session) => Err(error),
        }
    }

    /// Waits until the copy is behind, and its watch delivers nothing.
    async fn stalled(&self, events: &Session) {
        loop {
            events.silent_for(WATCH_SILENCE_MAX).await;
            let is_downloading = self.link.snapshot_path.try_lock().is_err();
            if self.link.stalled_for() >= WATCH_SILENCE_MAX && !is_downloading {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Follows the compactions of etcd, and notices if its revision has gone back or the copy is behind.
    async fn keep_checking(&self, session: &Session) -> Result<Infallible, Failure> {
        loop {
            let (own, asked_at) = (self.core.figures().revision(), self.core.clock().monotonic());
            let revision = self.link.revision(&self.core.members).await;
            if revision < own && self.follows() {
                self.prove(session, Depth::Brief).await?;
            }
            let reach = async {
                while self.core.figures().revision() < revision {
                    sleep(LAG_POLL_INTERVAL).await;
                }
                self.core.consensus.timekeeper().set_late_from(Some(asked_at + DATED_LAG_MAX));
            };
            self.import_compaction(session).await?;
            _ = tokio::join!(timeout(POLL_INTERVAL, reach), sleep(POLL_INTERVAL));
            self.link.problem.lock().take();
        }
    }

    /// Compacts as far as etcd has, if the copy has that revision.
    pub(super) async fn import_compaction(&self, session: &Session) -> Result<(), Failure> {
        let store = self.core.figures();
        let asked = timeout(self.core.request_timeout, session.compaction_after(store.compact_revision()));
        match asked.await.map_err(|_| "etcd does not report its compaction")?? {
            Some(revision) if revision <= store.revision() => {
                self.confirm(session).await?;
                self.compact(revision).await
            }
            _ => Ok(()),
        }
    }

    /// Compacts, unless another task has done so.
    pub(super) async fn compact(&self, revision: i64) -> Result<(), Failure> {
        let is_done = || self.core.figures().compact_revision() >= revision;
        if !is_done() {
            self.propose(Step::Compact(revision)).await.or_else(|error| if is_done() { Ok(()) } else { Err(error) })?;
        }
        Ok(())
    }
}
