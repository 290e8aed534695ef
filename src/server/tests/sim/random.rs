//! Random disk errors, damage, partitions and operators.
//!
//! Only a minority, the victims, gets lasting damage or is removed. All other faults reach every member.

use std::{collections::BTreeSet, panic::catch_unwind, sync::Arc, time::Duration};

use tokio::{task::JoinHandle, time::sleep};
use tokio_util::sync::CancellationToken;

use super::{
    cluster::{Cluster, Copied, SECOND, with_cluster},
    machine::{Files, Machine},
};
use crate::{
    base::error::ApiError,
    service::tests::{
        cluster::seeds,
        history::{History, Operation, Outcome},
    },
    store::mvcc::{BucketWrite, buckets},
};

const EVENTS_PER_RUN: usize = 8;
/// Most repairs that a bad disk may cause.
const REPAIRS_MAX: usize = 5;

fn millis(max: u64) -> Duration {
    Duration::from_millis(fastrand::u64(1..max))
}

fn random_files() -> Files {
    if fastrand::bool() { Files::Data } else { Files::Log }
}

fn pick(machines: &[Arc<Machine>]) -> Arc<Machine> {
    Arc::clone(fastrand::choice(machines).unwrap())
}

async fn use_key(cluster: Arc<Cluster>, stop: CancellationToken) -> Vec<Operation> {
    let mut operations = Vec::new();
    while stop.run_until_cancelled(sleep(millis(1_000))).await.is_some() {
        let (machine, mut value) = (pick(&cluster.machines), fastrand::u64(..).to_string());
        let (outcome, revision) = if fastrand::bool() {
            let Ok(read) = machine.get("key").await else { continue };
            value = read.1;
            (Outcome::Read, read.0)
        } else {
            machine.put("key", &value).await.map_or((Outcome::Unknown, 0), |revision| (Outcome::Written, revision))
        };
        let at = operations.len() as u64;
        operations.push(Operation {
            began: at,
            ended: at,
            key: "key".into(),
            value,
            expected: None,
            outcome,
            revision,
        });
    }
    operations
}

/// Fails the reads, or hides files, on several machines at once, as shared storage would.
async fn disturb(machines: Vec<Arc<Machine>>, time: Duration) {
    let hidden = fastrand::bool().then(random_files);
    tracing::info!(?hidden, ?time, machines = ?Vec::from_iter(machines.iter().map(|each| each.number)), "disk errors");
    machines.iter().for_each(|machine| hidden.map_or_else(|| machine.fail_reads(), |files| machine.hide(files)));
    sleep(time).await;
    machines.iter().for_each(|machine| machine.heal());
}

struct Run {
    cluster: Arc<Cluster>,
    victims: Vec<Arc<Machine>>,
    /// Machines whose files may be replaced.
    damaged: BTreeSet<usize>,
    errors: Option<JoinHandle<()>>,
    removal: Option<JoinHandle<Result<(), ApiError>>>,
    has_copy: bool,
}

impl Run {
    async fn inject(&mut self) {
        let cluster = Arc::clone(&self.cluster);
        let (event, machine, other) = (fastrand::u8(..16), pick(&cluster.machines), pick(&cluster.machines));
        let victim = fastrand::choice(&self.victims).cloned();
        tracing::info!(event, machine.number, other.number, victim = victim.as_ref().map(|each| each.number), "event");
        match (event, victim) {
            (0..=2, Some(victim)) => {
                self.damaged.insert(victim.number);
                victim.set_damaged(random_files(), true);
                if fastrand::bool() {
                    cluster.cut(&victim, &other);
                }
            }
            (3, Some(victim)) => {
                self.damaged.insert(victim.number);
                let write = BucketWrite {
                    bucket: buckets::AUTH_ROLES,
                    key: "role".into(),
                    value: Some(victim.number.to_string().into()),
                };
                victim.running().inspect(|running| running.state.store.stage(vec![write]));
            }
            (4, Some(_)) if self.removal.is_none() => {
                let victim = Arc::clone(&self.victims[0]);
                self.removal = Some(tokio::spawn(async move { cluster.remove(&victim).await }));
            }
            (5 | 6, _) if self.errors.is_none() => {
                let machines = cluster.machines.iter().filter(|_| fastrand::u8(..4) > 0).cloned().collect();
                self.errors = Some(tokio::spawn(disturb(machines, millis(6_000))));
            }
            (7, _) if !std::mem::replace(&mut self.has_copy, true) => {
                let how = fastrand::choice(Copied::ALL).unwrap();
                tracing::info!(?how, "copy");
                cluster.start_copy(&machine, how);
                machine.kill().await;
            }
            (8, _) => machine.kill().await,
            (9, Some(victim)) => {
                victim.kill().await;
                victim.start();
            }
            (10, _) => cluster.cut(&machine, &other),
            (11, _) => cluster.commit_files(),
            (12, _) => *cluster.clocks.skews.lock().entry(machine.number as u64).or_default() += millis(86_400_000),
            (13, _) => cluster.network.cut.lock().clear(),
            _ => cluster.machines.iter().for_each(Machine::start),
        }
    }

    /// Ends the faults in two steps, and checks the invariants. Returns a machine that serves.
    async fn recover(mut self, has_bad_disk: bool) -> Arc<Machine> {
        let cluster = &self.cluster;
        if let Some(errors) = self.errors.take() {
            errors.await.unwrap();
        }
        let is_victim = |number: usize| self.victims.iter().any(|victim| victim.number == number);
        let mut intact = cluster.machines.clone();
        intact.retain(|machine| !is_victim(machine.number));
        tracing::info!("connecting the intact members");
        cluster.network.cut.lock().retain(|(a, b)| is_victim(*a) || is_victim(*b));
        cluster.machines.iter().for_each(Machine::start);
        if !self.damaged.is_empty() {
            // The members need time to find the damage, and to do harm.
            sleep(if cluster.network.cut.lock().is_empty() { 3 * SECOND } else { 14 * SECOND }).await;
        }
        let alarms = intact.iter().filter_map(|machine| machine.running()).flat_map(|each| each.state.alarms.list());
        assert_eq!(alarms.count(), 0, "I19: a minority has raised an alarm");
        for machine in cluster.machines.iter().filter(|each| !self.damaged.contains(&each.number)) {
            let is_kept = cluster.listed_id(machine).is_none_or(|id| *machine.ids.lock() == [id]);
            assert!(is_kept, "I20: m{} was replaced, although its files are intact", machine.number);
        }
        cluster.expect_service("I18", &intact).await;

        tracing::info!("connecting all members");
        cluster.network.cut.lock().clear();
        let mut expected = self.victims.clone();
        if let Some(removal) = self.removal {
            let (removed, is_confirmed) = (expected.remove(0), removal.await.unwrap().is_ok());
            sleep(3 * SECOND).await;
            assert!(!is_confirmed || cluster.listed_id(&removed).is_none(), "I21: a removed member has returned");
        } else if has_bad_disk {
            let repairs = expected.remove(0).ids.lock().len() - 1;
            assert!(repairs <= REPAIRS_MAX, "I22: {repairs} repairs");
        }
        cluster.expect_service("I18", &expected).await;
        cluster.expect_service("I18", &intact).await;
        intact.remove(0)
    }
}

/// Runs the test of a seed. Returns the history.
fn run_seed(seed: u64) -> History {
    with_cluster(seed, if seed % 5 == 4 { 5 } else { 3 }, async move |cluster| {
        let (stop, mut victims) = (CancellationToken::new(), cluster.machines.clone());
        let client = tokio::spawn(use_key(Arc::clone(&cluster), stop.clone()));
        fastrand::shuffle(&mut victims);
        victims.truncate(victims.len() / 2);
        let mut run = Run { cluster, victims, damaged: BTreeSet::new(), errors: None, removal: None, has_copy: false };
        if seed % 16 == 7 {
            // Errors that last may condemn any file, but no member has damage.
            (run.victims, run.damaged) = (Vec::new(), (0..5).collect());
            run.errors = Some(tokio::spawn(disturb(run.cluster.machines.clone(), 10 * SECOND + millis(15_000))));
        }
        let has_bad_disk = seed % 32 == 2;
        for _ in 0..if has_bad_disk { 50 } else { 0 } {
            run.damaged.insert(run.victims[0].number);
            run.victims[0].set_damaged(Files::Data, true);
            sleep(SECOND).await;
        }
        for _ in 0..EVENTS_PER_RUN {
            run.inject().await;
            // Short intervals let a fault interrupt the reaction to the previous one.
            sleep(millis(if fastrand::u8(..3) == 0 { 60 } else { 3_500 })).await;
        }
        stop.cancel();
        let mut history = History { operations: client.await.unwrap(), ..History::default() };
        let store = Box::pin(run.recover(has_bad_disk)).await.running().unwrap().state.store;
        while history.revision() < store.revision() {
            for set in store.changes_since(history.revision() + 1, usize::MAX, usize::MAX).unwrap() {
                let kv = &set.changes[0].kv;
                history.observe(
                    set.revision,
                    [&kv.key, &kv.value].map(|text| String::from_utf8_lossy(text).into_owned()).into(),
                );
            }
        }
        history.check();
        history
    })
}

#[test]
fn an_intact_majority_serves_without_help() {
    let failed: Vec<u64> = seeds()
        .filter(|seed| catch_unwind(|| run_seed(*seed)).inspect_err(|_| eprintln!("in seed {seed}")).is_err())
        .take(10)
        .collect();
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}

#[cfg(tokio_unstable)]
#[test]
fn a_seed_repeats_its_repairs() {
    seeds().for_each(|seed| assert_eq!(run_seed(seed).changes, run_seed(seed).changes, "seed {seed}"));
}
