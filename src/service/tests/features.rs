//! All features together, with random faults: a cluster follows a source and takes over, backs up, enforces a quota,
//! and repairs a member. Each member has its own wall clock.

use std::{collections::BTreeMap, panic::catch_unwind, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::try_join_all};
use tokio_util::sync::CancellationToken;

use super::{
    backup::catch_up,
    clients::{hold_leases, next_member, use_key},
    cluster::{Cluster, ELECTION_TIMEOUT, Member, seeds, simulate},
    network::INCARNATION,
    random::hash_history,
    stack::{Stack, backup, follow},
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb as pb,
            peerpb::{JoinRequest, control_response::Response, join_request::Repair},
        },
    },
    cluster::{consensus::sim::spawn, node::Mode},
    features::backup::{Target, tests::state::restore},
    service::Caller,
    store::usage::Quota,
};

const FAULTS_PER_PHASE: usize = 8;
const QUOTA_KEYS: usize = 3;
/// Time in which a cluster without faults must complete a step. It allows for the longest pause between two copies.
const STEP_TIME_MAX: Duration = Duration::from_secs(90);

struct Run {
    cluster: Arc<Cluster>,
    stack: Arc<Stack>,
}

impl Run {
    /// Adds the changes of the source to the history. Different contents of a revision mean that both sides have written.
    fn observe_source(&self) {
        let source = &self.stack.source.cluster;
        source.check();
        let mut history = self.cluster.history.lock();
        source.history.lock().changes.iter().for_each(|(revision, change)| history.observe(*revision, change.clone()));
    }

    async fn inject(&self) {
        let (cluster, source) = (&self.cluster, &self.stack.source);
        let millis = |max| Duration::from_millis(fastrand::u64(..max));
        cluster.run_for(millis(if fastrand::u8(..3) == 0 { 150 } else { 2_000 })).await;
        let id = cluster.leader().filter(|_| fastrand::bool()).map_or_else(|| cluster.random_id(), |leader| leader.id);
        let Some(member) = cluster.member(id) else { return Box::pin(cluster.restart(id)).await };
        let event = fastrand::u8(..16);
        if std::env::var_os("REVGATE_SHOW_EVENTS").is_some() {
            println!(
                "event {event} on member {id} in {:?}: {:?}",
                member.services.core.mode(),
                member.consensus.status()
            );
        }
        match event {
            // Simulated damage would not survive a restart.
            0 | 1 if *cluster.damaged.lock() != Some(id) => cluster.crash(id).await,
            2 => cluster.isolate(id),
            3 => source.set_reachable(false),
            4 => {
                // The source compacts revisions that the copy lacks, so the cluster must copy again.
                source.set_reachable(false);
                for _ in 0..2 {
                    drop(source.member.put("direct", &fastrand::u64(..).to_string()).await);
                }
                self.observe_source();
                let request = pb::CompactionRequest { revision: source.member.state.store.revision(), physical: false };
                drop(source.member.services.kv.compact(&Caller::default(), request).await);
                source.set_reachable(true);
            }
            5 | 6 => _ = cluster.clock.skews.lock().insert(id, millis(7_200_000) * fastrand::u32(..2)),
            7 => self.stack.bucket.faults.lock().refused = fastrand::u8(..=100),
            8 => self.stack.bucket.faults.lock().unanswered = fastrand::u8(..=100),
            9 => _ = spawn(async move { member.consensus.purge_log().await }),
            10 => _ = spawn(take_over(member)),
            11 => {
                _ = spawn(
                    async move { member.call(member.services.features.migration.abort(&Caller::default())).await },
                )
            }
            _ => self.end_faults().await,
        }
    }

    async fn end_faults(&self) {
        self.stack.source.set_reachable(true);
        *self.stack.bucket.faults.lock() = Default::default();
        self.cluster.repair().await;
    }

    /// Sends a request to random members until it succeeds.
    async fn achieve<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        what: &str,
        send: impl Fn(Arc<Member>) -> F,
    ) -> T {
        let mut last = None;
        let attempts = async {
            loop {
                match send(next_member(&self.cluster, 500, &CancellationToken::new()).await.unwrap()).await {
                    Ok(response) => return response,
                    Err(error) => last = Some(error),
                }
            }
        };
        let response = self.cluster.run_during(STEP_TIME_MAX, attempts).await;
        response.unwrap_or_else(|| panic!("{what} does not succeed: {last:?}"))
    }

    /// Injects faults, and then ends them. A damaged member is replaced as its server would do it.
    async fn phase(&self, has_damage: bool) {
        let (cluster, damage_at) = (&self.cluster, fastrand::usize(..FAULTS_PER_PHASE));
        for step in 0..FAULTS_PER_PHASE {
            if has_damage && step == damage_at {
                let id = cluster.random_id();
                Box::pin(cluster.restart(id)).await;
                *cluster.damaged.lock() = Some(id);
                cluster.member(id).unwrap().state.store.faults().report("a flipped bit".into(), false);
            }
            Box::pin(self.inject()).await;
        }
        self.end_faults().await;
        let Some(id) = *cluster.damaged.lock() else { return };
        let has_failed = || (cluster.member(id)?.services.core.mode() == Mode::Failed).then_some(());
        cluster.run_within(STEP_TIME_MAX, "the damaged member gives up its files", has_failed).await;
        cluster.destroy(id).await;
        *cluster.damaged.lock() = None;
        let new = self.achieve("the repair", |member| async move {
            let repair = Some(Repair { cluster_id: member.state.members.cluster_id(), may_rejoin: false });
            let peer_urls = vec![format!("http://m{id}:1")];
            let request = JoinRequest { peer_urls, repair, incarnation: INCARNATION, ..Default::default() };
            match member.services.peer.join(request).await.response {
                Some(Response::Membership(ids)) => Ok(ids.member_id),
                other => Err(ApiError::Internal(format!("{other:?}"))),
            }
        });
        let new = cluster.start_new(new.await).await;
        cluster
            .run_within(STEP_TIME_MAX, "the repaired member votes", || {
                new.state.members.voters().contains(&new.id).then_some(())
            })
            .await;
    }
}

async fn take_over(member: Arc<Member>) -> Result<(), ApiError> {
    member.call(member.services.features.migration.finish(&Caller::default())).await.map(drop)
}

/// Writes to the source, as a client that has not moved yet, and reads from the cluster at once.
async fn write_to_source(cluster: Arc<Cluster>, source: Arc<Member>, stop: CancellationToken) {
    while let Some(member) = next_member(&cluster, 1_000, &stop).await {
        if let Ok(written) = source.put("direct", &fastrand::u64(..).to_string()).await
            && let Ok((revision, _)) = member.get("direct", false).await
        {
            assert!(revision >= written, "stale read: revision {revision} after the source has acknowledged {written}");
        }
    }
}

/// Adds a key below the prefix with the quota.
async fn add_limited_key(member: Arc<Member>) -> Result<i64, ApiError> {
    let key = format!("limited/{}", fastrand::u64(..));
    member.put(&key, &key).await
}

async fn run() -> Run {
    let (cluster, stack) =
        Stack::start(|_, settings| (settings.follow, settings.backup) = (follow(false), backup())).await;
    let (run, stop) = (Run { cluster: Arc::clone(&cluster), stack }, CancellationToken::new());
    let mut clients = Vec::from(["a", "a", "b"].map(|key| spawn(use_key(cluster.clone(), key, stop.clone()))));
    clients.push(spawn(hold_leases(cluster.clone(), stop.clone()).map(drop)));
    clients.push(spawn(write_to_source(cluster.clone(), run.stack.source.member.clone(), stop.clone())));
    cluster.settle().await;
    let is_damaged_early = fastrand::bool();
    Box::pin(run.phase(is_damaged_early)).await;
    run.achieve("the takeover", take_over).await;
    assert_eq!(run.stack.source.member.put("direct", "late").await, Err(ApiError::Corrupt), "both sides accept writes");

    let quota = Quota { keys: Some(QUOTA_KEYS as u64), ..Quota::default() };
    run.achieve("the quota", |member| async move {
        member.services.features.usage.set_quota(&Caller::default(), "limited/".into(), quota).await
    })
    .await;
    let (filled, filling) = (Arc::clone(&cluster), stop.clone());
    clients.push(spawn(async move {
        while let Some(member) = next_member(&filled, 2_000, &filling).await {
            drop(add_limited_key(member).await);
        }
    }));
    Box::pin(run.phase(!is_damaged_early)).await;
    stop.cancel();
    cluster.run_during(STEP_TIME_MAX, try_join_all(clients)).await.expect("all clients have a response").unwrap();
    run.achieve("the refusal by the quota", |member| {
        add_limited_key(member).map(|outcome| match outcome {
            Err(ApiError::QuotaExceeded { .. }) => Ok(()),
            other => Err(ApiError::Internal(format!("{other:?}"))),
        })
    })
    .await;
    cluster
        .run_within(30 * ELECTION_TIMEOUT, "the leases end", || {
            cluster.leader().filter(|leader| leader.state.lessor.ids().is_empty())
        })
        .await;
    catch_up(&cluster).await;
    run.observe_source();
    cluster.finish().await;
    run
}

/// Runs a seed, and compares a restore of its backup with the history. Returns a hash of the history.
fn run_seed(seed: u64) -> u64 {
    let Run { cluster, stack } = simulate(seed, Box::pin(run()));
    let mut expected = BTreeMap::from_iter(cluster.history.lock().changes.values().cloned());
    expected.retain(|_, value| !value.is_empty());
    assert_eq!(expected.keys().filter(|key| key.starts_with("limited/")).count(), QUOTA_KEYS, "the quota is exact");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let restored = restore(&stack.bucket.reader(), Target::Newest).unwrap().pairs;
    assert_eq!(BTreeMap::from_iter(restored.iter().map(|kv| (text(&kv.key), text(&kv.value)))), expected);
    hash_history(&cluster)
}

#[test]
fn all_features_work_together() {
    let failed = Vec::from_iter(seeds().filter(|seed| catch_unwind(|| run_seed(*seed)).is_err()).take(5));
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
}

#[cfg(tokio_unstable)]
#[test]
fn a_seed_repeats_all_features() {
    seeds().for_each(|seed| assert_eq!(run_seed(seed), run_seed(seed), "seed {seed}"));
}

#[test]
fn a_copy_refuses_the_times_at_which_it_was_behind() {
    simulate(1, async {
        let (cluster, stack) = Stack::start(|_, settings| settings.follow = super::stack::follow(false)).await;
        let write = async |value| {
            let revision = stack.source.member.put("key", value).await.unwrap();
            cluster.run_for(Duration::from_secs(1)).await;
            let millis = cluster.clock.unix_time().as_millis() as u64;
            cluster.run_for(Duration::from_secs(1)).await;
            (revision, millis)
        };
        cluster.reach_mode(&*cluster.settle().await, Mode::Following).await;
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        let (_, missed) = write("missed").await;
        cluster.repair().await;
        let leader = cluster.settle().await;
        cluster.run_for(Duration::from_secs(3)).await;
        let ((revision, followed), _) = (write("followed").await, write("last").await);
        let at = async |millis| leader.services.kv.revision_at(&Caller::default(), Some(millis), true).await;
        assert!(at(missed).await.unwrap_err().to_string().contains("behind a followed etcd"));
        assert_eq!(at(followed).await, Ok(revision));
    });
}
