//! The connection of one member to etcd: selects an endpoint, checks that it belongs to the followed cluster, and
//! notices when it fails.

use std::{
    path::PathBuf,
    sync::atomic::{AtomicI64, AtomicU64, Ordering},
    time::Duration,
};

use tokio::{
    sync::{Mutex, Notify, watch},
    time::{Instant, sleep, timeout},
};

use super::source::{Session, Source, SourceError, is_frozen_by_another};
use crate::{
    base::{
        config::{FollowConfig, Settings},
        proto::etcdserverpb::AlarmMember,
    },
    net::Dial,
    store::members::Members,
};

/// Interval at which a member asks etcd for its revision, even without reads.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which a member lists the alarms of etcd. Each list is an entry in etcd's log.
const ALARMS_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which an endpoint that does not respond is given up, in election timeouts.
const PROBE_ELECTION_TIMEOUTS: u32 = 3;
/// Pause after all endpoints have failed.
const CONNECT_PAUSE: Duration = Duration::from_millis(200);

/// The reason why a member has no connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outage {
    pub(super) reason: String,
    /// True if an endpoint belongs to another cluster, or if another cluster has frozen it.
    pub(super) is_foreign: bool,
    /// The evidence that an endpoint has the followed cluster id, but another history.
    pub(super) difference: Option<String>,
}

impl From<String> for Outage {
    fn from(reason: String) -> Outage {
        Outage { reason, is_foreign: false, difference: None }
    }
}

/// The connection to etcd, and the settings of following.
#[derive(Debug)]
pub(crate) struct Link {
    pub(super) source: Source,
    pub(super) endpoints: Vec<String>,
    pub(super) is_read_only: bool,
    /// Path for a snapshot of etcd. Its lock admits one snapshot at a time.
    pub(super) snapshot_path: Mutex<PathBuf>,
    /// The last failure of the leader's tasks on this member.
    pub(super) problem: crate::base::sync::Mutex<Option<String>>,
    /// The last attempt to take over that this member has given up, with the reason.
    pub(super) last_release: crate::base::sync::Mutex<Option<(u32, String)>>,
    /// The alarms of etcd in its last list.
    pub(super) alarms: crate::base::sync::Mutex<Vec<AlarmMember>>,
    /// Alarms of etcd that this member has disarmed during a thaw, and must raise again.
    pub(super) suspended_alarms: Mutex<Vec<AlarmMember>>,
    /// After the takeover, the evidence that etcd accepts writes again.
    pub(super) ended_freeze: crate::base::sync::Mutex<Option<String>>,
    /// The revision at which the copy is behind etcd, and the time since when.
    behind: crate::base::sync::Mutex<Option<(i64, Instant)>>,
    pub(super) probe_timeout: Duration,
    /// Signals each time that etcd refuses the credentials of this member.
    pub(super) denied: Notify,
    state: watch::Sender<Result<Session, Outage>>,
    /// Newest revision that etcd has reported; 0 before the first.
    source_revision: AtomicI64,
    /// Number of requests for the revision that have begun.
    requests: AtomicU64,
    /// Number and result of the last successful request. Locked during a request.
    last_response: Mutex<(u64, i64)>,
}

impl Link {
    pub(crate) fn new(settings: &Settings, config: &FollowConfig, dial: Dial, snapshot_path: PathBuf) -> Link {
        Link {
            source: Source::new(config, dial),
            endpoints: config.endpoints.clone(),
            is_read_only: config.is_read_only,
            snapshot_path: Mutex::new(snapshot_path),
            problem: crate::base::sync::Mutex::default(),
            last_release: crate::base::sync::Mutex::default(),
            probe_timeout: PROBE_ELECTION_TIMEOUTS * settings.election_timeout.max(Duration::from_secs(1)),
            alarms: crate::base::sync::Mutex::default(),
            suspended_alarms: Mutex::default(),
            ended_freeze: crate::base::sync::Mutex::default(),
            behind: crate::base::sync::Mutex::default(),
            denied: Notify::new(),
            state: watch::Sender::new(Err(Outage::from("connecting to etcd".to_owned()))),
            source_revision: AtomicI64::new(0),
            requests: AtomicU64::new(0),
            last_response: Mutex::default(),
        }
    }

    pub(super) fn is_up(&self) -> bool {
        self.state.borrow().is_ok()
    }

    pub(super) fn outage(&self) -> Option<Outage> {
        self.state.borrow().as_ref().err().cloned()
    }

    pub(super) fn source_revision(&self) -> Option<i64> {
        Some(self.source_revision.load(Ordering::Relaxed)).filter(|revision| *revision > 0)
    }

    /// Records the revision of the copy if it is behind etcd.
    pub(super) fn set_behind(&self, revision: Option<i64>) {
        let mut behind = self.behind.lock();
        if behind.map(|(known, _)| known) != revision {
            *behind = revision.map(|revision| (revision, Instant::now()));
        }
    }

    /// Returns the time for which the copy has been behind etcd without importing a revision.
    pub(super) fn stalled_for(&self) -> Duration {
        self.behind.lock().map(|(_, since)| since.elapsed()).unwrap_or_default()
    }

    /// Waits until no endpoint works, and one has another history. Returns the evidence.
    pub(super) async fn difference(&self) -> String {
        let mut state = self.state.subscribe();
        loop {
            if let Err(Outage { difference: Some(what), .. }) = &*state.borrow_and_update() {
                return what.clone();
            }
            drop(state.changed().await);
        }
    }

    /// Waits for a connection.
    pub(super) async fn session(&self) -> Session {
        let mut state = self.state.subscribe();
        loop {
            if let Ok(session) = &*state.borrow_and_update() {
                return session.clone();
            }
            // `self` holds the sender.
            drop(state.changed().await);
        }
    }

    /// Waits until a connection is given up.
    pub(super) async fn lost(&self, session: &Session) {
        drop(self.state.subscribe().wait_for(|state| !state.as_ref().is_ok_and(|current| current.is(session))).await);
    }

    /// Gives up a connection, unless it is already replaced.
    pub(super) fn fail(&self, session: &Session, error: &dyn std::fmt::Display) {
        self.state.send_if_modified(|state| {
            let is_current = state.as_ref().is_ok_and(|current| current.is(session));
            if is_current {
                tracing::warn!(endpoint = session.url(), %error, "lost the connection to etcd");
                *state = Err(format!("{}: {error}", session.url()).into());
            }
            is_current
        });
    }

    pub(super) fn close(&self) {
        drop(self.state.send_replace(Err("the cluster has taken over".to_owned().into())));
    }

    /// Returns a revision that etcd had after this call began. Concurrent callers share one request, and wait while
    /// there is no connection.
    pub(super) async fn revision(&self, members: &Members) -> i64 {
        let begun = self.requests.load(Ordering::SeqCst);
        let mut last = self.last_response.lock().await;
        while last.0 <= begun {
            let session = self.session().await;
            let number = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
            match self.probe(members, &session).await {
                Ok(revision) => *last = (number, revision),
                Err(outage) => self.fail(&session, &outage.reason),
            }
        }
        last.1
    }

    /// Keeps a connection to one of the endpoints. `prove` checks the history behind each new one.
    pub(super) async fn maintain<F>(&self, members: &Members, prove: impl Fn(Session) -> F)
    where
        F: Future<Output = Result<(), Outage>>,
    {
        // Members start at different endpoints, to spread their reads.
        let mut next = members.local_id() as usize % self.endpoints.len().max(1);
        loop {
            let mut outages = Vec::new();
            for _ in 0..self.endpoints.len() {
                let url = &self.endpoints[next];
                next = (next + 1) % self.endpoints.len();
                let connected = async {
                    let session = self.source.connect(url).await.map_err(|error| self.explain(&error))?;
                    self.probe(members, &session).await?;
                    prove(session.clone()).await?;
                    self.check_freeze(members, &session).await.map(|()| session)
                };
                match connected.await {
                    Ok(session) => {
                        outages.clear();
                        self.keep(members, session).await;
                    }
                    Err(outage) => outages.push(Outage { reason: format!("{url}: {}", outage.reason), ..outage }),
                }
            }
            if outages.len() == self.endpoints.len() {
                let reasons = Vec::from_iter(outages.iter().map(|outage| outage.reason.as_str()));
                let reason = format!("cannot use etcd: {}", reasons.join("; "));
                let is_foreign = outages.iter().any(|outage| outage.is_foreign);
                let outage =
                    Outage { reason, is_foreign, difference: outages.into_iter().find_map(|outage| outage.difference) };
                if self.state.send_replace(Err(outage.clone())).err().as_ref() != Some(&outage) {
                    tracing::warn!(reason = outage.reason, "etcd is unreachable, will retry");
                }
                // Each proof makes etcd count its keys.
                sleep(if outage.difference.is_some() { ALARMS_INTERVAL } else { CONNECT_PAUSE }).await;
            }
        }
    }

    /// Offers a connection until it fails.
    async fn keep(&self, members: &Members, session: Session) {
        tracing::info!(endpoint = session.url(), "connected to etcd");
        drop(self.state.send_replace(Ok(session.clone())));
        // Not canceled when the connection is lost, so that a flapping endpoint causes no busy loop.
        sleep(CONNECT_PAUSE / 4).await;
        let probes = async {
            loop {
                sleep(PROBE_INTERVAL).await;
                self.revision(members).await;
            }
        };
        let freezes = async {
            loop {
                sleep(ALARMS_INTERVAL).await;
                if let Err(Outage { reason, is_foreign: true, .. }) = self.check_freeze(members, &session).await {
                    return self.fail(&session, &reason);
                }
            }
        };
        tokio::select! { () = self.lost(&session) => {}, () = probes => {}, () = freezes => {} }
    }

    /// Checks that no other cluster has taken over. etcd would still answer reads, with outdated data.
    async fn check_freeze(&self, members: &Members, session: &Session) -> Result<(), Outage> {
        let alarms = timeout(self.probe_timeout, session.alarms()).await.map_err(|_| "no response".to_owned())?;
        let alarms = alarms.map_err(|error| self.explain(&error))?;
        self.alarms.lock().clone_from(&alarms);
        if is_frozen_by_another(&alarms, members.follow.get().map(|record| record.freeze_base)) {
            let reason = "another cluster of revgate has frozen it to take over, so it may lack later writes: use that \
                          cluster, or restore its backup";
            return Err(Outage { reason: reason.into(), is_foreign: true, difference: None });
        }
        Ok(())
    }

    /// Returns the revision of etcd, after a check of its cluster id.
    async fn probe(&self, members: &Members, session: &Session) -> Result<i64, Outage> {
        let header = timeout(self.probe_timeout, session.header()).await.map_err(|_| "no response".to_owned())?;
        let header = header.map_err(|error| self.explain(&error))?;
        let followed = members.follow.get().map(|record| record.source_cluster_id);
        if let Some(followed) = followed.filter(|followed| *followed != header.cluster_id) {
            let reason = format!(
                "it belongs to cluster {:x}, but this is a copy of cluster {followed:x}: correct --follow, or see \
                 docs/moving-from-etcd.md#if-following-stops",
                header.cluster_id
            );
            return Err(Outage { reason, is_foreign: true, difference: None });
        }
        self.source_revision.store(header.revision, Ordering::Relaxed);
        Ok(header.revision)
    }

    /// Adds advice to an error, and signals a denial.
    pub(super) fn explain(&self, error: &SourceError) -> Outage {
        if !error.is_denial() {
            return error.to_string().into();
        }
        self.denied.notify_waiters();
        format!("{error}: name a user with the role root in --follow-user, or in the certificate").into()
    }
}
