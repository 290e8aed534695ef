//! The continuous backup, while members and the bucket fail. Restores are compared with the observed changes.

use std::{collections::BTreeMap, panic::catch_unwind, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{
    clients::{hold_leases, next_member, use_key},
    cluster::{Cluster, Conditions, Extension, seeds, simulate},
    stack,
};
use crate::{
    base::{
        config::{BackupConfig, Settings},
        metrics::Metrics,
        proto::etcdserverpb as pb,
    },
    cluster::consensus::sim::spawn,
    features::{
        backup::{
            Reader, Recipients, Target,
            tests::{
                faulty_store::{BucketFaults, DELAY_MAX, FaultyStore},
                state::{RestoredState, restore},
            },
        },
        follow::Link,
    },
    service::{Caller, Services},
    store::{
        apply::ReplicatedState,
        lease,
        mvcc::{self, Tables},
    },
};

const FAULTS_PER_RUN: usize = 12;
/// Time in which the backup must catch up: twice the longest pause between two attempts to upload a snapshot.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(120);

/// The faults that can destroy changes before their upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Threat {
    /// Members lose their journals, but the history keeps these changes. No gap may occur.
    LostJournals,
    /// Compactions remove the changes, but the journals keep them. No gap may occur.
    Compactions,
    /// Both. A gap must be reported, and closed.
    Both,
}

struct Backup {
    bucket: FaultyStore,
    threat: Threat,
    retention: Duration,
    /// Metrics of all members that have run.
    metrics: Mutex<Vec<Metrics>>,
    /// The time of each revision.
    times: Mutex<BTreeMap<i64, u64>>,
}

impl Extension for Backup {
    fn prepare(&self, state: &ReplicatedState, settings: &mut Settings) -> Option<Link> {
        settings.backup = stack::backup().map(|config| BackupConfig { retention: self.retention, ..config });
        let is_small = self.threat != Threat::Compactions && fastrand::bool();
        state.store.start_journal(if is_small { 2 << 10 } else { 1 << 20 }).unwrap();
        None
    }

    fn start(&self, services: &Services, metrics: &Metrics, power: &CancellationToken) {
        self.metrics.lock().push(metrics.clone());
        spawn_uploads(services, power, &self.bucket);
    }
}

/// Runs the tasks of the backup until the power fails.
pub(super) fn spawn_uploads(services: &Services, power: &CancellationToken, bucket: &FaultyStore) {
    let Some(config) = &services.core.settings.backup else { return };
    let (services, power, mut writer) = (services.clone(), power.clone(), bucket.writer());
    writer.recipients = Recipients::parse(&config.recipients).unwrap();
    spawn(async move {
        let changes = services.features.backup.upload_changes(writer.clone(), CancellationToken::new());
        let snapshots = services.features.backup.upload_snapshots(writer, CancellationToken::new());
        tokio::select! {
            biased;
            () = power.cancelled() => {}
            _ = Box::pin(futures_util::future::join(changes, snapshots)) => panic!("the backup has ended"),
        }
    });
}

/// The result of a run.
struct Outcome {
    backup: Arc<Backup>,
    /// Key and value of each revision. The value of a deletion is empty.
    changes: BTreeMap<i64, (String, String)>,
    tables: Tables,
    now_millis: u64,
}

impl Backup {
    fn record_times(&self, cluster: &Cluster) {
        let mut times = self.times.lock();
        for member in cluster.members() {
            let (store, next) = (&member.state.store, times.last_key_value().map_or(1, |(last, _)| last + 1));
            let mut stamps = store.stamps();
            times.extend((next..=store.revision()).filter_map(|number| Some((number, stamps.of(number)?.millis))));
        }
    }

    async fn inject(&self, cluster: &Cluster) {
        let id = cluster.leader().filter(|_| fastrand::bool()).map_or_else(|| cluster.random_id(), |leader| leader.id);
        let Some(member) = cluster.member(id) else { return Box::pin(cluster.restart(id)).await };
        let (percent, loses_journals) = (|| [20, 60, 100][fastrand::usize(..3)], self.threat != Threat::Compactions);
        match fastrand::u8(..20) {
            0 | 1 if loses_journals => cluster.crash(id).await,
            2 if loses_journals => {
                for id in cluster.ids() {
                    cluster.crash(id).await;
                }
                cluster.repair().await;
            }
            // A follower that receives a snapshot begins a new journal.
            3 if loses_journals => _ = spawn(async move { member.consensus.purge_log().await }),
            0..=4 => cluster.isolate(id),
            5 => {
                let other = cluster.random_id();
                spawn(async move { member.consensus.transfer_leadership(other).await });
            }
            6 => cluster.run_for(Duration::from_millis(fastrand::u64(..10_000))).await,
            7..=9 => {
                let uploaded = self.metrics.lock().iter().map(|metrics| metrics.backup_revision.get()).max().unwrap();
                let newest = cluster.history.lock().revision();
                let revision = if self.threat == Threat::LostJournals { uploaded } else { newest };
                let request = pb::CompactionRequest { revision, physical: false };
                spawn(
                    async move { member.call(member.services.kv.compact(&Caller::default(), request)).await.is_ok() },
                );
            }
            10 | 11 => self.bucket.faults.lock().refused = percent(),
            12 => self.bucket.faults.lock().unanswered = percent(),
            13 | 14 => self.bucket.faults.lock().delayed = percent(),
            15 | 16 => *self.bucket.faults.lock() = BucketFaults::default(),
            _ => cluster.repair().await,
        }
    }
}

/// Adds and deletes roles, which have no revision.
async fn change_roles(cluster: Arc<Cluster>, stop: CancellationToken) {
    while let Some(member) = next_member(&cluster, 2_000, &stop).await {
        let (auth, caller, name) = (&member.services.auth, Caller::default(), fastrand::u8(..4).to_string());
        if member.call(auth.role_add(&caller, pb::AuthRoleAddRequest { name: name.clone() })).await.is_err() {
            drop(member.call(auth.role_delete(&caller, pb::AuthRoleDeleteRequest { role: name })).await);
        }
    }
}

/// Lets the cluster run until the bucket can restore all changes.
pub(super) async fn catch_up(cluster: &Cluster) {
    let is_complete = || {
        let leader = cluster.leader()?;
        let (metrics, store) = (&leader.metrics, &leader.state.store);
        let is_idle = metrics.backup_lag.get() == 0.0 && metrics.backup_snapshot_time.get() > 0;
        (is_idle && metrics.backup_revision.get() == store.revision()).then_some(())
    };
    cluster.run_within(RECOVERY_TIME_MAX, "the backup is complete", is_complete).await;
}

async fn run(threat: Threat) -> Outcome {
    let retention = Duration::from_secs(if fastrand::u8(..4) == 0 { 10 } else { 3_600 });
    let (bucket, metrics, times) = Default::default();
    let backup = Arc::new(Backup { bucket, threat, retention, metrics, times });
    let (cluster, stop) = (Cluster::new(Conditions::FAST, 3, None, Some(backup.clone())), CancellationToken::new());
    // The clock begins at 0, which stands for no time.
    *cluster.clock.step.lock() += Duration::from_secs(1);
    cluster.repair().await;
    catch_up(&cluster).await;
    let mut clients = Vec::from(["a", "b", "c"].map(|key| spawn(use_key(cluster.clone(), key, stop.clone()))));
    clients.push(spawn(hold_leases(cluster.clone(), stop.clone()).map(drop)));
    clients.push(spawn(change_roles(cluster.clone(), stop.clone())));
    for _ in 0..FAULTS_PER_RUN {
        let millis_max = if fastrand::u8(..3) == 0 { 30 } else { 2_000 };
        cluster.run_for(Duration::from_millis(fastrand::u64(..millis_max))).await;
        backup.record_times(&cluster);
        backup.inject(&cluster).await;
    }
    cluster.repair().await;
    *backup.bucket.faults.lock() = BucketFaults::default();
    stop.cancel();
    let clients = futures_util::future::try_join_all(clients);
    cluster.run_during(Duration::from_secs(20), clients).await.expect("all clients have a response").unwrap();
    // The last lease expires, and the delayed requests arrive.
    cluster.run_during(DELAY_MAX * 2, tokio::time::sleep(DELAY_MAX)).await;
    cluster.settle().await.put("last", "last").await.unwrap();
    catch_up(&cluster).await;
    backup.record_times(&cluster);
    let store = cluster.settle().await.state.store.clone();
    store.flush(Box::new(drop));
    let (tables, now) = (store.tables().unwrap(), cluster.clock.unix_time());
    drop(store);
    cluster.finish().await;
    let changes = cluster.history.lock().changes.clone();
    Outcome { backup, changes, tables, now_millis: now.as_millis() as u64 }
}

impl Outcome {
    /// Restores a target, and compares the result with a revision.
    fn check_restore(&self, reader: &Reader, target: Target, revision: i64) -> RestoredState {
        let state = restore(reader, target).unwrap_or_else(|error| {
            // After lost changes, a time may be uncertain. The advice must then name the right revision.
            let may_refuse = self.backup.threat == Threat::Both && matches!(target, Target::Time(_));
            assert!(may_refuse && error.to_string().ends_with(&format!("use --revision {revision}")), "{error}");
            restore(reader, Target::Revision(revision)).unwrap()
        });
        let mut expected = BTreeMap::new();
        for (number, (key, value)) in self.changes.range(..=revision) {
            expected.insert(key.as_bytes(), (value.as_bytes(), *number));
        }
        expected.retain(|_, (value, _)| !value.is_empty());
        let found = BTreeMap::from_iter(state.pairs.iter().map(|kv| (&kv.key[..], (&kv.value[..], kv.mod_revision))));
        assert_eq!((state.rebuilt.revision, found), (revision, expected), "wrong restore of {target}");
        for kv in state.pairs.iter().filter(|kv| kv.lease != 0) {
            let mvcc::BucketWrite { bucket, key, .. } = lease::stored(kv.lease, 0);
            assert!(state.tables.contains_key(&(bucket, key)), "wrong restore of {target}: a lease is missing");
        }
        state
    }

    /// Checks the bucket. Returns true if it has a gap.
    fn check(&self) -> bool {
        let Backup { bucket, threat, retention, metrics, times } = &*self.backup;
        let (reader, times, last) = (bucket.reader(), times.lock(), self.changes.len() as i64 + 1);
        let [verified] = reader.verify(None, &|_, _| {}).unwrap().try_into().expect("one timeline");
        let (ranges, problems) = (verified.catalog.ranges(), verified.problems);
        let reported: u64 = metrics.lock().iter().map(|metrics| metrics.backup_gaps.get()).sum();
        assert!(reported == 0 || *threat == Threat::Both, "{threat:?} caused a gap: {problems:?}");
        assert!(reported > 0 || (ranges.len() == 1 && problems.is_empty()), "a gap is not reported: {problems:?}");

        let cutoff = self.now_millis.saturating_sub(retention.as_millis() as u64);
        let oldest = times.iter().rfind(|(_, millis)| **millis <= cutoff).map_or(1, |(revision, _)| *revision);
        let is_known = times.contains_key(&(oldest + 1)) && reported == 0;
        assert!(!is_known || ranges[0].0.revision <= oldest, "revision {oldest} was deleted too early: {ranges:?}");

        assert_eq!(self.check_restore(&reader, Target::Newest, last).tables, self.tables, "wrong restore of tables");
        let (first, end) = ranges[fastrand::usize(..ranges.len())];
        let revision = fastrand::i64(first.revision..=end.revision);
        self.check_restore(&reader, Target::Revision(revision), revision);
        let revision = fastrand::i64(first.revision..=end.revision);
        let span = times.get(&revision).zip(times.get(&(revision + 1))).filter(|(from, to)| from < to);
        if let Some((from, to)) = span.filter(|_| revision < end.revision) {
            self.check_restore(&reader, Target::Time([*from, to - 1][fastrand::usize(..2)]), revision);
        }
        ranges.len() > 1
    }
}

#[test]
fn backups_restore_every_state_after_faults() {
    let (mut gaps, mut failed) = (0, Vec::new());
    for seed in seeds() {
        let threat = [Threat::Both, Threat::LostJournals, Threat::Compactions][(seed % 3) as usize];
        match catch_unwind(|| simulate(seed, run(threat)).check()) {
            Ok(has_gap) => gaps += usize::from(has_gap),
            Err(_) if failed.len() < 5 => failed.push(seed),
            Err(_) => break,
        }
    }
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
    println!("simulation of the backup: {} seeds, {gaps} with a reported and closed gap", seeds().count());
}
