//! The backup after the mistakes of an operator: wrong clocks, second clusters, clones, drills and different flags.
//!
//! Every restore must equal the model of production, or be refused. What no mistake makes ambiguous must not be refused.

mod everyday;
mod site;

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    panic::{catch_unwind, resume_unwind},
    path::Path,
    sync::atomic::Ordering,
    time::Duration,
};

use tokio::time::{Instant, sleep};

use self::site::{Site, copy};
use super::{
    cluster::{seeds, simulate},
    stack,
};
use crate::{
    base::{config::BackupConfig, proto::etcdserverpb as pb},
    features::backup::{
        BackupError, Identities, Reader, Target, Timeline,
        tests::{
            faulty_store::FaultyStore,
            state::{RestoredState, restore_into},
        },
    },
    service::Caller,
};

const EVENTS_PER_RUN: usize = 6;
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// Time in which every running store writes a marker. Commands wait for it, but cannot in a simulation.
const SETTLING_TIME: Duration = Duration::from_secs(33);
const SHORT_RETENTION: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mistake {
    SecondCluster,
    Drill,
    WrongClock,
    FailingUploads,
    Clone,
    OtherFlags,
    SmallClockErrors,
    Suspend,
    AbandonedRestore,
    EmptyStart,
}

/// The mistakes that leave no doubt about the state of production, except for seconds around a change.
const EVERYDAY: [Mistake; 4] =
    [Mistake::SmallClockErrors, Mistake::Suspend, Mistake::AbandonedRestore, Mistake::EmptyStart];

const SERIOUS: [Mistake; 6] = [
    Mistake::SecondCluster,
    Mistake::Drill,
    Mistake::WrongClock,
    Mistake::FailingUploads,
    Mistake::Clone,
    Mistake::OtherFlags,
];

/// The state of production at a true time.
#[derive(Clone, Debug)]
struct Probe {
    millis: u64,
    revision: i64,
    pairs: BTreeMap<String, String>,
}

struct World {
    began: Instant,
    bucket: FaultyStore,
    config: BackupConfig,
    production: Site,
    others: Vec<Site>,
    probes: Vec<Probe>,
    /// The first probe that the history of production still has.
    uncompacted: usize,
    made: Vec<Mistake>,
    /// The largest small error of a clock so far, with the time in which members notice it.
    clock_error: Duration,
    /// Probes that are far from all changes.
    quiet: Vec<Probe>,
    /// Revisions that an abandoned store has used too.
    reused: Vec<RangeInclusive<i64>>,
}

fn pairs_of(state: &RestoredState) -> BTreeMap<String, String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    state.pairs.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect()
}

fn pick<T: Clone>(items: &[T]) -> T {
    items[fastrand::usize(..items.len())].clone()
}

impl World {
    async fn start(size: u64, config: BackupConfig) -> World {
        let (began, mut bucket) = (Instant::now(), FaultyStore::default());
        bucket.epoch = Some((began, EPOCH));
        let production = Site::new(size, &bucket, &config, EPOCH);
        production.start().await;
        sleep(Duration::from_secs(1)).await;
        let (others, probes, uncompacted, made, clock_error, quiet, reused) = Default::default();
        let mut world =
            World { began, bucket, config, production, others, probes, uncompacted, made, clock_error, quiet, reused };
        world.write().await;
        sleep(Duration::from_secs(2)).await;
        world
    }

    fn now(&self) -> Duration {
        EPOCH + self.began.elapsed() + *self.bucket.slept.lock()
    }

    fn note(&self, what: impl std::fmt::Debug) {
        if std::env::var_os("REVGATE_SHOW_EVENTS").is_some() {
            println!("{}: {what:?}", self.now().as_millis());
        }
    }

    fn last(&self) -> Probe {
        self.probes.last().unwrap().clone()
    }

    async fn write(&mut self) {
        for _ in 0..fastrand::usize(1..4) {
            let (key, value) = (fastrand::u8(..5).to_string(), self.probes.len().to_string());
            let revision = self.production.put(&key, &value).await;
            self.note(("revision", revision));
            let mut pairs = self.probes.last().map(|probe| probe.pairs.clone()).unwrap_or_default();
            pairs.insert(key, value);
            sleep(Duration::from_millis(fastrand::u64(20..1_500))).await;
            self.probes.push(Probe { millis: self.now().as_millis() as u64, revision, pairs });
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Reads the backup on another thread, because a reader has its own runtime.
    fn read<T: Send>(&self, work: impl FnOnce(&Reader) -> T + Send) -> T {
        let (mut identities, file, now) = (Identities::default(), tempfile::NamedTempFile::new().unwrap(), self.now());
        std::fs::write(&file, stack::IDENTITY).unwrap();
        identities.add_file(file.path()).unwrap();
        let read = || work(&self.bucket.reader_with(identities, now));
        std::thread::scope(|scope| scope.spawn(read).join()).unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn restore_into(
        &self,
        dir: &Path,
        timeline: Option<Timeline>,
        target: Target,
    ) -> Result<RestoredState, BackupError> {
        let result = self.read(|reader| restore_into(dir, reader, timeline, target));
        self.note((timeline, target, result.as_ref().map(|state| &state.rebuilt)));
        result
    }

    fn restore(&self, timeline: Option<Timeline>, target: Target) -> Result<RestoredState, BackupError> {
        self.restore_into(tempfile::tempdir().unwrap().path(), timeline, target)
    }

    fn restored_site(&self, config: &BackupConfig, target: Target) -> Option<Site> {
        let (dir, site) = (tempfile::tempdir().unwrap(), Site::new(1, &self.bucket, config, self.now()));
        let state = self.restore_into(dir.path(), None, target).ok()?;
        let jump = if fastrand::bool() {
            crate::store::mvcc::JumpPlan::Bump(1_000)
        } else {
            crate::store::mvcc::JumpPlan::Keep
        };
        site.adopt(dir.path(), &state.rebuilt, jump);
        Some(site)
    }

    /// Does something that operators may do.
    async fn operate(&mut self) {
        let (cluster, event) = (self.production.cluster.clone(), fastrand::u8(..8));
        self.note(("event", event));
        match event {
            0 => cluster.crash(cluster.random_id()).await,
            1 => self.production.stop().await,
            2 => self.lead_with(cluster.random_id()).await,
            3 => {
                sleep(Duration::from_secs(fastrand::u64(..40))).await;
                self.probes.push(Probe { millis: self.now().as_millis() as u64, ..self.last() });
                sleep(Duration::from_millis(20)).await;
            }
            4 => drop(cluster.leader().unwrap().grant_for(Duration::from_secs(10)).await),
            5 => {
                sleep(Duration::from_secs(3)).await;
                let (leader, revision) = (cluster.leader().unwrap(), self.last().revision);
                // A gap is no concern of this simulation.
                if leader.metrics.backup_revision.get() == revision && leader.metrics.backup_lag.get() == 0.0 {
                    let request = pb::CompactionRequest { revision, physical: false };
                    drop(leader.services.kv.compact(&Caller::default(), request).await);
                    self.uncompacted = self.probes.len();
                }
            }
            6 if !self.is_ambiguous() => {
                sleep(Duration::from_secs(5)).await;
                self.production.stop().await;
                let restored = self.restored_site(&self.config, Target::Newest);
                self.production = restored.expect("refused without ambiguity: the newest state");
                self.uncompacted = self.probes.len();
                self.production.start().await;
                sleep(Duration::from_secs(1)).await;
            }
            _ => {}
        }
    }

    async fn lead_with(&self, id: u64) {
        self.production.start().await;
        if let Some(leader) = self.production.cluster.leader().filter(|leader| leader.id != id) {
            drop(leader.consensus.transfer_leadership(id).await);
        }
    }

    async fn make(&mut self, mistake: Mistake) {
        let (cluster, mut config) = (self.production.cluster.clone(), self.config.clone());
        config.retention = pick(&[SHORT_RETENTION, config.retention]);
        config.recipients.retain(|_| fastrand::bool());
        // Only one member makes mistakes, because a wrong majority cannot be noticed.
        let id = cluster.size;
        self.note((mistake, &config));
        self.made.push(mistake);
        match mistake {
            Mistake::WrongClock => {
                let error_secs = pick(&[0, 600, -600, 30 * 86_400, -30 * 86_400]);
                self.set_clock(error_secs).await;
                self.lead_with(id).await;
            }
            Mistake::FailingUploads => self.bucket.faults.lock().refused = pick(&[100, 100, 30, 0]),
            Mistake::OtherFlags => {
                // A single member may shorten its retention.
                config.retention = if cluster.size == 1 { self.config.retention } else { config.retention };
                self.production.setup.config.lock().insert(id, config);
                cluster.crash(id).await;
                self.lead_with(id).await;
            }
            Mistake::SecondCluster | Mistake::Drill | Mistake::Clone => self.start_other(mistake, &config).await,
            Mistake::SmallClockErrors => self.shift_clocks().await,
            Mistake::Suspend => self.suspend().await,
            Mistake::AbandonedRestore | Mistake::EmptyStart => self.replace_for_a_while(mistake).await,
        }
    }

    async fn set_clock(&self, error_secs: i64) {
        let (id, restarts) = (self.production.cluster.size, fastrand::bool());
        self.note(("clock", error_secs, restarts));
        if restarts {
            self.production.cluster.crash(id).await;
        }
        self.production.set_clock(id, error_secs * 1_000);
    }

    /// Ends the mistakes that stop the uploads of production.
    async fn resume_uploads(&self) {
        let id = self.production.cluster.size;
        let had_faults = std::mem::take(&mut self.bucket.faults.lock().refused) > 0;
        let before = self.production.setup.config.lock().insert(id, self.config.clone());
        if before.as_ref() != Some(&self.config) {
            self.production.cluster.crash(id).await;
        }
        self.production.start().await;
        sleep(Duration::from_secs(if had_faults { 65 } else { 3 })).await;
    }

    async fn start_other(&mut self, mistake: Mistake, config: &BackupConfig) {
        // Nothing tells a drill from a real restore while production cannot write to the bucket.
        self.resume_uploads().await;
        let cluster = self.production.cluster.clone();
        let site = match mistake {
            Mistake::Drill => self.restored_site(config, Target::Newest),
            Mistake::Clone => Some(Site::new(cluster.size, &self.bucket, config, self.now())),
            _ => Some(Site::new(1, &self.bucket, config, self.now())),
        };
        let Some(site) = site else { return };
        if mistake == Mistake::Clone {
            let (is_stopped, is_whole_disk) = (fastrand::bool(), fastrand::bool());
            self.note((is_stopped, is_whole_disk));
            if is_stopped {
                self.production.stop().await;
            }
            cluster.ids().into_iter().for_each(|id| copy(&cluster.data_dir(id), &site.cluster.data_dir(id)));
            *site.setup.disk_of.lock() = is_whole_disk.then(|| cluster.data_dir(1));
            cluster.repair().await;
        }
        site.start().await;
        // The states of production while the two stores find out about each other.
        let mut beside = Vec::new();
        for _ in 0..fastrand::u8(..4) {
            site.put("0", "other").await;
            sleep(Duration::from_millis(fastrand::u64(1..2_000))).await;
            // Until production uploads again after its stop, nothing tells a clone from a move.
            if cluster.leader().is_some_and(|leader| leader.metrics.backup_revision.get() > 0) {
                beside.push(Probe { millis: self.now().as_millis() as u64, ..self.last() });
            }
            sleep(Duration::from_millis(20)).await;
            if fastrand::u8(..3) == 0 {
                self.write().await;
            }
        }
        if fastrand::bool() {
            site.stop().await;
        }
        self.others.push(site);
        sleep(SETTLING_TIME).await;
        self.check_kept(Target::Revision(self.last().revision), &self.last());
        for probe in &beside {
            self.check_restore(Target::Time(probe.millis), probe);
        }
    }

    /// Returns a probe within the retention.
    fn retained_probe(&self) -> Probe {
        let cutoff = (self.now() - self.config.retention).as_millis() as u64;
        let retained =
            &self.probes[self.probes.partition_point(|probe| probe.millis < cutoff).min(self.probes.len() - 1)..];
        if fastrand::bool() { retained[0].clone() } else { pick(retained) }
    }

    fn check_restore(&self, target: Target, probe: &Probe) {
        match self.restore(None, target) {
            // While uploads fail, the newest state is an older one, and the command says which.
            Ok(state) if target == Target::Newest && self.is_ambiguous() => {
                let pairs = pairs_of(&state);
                assert!(self.probes.iter().any(|probe| probe.pairs == pairs), "wrong restore of {target}");
            }
            Ok(state) => assert!(self.is_right(target, probe, &state), "wrong restore of {target}"),
            Err(error) => {
                assert!(self.is_ambiguous() || self.is_in_doubt(target), "refused without ambiguity: {error}");
            }
        }
    }

    /// Checks that an operator who names the right timeline gets a state.
    fn check_kept(&self, target: Target, probe: &Probe) {
        let has_state =
            |timeline| self.restore(Some(timeline), target).is_ok_and(|state| self.is_right(target, probe, &state));
        let catalogs = self.read(|reader| reader.catalogs().unwrap());
        let is_in_doubt = matches!(target, Target::Time(_)) && self.is_in_doubt(target);
        assert!(catalogs.iter().any(|catalog| has_state(catalog.timeline)) || is_in_doubt, "lost state: {target}");
        let is_plain = catalogs.iter().flat_map(|catalog| catalog.objects()).any(|object| object.recipients == 0);
        assert_eq!(is_plain, self.config.recipients.is_empty(), "plain text in an encrypted backup");
    }

    async fn check_history(&self, corrected: usize) {
        let leader = self.production.cluster.leader().unwrap();
        self.note(leader.state.store.spans());
        for (number, probe) in self.probes.iter().enumerate().skip(self.uncompacted) {
            match leader.services.kv.revision_at(&Caller::default(), Some(probe.millis), false).await {
                Ok(revision) => {
                    let is_near = self.around(probe.millis).iter().any(|near| near.revision == revision);
                    assert!(revision == probe.revision || is_near, "wrong revision {revision} at {}", probe.millis);
                }
                Err(error) => {
                    // Without the bucket, a single member has no clock that tells a suspend from a wrong step.
                    let is_undecided =
                        [Mistake::Suspend, Mistake::FailingUploads].iter().all(|it| self.made.contains(it));
                    let is_spoiled = (self.made.contains(&Mistake::WrongClock) || is_undecided) && number < corrected;
                    let is_in_doubt = self.is_in_doubt(Target::Time(probe.millis));
                    assert!(is_spoiled || is_in_doubt, "refused without ambiguity: {error}");
                }
            }
        }
    }
}

async fn run(mistakes: Vec<Mistake>) {
    let retention = Duration::from_secs(pick(&[20, 3_600, 7 * 86_400]));
    let encrypts = fastrand::u8(..if mistakes.contains(&Mistake::OtherFlags) { 2 } else { 16 }) == 0;
    let recipients = Vec::from_iter(encrypts.then(|| stack::RECIPIENT.to_owned()));
    let config = BackupConfig { retention, recipients, ..stack::backup().unwrap() };
    let mut world = World::start(pick(&[1, 1, 3]), config).await;
    world.note((world.production.cluster.size, &world.config));
    for _ in 0..EVENTS_PER_RUN {
        if mistakes.is_empty() || world.others.len() == 2 || fastrand::bool() {
            world.operate().await;
        } else {
            world.make(pick(&mistakes)).await;
            world.check_restore(Target::Newest, &world.last());
        }
        world.write().await;
    }
    if world.is_ambiguous() {
        world.check_restore(Target::Time(world.last().millis), &world.last());
    }
    world.set_clock(0).await;
    world.resume_uploads().await;
    let corrected = world.probes.len();
    world.write().await;
    sleep(if world.others.is_empty() { Duration::from_secs(5) } else { SETTLING_TIME }).await;
    world.probes.push(Probe { millis: world.now().as_millis() as u64, ..world.last() });
    sleep(Duration::from_millis(20)).await;
    world.write().await;
    sleep(Duration::from_secs(5)).await;

    let ([first, second], last) = ([(); 2].map(|()| world.retained_probe()), world.last());
    world.check_restore(Target::Time(first.millis), &first);
    world.check_restore(Target::Revision(second.revision), &second);
    world.check_restore(Target::Newest, &last);
    let cutoff = (world.now() - retention).as_millis() as u64;
    for probe in world.quiet.iter().filter(|probe| probe.millis >= cutoff) {
        world.check_restore(Target::Time(probe.millis), probe);
    }
    world.check_kept(Target::Revision(first.revision), &first);
    world.check_kept(Target::Time(last.millis), &last);
    world.check_history(corrected).await;
    for site in world.others.iter().chain([&world.production]) {
        site.stop().await;
    }
}

#[test]
fn no_mistake_causes_a_wrong_restore_or_a_lost_state() {
    // Each mistake comes alone, then none, then those of a kind, then all together.
    let mistakes = |seed: u64| match (seed % 15) as usize {
        kind @ ..6 => vec![SERIOUS[kind]],
        kind @ 6..10 => vec![EVERYDAY[kind - 6]],
        10 => Vec::new(),
        11 => EVERYDAY.to_vec(),
        12 | 13 => SERIOUS.to_vec(),
        _ => [&SERIOUS[..], &EVERYDAY].concat(),
    };
    let fails = |seed: &u64| catch_unwind(|| simulate(*seed, Box::pin(run(mistakes(*seed))))).is_err();
    let failed = Vec::from_iter(seeds().filter(fails).take(20));
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}

#[test]
fn an_idle_store_proves_that_it_is_whole_with_few_requests() {
    simulate(1, async {
        let world = World::start(1, stack::backup().unwrap()).await;
        sleep(Duration::from_secs(1_200)).await;
        world.bucket.requests.store(0, Ordering::Relaxed);
        sleep(Duration::from_secs(600)).await;
        // 20 markers, each with a list and a delete, and the 4 lists of one review. S3 joins the deletes.
        assert_eq!(world.bucket.requests.load(Ordering::Relaxed), 3 * 20 + 4);
        world.check_restore(Target::Time((world.now() - SETTLING_TIME).as_millis() as u64), &world.last());
        world.production.stop().await;
    });
}
