//! Runs on small disks. Checks the invariants of `docs/internals/space.md` at each step, and then the way out.
//!
//! The seed selects the events. The threads of the log and of the data file keep their own timing, so a run may not
//! repeat exactly.

use std::{
    collections::{BTreeMap, BTreeSet},
    panic::{catch_unwind, resume_unwind},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    cluster::{Cluster, Member, seeds, simulate},
    stack::{Stack, follow},
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest},
    },
    cluster::{consensus::sim::spawn, node::Mode},
    service::Caller,
    store::disk::sim::Volume,
};

const VOLUME_BYTES: u64 = 32 << 20;
const SEGMENT_BYTES: u64 = 2 << 20;
/// Smallest reserve of a data file.
const RESERVE_BYTES: u64 = 1 << 20;
const WRITERS: usize = 6;
const STEP: Duration = Duration::from_millis(10);
const STEPS_PER_COMMIT: u32 = 10;
/// The disks count as full after this time without an accepted put.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// Limit of a wait, in simulated and in real time.
const WAIT_MAX: Duration = Duration::from_secs(40);

/// The cause of the full disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scenario {
    /// Only the store fills equal disks.
    Store,
    /// Another program takes all free space, again and again.
    OtherProgram,
    /// The cluster follows an etcd that has space.
    Following,
    /// A member returns, and needs a snapshot that does not fit.
    Snapshot,
}

impl Scenario {
    fn of(seed: u64) -> Scenario {
        [Scenario::Snapshot, Scenario::Store, Scenario::OtherProgram, Scenario::Following][seed as usize % 4]
    }
}

/// The puts of all writers.
struct Puts {
    /// Size of each acknowledged value, by key.
    accepted: BTreeMap<String, usize>,
    accepted_at: Instant,
    errors: Vec<(String, ApiError)>,
}

struct Run {
    scenario: Scenario,
    cluster: Arc<Cluster>,
    stack: Arc<Stack>,
    puts: Arc<Mutex<Puts>>,
    steps: u32,
    /// Members whose reserve was complete, and that have applied no delete since.
    with_reserve: BTreeSet<u64>,
    has_deleted: bool,
}

async fn write(cluster: Arc<Cluster>, puts: Arc<Mutex<Puts>>, bytes_max: usize, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let Some(member) = cluster.member(cluster.random_id()) else {
            sleep(STEP).await;
            continue;
        };
        // Random names spread a range of keys over the whole file.
        let (key, bytes) = (format!("data/{:016x}", fastrand::u64(..)), fastrand::usize(bytes_max / 4..=bytes_max));
        let filler = if bytes % 2 == 0 { "v".repeat(bytes) } else { super::episodes::noise(bytes) };
        match member.put(&key, &(key.clone() + &filler)).await {
            Ok(_) => {
                let mut puts = puts.lock();
                puts.accepted.insert(key, bytes);
                puts.accepted_at = Instant::now();
            }
            Err(error) => {
                puts.lock().errors.push((key, error));
                sleep(10 * STEP).await;
            }
        }
    }
}

/// Returns the value of `revgate_disk_missing_bytes`.
fn missing_bytes(member: &Member) -> u64 {
    let text = String::from_utf8(member.metrics.render().unwrap()).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix("revgate_disk_missing_bytes "));
    value.map_or(0, |value| value.parse().unwrap())
}

impl Run {
    async fn start(scenario: Scenario) -> Run {
        let follows = scenario == Scenario::Following;
        let (cluster, stack) =
            Stack::start(move |_, settings| settings.follow = follow(false).filter(|_| follows)).await;
        *cluster.segment_bytes.lock() = SEGMENT_BYTES;
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        cluster.repair().await;
        for member in cluster.members() {
            cluster.reach_mode(&member, if follows { Mode::Following } else { Mode::Serving }).await;
        }
        cluster.settle().await;
        let is_hidden = scenario != Scenario::Snapshot && fastrand::u8(..3) == 0;
        for id in cluster.ids() {
            cluster.disk(id).set_volume(Some(Volume { root: cluster.data_dir(id), bytes: VOLUME_BYTES, is_hidden }));
        }
        let puts = Puts { accepted: BTreeMap::new(), accepted_at: Instant::now(), errors: Vec::new() };
        let puts = Arc::new(Mutex::new(puts));
        Run { scenario, cluster, stack, puts, steps: 0, with_reserve: BTreeSet::new(), has_deleted: false }
    }

    fn volume(&self, id: u64) -> Volume {
        self.cluster.disk(id).volume().unwrap()
    }

    fn resize(&self, id: u64, bytes: u64) {
        self.cluster.disk(id).set_volume(Some(Volume { bytes, ..self.volume(id) }));
    }

    /// Lets the cluster run for a moment, and checks the invariants.
    async fn step(&mut self) {
        self.cluster.run_for(STEP).await;
        self.steps += 1;
        for member in self.cluster.members() {
            self.check_invariants(&member);
            if self.steps.is_multiple_of(STEPS_PER_COMMIT) {
                member.state.store.flush(Box::new(drop));
            }
        }
    }

    fn check_invariants(&mut self, member: &Member) {
        let (id, store) = (member.id, &member.state.store);
        // Another thread may commit between these calls. In this order, the commit cannot count twice.
        let in_use_bytes = store.db_size_in_use_bytes();
        let (unwritten_bytes, free_bytes) =
            (store.unwritten_bytes(), store.db_size_bytes().saturating_sub(in_use_bytes));
        if self.with_reserve.contains(&id) {
            assert!(free_bytes >= RESERVE_BYTES, "S2: member {id} has only {free_bytes} bytes of its reserve");
        } else if free_bytes >= RESERVE_BYTES && !self.has_deleted {
            self.with_reserve.insert(id);
        }
        let kept_bytes = if self.with_reserve.contains(&id) { RESERVE_BYTES } else { 0 };
        assert!(
            unwritten_bytes + kept_bytes <= free_bytes + self.volume(id).free_bytes(),
            "S1: member {id} has applied {unwritten_bytes} bytes that its file cannot store beside the reserve"
        );
    }

    /// Takes steps until a condition holds. The threads of the engine need real time.
    async fn until(&mut self, what: &str, mut condition: impl FnMut(&Run) -> bool) {
        let (began, really_began) = (Instant::now(), std::time::Instant::now());
        while !condition(self) {
            let states = || {
                let state = |member: &Arc<Member>| {
                    (member.consensus.status(), member.consensus.disk_full_reason(), missing_bytes(member))
                };
                Vec::from_iter(self.cluster.members().iter().map(state))
            };
            let is_late = began.elapsed() > WAIT_MAX && really_began.elapsed() > WAIT_MAX;
            assert!(!is_late, "timed out waiting until {what}: {:#?}", states());
            self.step().await;
        }
    }

    /// Takes steps until a task has ended, and returns its result.
    async fn during<T: Send + 'static>(&mut self, what: &str, work: impl Future<Output = T> + Send + 'static) -> T {
        let task = spawn(work);
        self.until(what, |_| task.is_finished()).await;
        task.await.unwrap_or_else(|error| resume_unwind(error.into_panic()))
    }

    fn accepted_bytes(&self) -> u64 {
        self.puts.lock().accepted.values().sum::<usize>() as u64
    }

    /// Writes until the disks are full.
    async fn fill(&mut self) {
        let (stop, bytes_max) = (CancellationToken::new(), fastrand::choice([60_000, 200_000, 900_000]).unwrap());
        let writer = || spawn(write(self.cluster.clone(), self.puts.clone(), bytes_max, stop.clone()));
        let writers = [(); WRITERS].map(|()| writer());
        let turning_bytes = fastrand::u64(VOLUME_BYTES / 4..VOLUME_BYTES / 2);
        while self.puts.lock().accepted_at.elapsed() < QUIET_TIME {
            self.step().await;
            self.inject(self.accepted_bytes() > turning_bytes).await;
        }
        stop.cancel();
        self.until("all puts have a response", |_| writers.iter().all(|writer| writer.is_finished())).await;
        assert!(self.accepted_bytes() > turning_bytes, "only {} bytes were accepted", self.accepted_bytes());
    }

    /// Injects the events of one step. The event of the scenario begins once the disks `are_half_full`.
    async fn inject(&mut self, are_half_full: bool) {
        let (cluster, id) = (Arc::clone(&self.cluster), self.cluster.random_id());
        match self.scenario {
            Scenario::OtherProgram if are_half_full => {
                cluster.ids().into_iter().for_each(|id| self.resize(id, self.volume(id).used_bytes()));
            }
            Scenario::Snapshot if are_half_full => cluster.crash(1).await,
            Scenario::Store if fastrand::u8(..100) == 0 => {
                cluster.crash(id).await;
                Box::pin(cluster.restart(id)).await;
            }
            _ => {}
        }
        let Some(member) = cluster.member(id) else { return };
        match fastrand::u8(..100) {
            0..3 => member.state.store.defragment(Box::new(drop)),
            3 if self.scenario != Scenario::Following && member.consensus.status().is_leader => {
                spawn(async move { member.consensus.resign("test").await });
            }
            _ => {}
        }
    }

    /// Checks that each put has succeeded, or was refused without reaching etcd.
    fn check_followed_puts(&self) {
        for (key, error) in &self.puts.lock().errors {
            let is_written = self.stack.source.member.state.store.mod_revision(key.as_bytes()).is_some();
            assert!(matches!(error, ApiError::DiskFull(_)) && !is_written, "S3: {error}, on etcd: {is_written}");
        }
    }

    /// Starts the absent member, which must keep its data and name the space that lets it recover.
    async fn return_to_a_purged_log(&mut self) {
        for member in self.cluster.members() {
            self.during("the log is purged", async move { member.consensus.purge_log().await }).await;
        }
        Box::pin(self.cluster.restart(1)).await;
        let member = self.cluster.member(1).unwrap();
        let revision = member.state.store.revision();
        self.until("the member names the missing space", |_| missing_bytes(&member) > 0).await;
        assert!(member.consensus.disk_full_reason().is_some() && member.state.store.revision() >= revision);
        // The log may give up some space in the meantime, and take it back.
        self.resize(1, VOLUME_BYTES + missing_bytes(&member) + 2 * SEGMENT_BYTES);
        self.until("the member has the snapshot", |_| member.metrics.snapshots_installed.get() > 0).await;
    }

    /// Waits until all members have caught up. A member that is beyond the leader's log gets the space that it names for
    /// a snapshot, and no other member gets any.
    async fn catch_up(&mut self) {
        let has_caught_up = |run: &Run| {
            for member in run.cluster.members() {
                if missing_bytes(&member) > 0 && run.may_need_a_snapshot(&member) {
                    run.resize(member.id, run.volume(member.id).bytes + missing_bytes(&member));
                }
            }
            run.cluster.followed_leader().is_some()
        };
        self.until("all members have caught up", has_caught_up).await;
    }

    /// Returns true if a member waits for a snapshot for a documented reason: a full disk keeps only one segment for it,
    /// and a leader that has restarted has only `--snapshot-catchup-entries` of its older entries.
    fn may_need_a_snapshot(&self, member: &Member) -> bool {
        let is_waiting =
            member.consensus.disk_full_reason().is_some_and(|reason| reason.contains("a snapshot of the leader"));
        let last_index = member.consensus.status().last_log_index;
        let lacks_unloaded = self.cluster.leader().is_some_and(|leader| last_index < leader.first_loaded_index);
        is_waiting && (lacks_unloaded || self.missed_bytes(member) > SEGMENT_BYTES)
    }

    /// Returns the size of the acknowledged values that a member lacks.
    fn missed_bytes(&self, member: &Member) -> u64 {
        let puts = self.puts.lock();
        let missed = puts.accepted.iter().filter(|(key, _)| member.state.store.mod_revision(key.as_bytes()).is_none());
        missed.map(|(_, bytes)| *bytes as u64).sum()
    }

    /// Deletes a tenth of the data, and compacts.
    async fn delete_and_compact(&mut self) {
        (self.with_reserve, self.has_deleted) = (BTreeSet::new(), true);
        let (total_bytes, mut bytes) = (self.accepted_bytes() as usize, 0);
        let is_kept = |(_, size): &(&String, &usize)| {
            let before = bytes;
            bytes += **size;
            before >= total_bytes / 10
        };
        let end = self.puts.lock().accepted.iter().find(is_kept).map(|(key, _)| key.clone()).unwrap();
        self.puts.lock().accepted.retain(|key, _| *key >= end);
        let member = self.cluster.settle().await;
        let free = async move {
            let delete = DeleteRangeRequest { key: "data/".into(), range_end: end.into(), prev_kv: false };
            let deleted = member.services.kv.delete_range(&Caller::default(), delete).await?;
            let revision = deleted.response.header.unwrap().revision;
            member.services.kv.compact(&Caller::default(), CompactionRequest { revision, physical: false }).await
        };
        self.during("the delete and the compaction have ended", free).await.expect("the way out is open");
    }

    /// Waits until each member accepts a put, and has all acknowledged ones.
    async fn expect_writes(&mut self) {
        for member in self.cluster.members() {
            let writer = Arc::clone(&member);
            let put = async move {
                while writer.put("probe", &fastrand::u64(..).to_string()).await.is_err() {
                    sleep(10 * STEP).await;
                }
            };
            self.during(&format!("member {} accepts a put", member.id), put).await;
            let is_lost = |key: &&String| member.state.store.mod_revision(key.as_bytes()).is_none();
            assert_eq!(self.puts.lock().accepted.keys().find(is_lost), None);
        }
    }
}

async fn run(scenario: Scenario) {
    let mut run = Run::start(scenario).await;
    run.fill().await;
    match scenario {
        Scenario::Store => run.catch_up().await,
        Scenario::Following => run.check_followed_puts(),
        Scenario::Snapshot => run.return_to_a_purged_log().await,
        // The way out is certain only for space that the store has taken. The members must say what else they need.
        Scenario::OtherProgram => {
            let is_served = |run: &Run| {
                let members = run.cluster.members();
                for member in &members {
                    run.resize(member.id, run.volume(member.id).bytes + missing_bytes(member));
                }
                members.iter().all(|member| missing_bytes(member) == 0)
            };
            run.until("no member lacks space for the log of its leader", is_served).await;
        }
    }
    run.delete_and_compact().await;
    if scenario == Scenario::OtherProgram {
        let has_compacted = |member: &Arc<Member>| {
            let store = &member.state.store;
            store.compact_revision() > 0 && store.unwritten_bytes() == 0 && store.compaction().is_none()
        };
        run.until("all members have compacted", |run| run.cluster.members().iter().all(has_compacted)).await;
        run.cluster.ids().into_iter().for_each(|id| run.resize(id, VOLUME_BYTES));
    }
    run.expect_writes().await;
    run.cluster.finish().await;
}

#[test]
#[ignore = "takes seconds for each seed: .ci/run simulation"]
fn small_disks_keep_the_way_out_open() {
    let fails = |seed: &u64| catch_unwind(|| simulate(*seed, run(Scenario::of(*seed)))).is_err();
    let failed: Vec<u64> = seeds().filter(fails).take(5).collect();
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}
