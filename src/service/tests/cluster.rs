//! The simulated members, and the checks of their state.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    clock::Clocks,
    history::History,
    network::{Endpoint, Network},
};
use crate::{
    base::{
        config::Settings,
        error::ApiError,
        metrics::{Detail, Metrics, Time},
        proto::etcdserverpb::{self as pb, watch_request::RequestUnion},
    },
    cluster::consensus::{
        Consensus, ConsensusOptions,
        pause::Pause,
        sim::{LogDisk, spawn},
    },
    features::follow::Link,
    service::{BackgroundTasks, Caller, Services, WatchOutput, WatchSession},
    store::{
        apply::{Applier, ReplicatedState, fixture},
        disk::{Disk, sim::SimDisk},
        members::{self, Members},
        mvcc::{FileScrub, KeyChange, buckets},
        wal::LogRecord,
    },
};

pub(super) const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const SYNC_TIME: Duration = Duration::from_millis(2);
/// Limit of the entries that wait for the disk of a member, in bytes: the backlog of a follower, and a few requests.
const UNSYNCED_BYTES_MAX: u64 = 35 << 20;

/// A deliberate defect that the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    EntriesNotSynced,
    VotesNotSynced,
    ReadsWithoutReadIndex,
    TermsNotCompared,
    AnnouncementsNotCovered,
    UnknownOutcomesRepeated,
    LeasesByWallClock,
}

/// Speed of the network and of the disks while there is no fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Conditions {
    pub(super) round_trip: Duration,
    pub(super) sync_time: Duration,
}

impl Conditions {
    pub(super) const FAST: Conditions = Conditions { round_trip: Duration::ZERO, sync_time: SYNC_TIME };
}

/// Settings that may differ between members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flags {
    pub(super) heartbeat_interval: Duration,
    pub(super) election_timeout: Duration,
    pub(super) request_bytes_max: usize,
}

impl Flags {
    pub(super) const DEFAULT: Flags = Flags {
        heartbeat_interval: Duration::from_millis(100),
        election_timeout: ELECTION_TIMEOUT,
        request_bytes_max: 2 << 20,
    };
}

/// The deletion of a key.
#[derive(Debug)]
pub(super) struct Deletion {
    pub(super) revision: i64,
    /// Time at which the deletion was first seen.
    pub(super) seen_at: Instant,
    /// Revisions of the running members at that time.
    pub(super) applied: BTreeMap<u64, i64>,
}

/// Returns the seeds that `REVGATE_SEEDS` selects, for example `7` or `1..1000`.
pub(crate) fn seeds() -> std::ops::RangeInclusive<u64> {
    let text = std::env::var("REVGATE_SEEDS").unwrap_or_else(|_| "1".into());
    let (first, last) = text.split_once("..").unwrap_or((&text, &text));
    first.parse().unwrap()..=last.parse().unwrap()
}

/// Runs a test in simulated time.
pub(crate) fn simulate<T: Send + 'static>(seed: u64, test: impl Future<Output = T> + Send + 'static) -> T {
    crate::base::clock::watchdog::arm();
    crate::cluster::consensus::sim::IS_SIMULATED.set(true);
    fastrand::seed(seed);
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let result = runtime.enable_time().start_paused(true).build().unwrap().block_on(async { spawn(test).await });
    result.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// A member from its start to its crash.
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) services: Services,
    pub(super) consensus: Consensus,
    pub(super) state: ReplicatedState,
    pub(super) metrics: Metrics,
    pub(super) sync_time: watch::Sender<Duration>,
    pub(super) pause: Pause,
    /// Index of the first entry that the start has loaded. A follower that lacks it needs a snapshot from this member.
    pub(super) first_loaded_index: u64,
    power: CancellationToken,
    /// Revision up to which the changes are recorded in the history.
    observed: Mutex<i64>,
    /// A watch of all keys, its first revision, and the background tasks.
    running: Mutex<Option<(WatchSession, i64, BackgroundTasks)>>,
}

impl Member {
    /// Publishes the name of this member, which a learner needs for its promotion.
    async fn announce(&self) {
        let name = self.id.to_string();
        while self.call(self.services.cluster.publish(&name, &[], None)).await.is_err() && !self.power.is_cancelled() {
            self.power.run_until_cancelled(sleep(ELECTION_TIMEOUT / 4)).await;
        }
    }

    /// Waits for a response, unless the member crashes first.
    pub(super) async fn call<T>(&self, call: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        let result = self.power.run_until_cancelled(Box::pin(call)).await;
        result.filter(|_| !self.power.is_cancelled()).unwrap_or(Err(ApiError::Stopped))
    }
}

pub(super) fn watch_all(services: &Services, start_revision: i64) -> WatchSession {
    let mut session = services.watch.open(Caller::root(), false, None);
    let create =
        pb::WatchCreateRequest { key: "\0".into(), range_end: "\0".into(), start_revision, ..Default::default() };
    session.handle(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    session
}

/// Ends a watch, and returns all its responses. Blocks the simulation, because the watch hub has its own threads.
pub(super) fn drain(session: &mut WatchSession) -> Vec<WatchOutput> {
    session.finish();
    let (mut outputs, started) = (Vec::new(), std::time::Instant::now());
    loop {
        match session.poll_next(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(output)) => outputs.push(output),
            Poll::Ready(None) => return outputs,
            Poll::Pending => std::thread::yield_now(),
        }
        assert!(started.elapsed() < Duration::from_secs(120), "the watch does not catch up");
    }
}

fn key_and_value(change: &KeyChange) -> (String, String) {
    [&change.kv.key, &change.kv.value].map(|bytes| String::from_utf8_lossy(bytes).into_owned()).into()
}

/// Further tasks of each member.
pub(super) trait Extension: Send + Sync {
    /// Runs before the member applies its first entry. Returns its link to a followed source.
    fn prepare(&self, state: &ReplicatedState, settings: &mut Settings) -> Option<Link>;
    fn start(&self, services: &Services, metrics: &Metrics, power: &CancellationToken);
}

pub(super) struct Cluster {
    /// The initial members have the ids from 1 to this number.
    pub(super) size: u64,
    /// Members that have a disk. Removed members keep running, and the network does not refuse them.
    pub(super) machines: Mutex<BTreeSet<u64>>,
    /// Removed members, each with the term of the first member that applied the removal.
    removed: Mutex<BTreeMap<u64, u64>>,
    /// Member into which a test has put a fault.
    pub(super) damaged: Mutex<Option<u64>>,
    /// Member whose next start uses `force_new_cluster`.
    pub(super) forced: Mutex<Option<u64>>,
    /// Settings of the members that start from now on.
    pub(super) flags: Mutex<Flags>,
    /// Size of the log segments of the members that start from now on.
    pub(super) segment_bytes: Mutex<u64>,
    disks: Mutex<BTreeMap<u64, SimDisk>>,
    pub(super) conditions: Mutex<Conditions>,
    pub(super) defect: Option<Defect>,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) clock: Arc<Clocks>,
    pub(super) history: Mutex<History>,
    /// Revision at which each key was created.
    pub(super) creations: Mutex<BTreeMap<String, i64>>,
    pub(super) deletions: Mutex<BTreeMap<String, Deletion>>,
    members: Mutex<BTreeMap<u64, Arc<Member>>>,
    extension: Option<Arc<dyn Extension>>,
    dir: TempDir,
}

impl Cluster {
    pub(super) async fn start(size: u64, defect: Option<Defect>) -> Arc<Cluster> {
        Cluster::start_in(Conditions::FAST, size, defect).await
    }

    pub(super) async fn start_in(conditions: Conditions, size: u64, defect: Option<Defect>) -> Arc<Cluster> {
        let cluster = Cluster::new(conditions, size, defect, None);
        cluster.repair().await;
        cluster
    }

    /// Creates a cluster without starting its members.
    pub(super) fn new(
        conditions: Conditions,
        size: u64,
        defect: Option<Defect>,
        extension: Option<Arc<dyn Extension>>,
    ) -> Arc<Cluster> {
        let follows_wall_clock = defect == Some(Defect::LeasesByWallClock);
        let cluster = Arc::new(Cluster {
            size,
            machines: Mutex::new((1..=size).collect()),
            removed: Mutex::default(),
            damaged: Mutex::default(),
            forced: Mutex::default(),
            flags: Mutex::new(Flags::DEFAULT),
            segment_bytes: Mutex::new(128 << 10),
            disks: Mutex::default(),
            conditions: Mutex::new(conditions),
            creations: Mutex::default(),
            defect,
            network: Arc::default(),
            clock: Clocks::new(follows_wall_clock),
            history: Mutex::default(),
            deletions: Mutex::default(),
            members: Mutex::default(),
            extension,
            dir: tempfile::tempdir().unwrap(),
        });
        cluster.network.lock().echoes_terms = defect == Some(Defect::TermsNotCompared);
        cluster.network.lock().hides_unknown_outcomes = defect == Some(Defect::UnknownOutcomesRepeated);
        cluster
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.machines.lock().iter().copied().collect()
    }

    pub(super) fn random_id(&self) -> u64 {
        fastrand::choice(self.ids()).unwrap()
    }

    pub(super) fn member(&self, id: u64) -> Option<Arc<Member>> {
        self.members.lock().get(&id).cloned()
    }

    pub(super) fn members(&self) -> Vec<Arc<Member>> {
        self.members.lock().values().cloned().collect()
    }

    pub(super) fn leader(&self) -> Option<Arc<Member>> {
        self.members().into_iter().find(|member| member.consensus.status().is_leader)
    }

    pub(super) fn data_dir(&self, id: u64) -> std::path::PathBuf {
        self.dir.path().join(id.to_string())
    }

    pub(super) fn disk(&self, id: u64) -> SimDisk {
        self.disks.lock().entry(id).or_default().clone()
    }

    fn options(&self, member_id: u64) -> ConsensusOptions {
        let Flags { heartbeat_interval, election_timeout, request_bytes_max } = *self.flags.lock();
        ConsensusOptions {
            member_id,
            cluster_id: fixture::CLUSTER_ID,
            force_new_cluster: self.forced.lock().take_if(|id| *id == member_id).is_some(),
            initial_voters: (1..=self.size).filter(|_| member_id <= self.size).collect(),
            wal_dir: self.dir.path().join(format!("{member_id}/wal")),
            heartbeat_interval,
            election_timeout,
            request_timeout: 7 * ELECTION_TIMEOUT,
            snapshot_count: 10_000,
            snapshot_catchup_entries: fastrand::u64(..20),
            wal_segment_bytes: *self.segment_bytes.lock(),
            wals_max: 1,
            request_bytes_max,
        }
    }

    fn stored_members(&self, local_id: u64, state: &ReplicatedState) -> Members {
        let initial = (1..=self.size).map(|id| members::Member {
            id,
            name: id.to_string(),
            peer_urls: vec![format!("http://m{id}:1")],
            ..Default::default()
        });
        let members = Members::new(fixture::CLUSTER_ID, local_id, initial.collect());
        let pairs = |bucket| state.store.bucket_pairs(bucket).unwrap();
        members.restore(&pairs(buckets::MEMBERS)).unwrap();
        members.restore_removed(&pairs(buckets::MEMBERS_REMOVED)).unwrap();
        members.restore_cluster(&pairs(buckets::CLUSTER)).unwrap();
        members
    }

    /// Starts a member unless it is running.
    pub(super) async fn restart(&self, id: u64) {
        if self.member(id).is_some() {
            return;
        }
        // With the system's clock, a busy host would cause findings about a slow disk or a slow apply.
        let metrics = Metrics::with(Time::new(|| Duration::ZERO), Detail::default());
        let (dir, mut config) = (self.data_dir(id), fixture::config(-1));
        config.data_dir.clone_from(&dir);
        config.peers.learners_max = 1;
        let disk: Arc<dyn Disk> = Arc::new(self.disk(id));
        disk.create_dir_all(&dir).unwrap();
        let mut state = fixture::open_state_with_clock(disk.clone(), &dir, self.clock.of(id), &metrics).unwrap();
        state.members = Arc::new(self.stored_members(id, &state));
        state.hub.run_in_lockstep();
        let link = self.extension.as_ref().and_then(|extension| extension.prepare(&state, &mut config));
        let pause = Pause::default();
        let (power, sync_time, revision) =
            (CancellationToken::new(), watch::Sender::new(self.conditions.lock().sync_time), state.store.revision());
        let skips_sync: fn(&LogRecord) -> bool = match self.defect {
            Some(Defect::EntriesNotSynced) => |record| matches!(record, LogRecord::Entry(_)),
            Some(Defect::VotesNotSynced) => |record| matches!(record, LogRecord::HardState(_)),
            _ => |_| false,
        };
        let disks = (disk, LogDisk { sync_time: sync_time.subscribe(), skips_sync, power: power.clone() });
        let transport = Arc::new(Endpoint { id, network: Arc::clone(&self.network), power: power.clone() });
        let engine = (state.store.clone(), Applier::new(state.clone(), &config, &metrics));
        let options = self.options(id);
        let first_loaded_index = state.store.durable_position().index.saturating_sub(options.snapshot_catchup_entries);
        let consensus = Consensus::start_simulated(options, transport, disks, engine, metrics.clone(), &pause)
            .await
            .expect("I4: the log matches the backend file");
        if self.defect == Some(Defect::AnnouncementsNotCovered) {
            consensus.forget_announcements();
        }
        let services = Services::new(&config, state.clone(), consensus.clone(), link, &metrics);
        self.extension.iter().for_each(|extension| extension.start(&services, &metrics, &power));

        let mut network = self.network.lock();
        let later_votes = network.votes.range((id, consensus.term() + 1)..(id + 1, 0));
        assert_eq!(later_votes.count(), 0, "I5: member {id} has lost a vote");
        network.members.insert(id, (services.peer.clone(), power.clone()));
        let running =
            Some((watch_all(&services, revision + 1), revision + 1, BackgroundTasks::start(&config, &services))).into();
        let member = Member {
            id,
            services,
            consensus,
            state,
            metrics,
            sync_time,
            pause,
            first_loaded_index,
            power,
            observed: revision.into(),
            running,
        };
        let member = Arc::new(member);
        self.members.lock().insert(id, Arc::clone(&member));
        if id > self.size {
            spawn(async move { member.announce().await });
        }
    }

    /// Cuts the power of a member, and checks the events that its watch has received.
    pub(super) async fn crash(&self, id: u64) {
        self.check();
        let Some(member) = self.members.lock().remove(&id) else { return };
        self.network.lock().members.remove(&id);
        let (mut session, mut next, _) = member.running.lock().take().unwrap();
        let mut has_ended = false;
        for output in drain(&mut session) {
            match output {
                WatchOutput::Control(response) => {
                    has_ended |= response.compact_revision > next || (response.canceled && response.created)
                }
                WatchOutput::Events { events, .. } => {
                    events.iter().filter(|event| event.record.revision.sub == 0).for_each(|event| {
                        next = member.state.store.next_change(next - 1);
                        assert_eq!(event.record.revision.main, next, "the watch of member {id} is out of order");
                        self.history.lock().observe(next, key_and_value(&event.record));
                        next += 1;
                    })
                }
            }
        }
        assert!(
            has_ended
                || session.failure().is_some()
                || member.state.store.next_change(next - 1) > member.state.store.revision(),
            "the watch of member {id} has missed {next}"
        );
        member.power.cancel();
        member.pause.end();
        member.state.hub.close();
        member.state.store.crash().unwrap();
        // The result does not matter, because the disk has failed.
        drop(member.consensus.shutdown().await);
        // Simulated time advances only after the remaining tasks of the member have released its files.
        sleep(Duration::from_millis(1)).await;
    }

    /// Stops a member, and never starts it again.
    pub(super) async fn destroy(&self, id: u64) {
        self.crash(id).await;
        self.machines.lock().remove(&id);
    }

    /// Drops all messages from and to a member.
    pub(super) fn isolate(&self, id: u64) {
        self.network.lock().cut.extend(self.ids().into_iter().flat_map(|other| [(id, other), (other, id)]));
    }

    /// Ends all faults, and starts all members.
    pub(super) async fn repair(&self) {
        let Conditions { round_trip, sync_time } = *self.conditions.lock();
        {
            let mut network = self.network.lock();
            (network.cut, network.refused, network.delays, network.rates, network.loss_percent) = Default::default();
            network.base_delay = round_trip / 2;
        }
        for member in self.members() {
            member.sync_time.send_replace(sync_time);
            *member.pause.apply_times.lock() = Default::default();
            member.consensus.set_disk_full(None);
            member.pause.end();
        }
        for id in self.ids() {
            self.disk(id).set_volume(None);
            Box::pin(self.restart(id)).await;
        }
    }

    /// Records the new changes of all members, and checks the invariants.
    pub(super) fn check(&self) {
        assert_eq!(self.network.lock().violations, [""; 0]);
        for member in self.members().into_iter().filter(|member| *self.damaged.lock() != Some(member.id)) {
            assert_eq!(member.consensus.failed().now_or_never(), None, "member {} has failed", member.id);
            let faults = member.state.store.faults();
            assert!(!faults.is_any(), "I17: false alarm: {:?} {:?}", faults.damage(), faults.difference());
            assert_eq!(member.metrics.log_reversions.get(), 0, "I17: false report of lost entries");
            assert!(
                member.consensus.unsynced_bytes() <= UNSYNCED_BYTES_MAX,
                "I9: the backlog of member {} is too large",
                member.id
            );
            self.check_removals(&member);
            let (store, mut observed) = (&member.state.store, member.observed.lock());
            assert!(store.revision() >= *observed, "I8: the revision of member {} has decreased", member.id);
            while *observed < store.revision() && !store.has_gaps() {
                let from = store.compact_revision().max(*observed + 1);
                for set in store.changes_since(from, usize::MAX, usize::MAX).unwrap() {
                    set.changes.iter().for_each(|change| self.record_lifetime(change));
                    self.history.lock().observe(set.revision, key_and_value(&set.changes[0]));
                    if let Some(jump) = store.jump_over(set.revision - 1) {
                        self.history.lock().skipped.insert(jump.to, jump.to - jump.from - 1);
                    }
                    *observed = set.revision;
                }
            }
        }
    }

    fn record_lifetime(&self, change: &KeyChange) {
        let (key, revision) = (String::from_utf8_lossy(&change.kv.key).into_owned(), change.revision.main);
        if !change.tombstone {
            self.creations.lock().entry(key).or_insert(revision);
            return;
        }
        self.deletions.lock().entry(key).or_insert_with(|| {
            let applied = self.members().iter().map(|member| (member.id, member.state.store.revision())).collect();
            Deletion { revision, seen_at: Instant::now(), applied }
        });
    }

    fn check_removals(&self, member: &Member) {
        let mut removed = self.removed.lock();
        for id in self.machines.lock().iter().filter(|id| member.state.members.is_removed(**id)) {
            removed.entry(*id).or_insert(member.consensus.term());
        }
        let is_elected_later =
            removed.get(&member.id).is_some_and(|term| member.consensus.elected_term() > Some(*term));
        assert!(!is_elected_later, "I6: member {} was elected after its removal", member.id);
    }

    /// Returns the running members that are not removed.
    pub(super) fn current_members(&self) -> Vec<Arc<Member>> {
        self.members().iter().for_each(|member| self.check_removals(member));
        self.members().into_iter().filter(|member| !self.removed.lock().contains_key(&member.id)).collect()
    }

    /// Lets the cluster run, and checks the invariants in short intervals.
    pub(super) async fn run_for(&self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            sleep((end - Instant::now()).min(Duration::from_millis(50))).await;
            self.check();
        }
    }

    /// Lets the cluster run until `find` returns a value. Panics if that takes longer than a few elections.
    pub(super) async fn run_until<T>(&self, what: &str, find: impl Fn() -> Option<T>) -> T {
        let Conditions { round_trip, sync_time } = *self.conditions.lock();
        self.run_within(10 * (ELECTION_TIMEOUT + round_trip + sync_time), what, find).await
    }

    /// Lets the cluster run until `find` returns a value. Panics after `limit`.
    pub(super) async fn run_within<T>(&self, limit: Duration, what: &str, find: impl Fn() -> Option<T>) -> T {
        let deadline = Instant::now() + limit;
        loop {
            if let Some(found) = find() {
                return found;
            }
            let statuses = || self.members().iter().map(|member| member.consensus.status()).collect::<Vec<_>>();
            assert!(Instant::now() < deadline, "timed out waiting until {what}: {:#?}", statuses());
            self.run_for(Duration::from_millis(10)).await;
        }
    }

    /// Lets the cluster run while a future makes progress. Returns `None` if it takes longer than `limit`.
    pub(super) async fn run_during<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            output = Box::pin(work) => Some(output),
            () = self.run_for(limit) => None,
        }
    }

    /// Waits until all running members follow the same leader and have applied its log. Returns the leader.
    pub(super) async fn settle(&self) -> Arc<Member> {
        self.run_until("all members have caught up", || self.followed_leader()).await
    }

    /// Returns the leader if all running members follow it and have applied its log.
    pub(super) fn followed_leader(&self) -> Option<Arc<Member>> {
        let is_followed = |leader: &Arc<Member>| {
            let wanted = (leader.id, leader.consensus.status().last_log_index);
            self.current_members()
                .iter()
                .map(|member| member.consensus.status())
                .all(|status| (status.leader, status.applied) == wanted)
        };
        self.leader().filter(is_followed)
    }

    /// Ends all faults, checks that the members have the same data, and stops them.
    pub(super) async fn finish(&self) {
        self.repair().await;
        let leader = self.settle().await;
        let content = |member: &Member| {
            let mut leases = member.state.lessor.ids();
            leases.sort_unstable();
            let (list, raft) = (member.state.members.list(), member.consensus.membership().unwrap());
            assert!(list.iter().map(|member| &member.id).eq(raft.members.keys()), "{list:?} differs from {raft:?}");
            assert_eq!(member.state.members.voters(), raft.voters);
            let (store, mut scrub) = (&member.state.store, FileScrub::new());
            while scrub.step(store, 1 << 20).expect("I17: false alarm").is_some() {}
            (store.hash_keys(0).unwrap(), store.newest_digest(), member.state.members.lineage(), leases, list)
        };
        self.current_members()
            .iter()
            .for_each(|member| assert_eq!(content(member), content(&leader), "I3: different data"));
        for id in self.ids() {
            self.crash(id).await;
        }
        self.history.lock().check();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The members and the network refer to each other.
        let members = std::mem::take(&mut self.network.lock().members);
        drop(members);
    }
}
