//! Runs with random faults.

use std::{
    hash::{DefaultHasher, Hash as _, Hasher as _},
    panic::{catch_unwind, resume_unwind},
    time::{Duration, Instant},
};

use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::{
    clients::{REQUEST_BYTES_MIN, hold_leases, use_key},
    cluster::{Cluster, Defect, Flags, seeds, simulate},
    episodes,
    locks::{check_holders, hold_locks},
    membership::Operator,
};
use crate::{base::proto::etcdserverpb::CompactionRequest, cluster::consensus::sim::spawn, service::Caller};

const EVENTS_PER_RUN: usize = 16;

/// Injects faults while clients work, then repairs everything. Returns a hash of the history.
async fn run(defect: Option<Defect>) -> u64 {
    let (cluster, stop) =
        (Cluster::start(if fastrand::bool() { 3 } else { 5 }, defect).await, CancellationToken::new());
    cluster.settle().await;
    let clients = ["a", "a", "a", "b"].map(|key| spawn(use_key(cluster.clone(), key, stop.clone())));
    let leases = spawn(hold_leases(cluster.clone(), stop.clone()));
    let lockers = [(); 2].map(|()| spawn(hold_locks(cluster.clone(), stop.clone())));
    let varies_flags = fastrand::u8(..4) == 0;
    let mut operator = (fastrand::u8(..4) == 0).then(Operator::default);
    for _ in 0..EVENTS_PER_RUN {
        // Short intervals let a fault interrupt the reaction to the previous one.
        let millis_max = if fastrand::u8(..3) == 0 { 30 } else { 1_200 };
        cluster.run_for(Duration::from_millis(fastrand::u64(..millis_max))).await;
        if varies_flags {
            *cluster.flags.lock() = random_flags();
        }
        inject(&cluster).await;
        if let Some(operator) = &mut operator {
            operator.step(&cluster).await;
        }
    }
    cluster.repair().await;
    stop.cancel();
    let are_finished = || clients.iter().all(|client| client.is_finished()) && leases.is_finished();
    // On a removed member, a request can wait for two request timeouts.
    cluster.run_within(Duration::from_secs(20), "all clients have a response", || are_finished().then_some(())).await;
    for client in clients {
        client.await.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    }
    let promises = leases.await.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    // A disk counts as full until the leader has sent the refused entry again. That must precede the expiry of this state.
    // The leader learns of the space with its next survey.
    let have_space = || cluster.current_members().iter().all(|member| member.consensus.knows_no_full_disk());
    cluster.run_within(Duration::from_secs(3), "all disks have space", || have_space().then_some(())).await;
    for member in cluster.current_members() {
        // A delayed message can still cause one election.
        let mut attempt = 0;
        while let Err(error) = member.put("last", &format!("{}.{attempt}", member.id)).await {
            if cluster.current_members().iter().all(|other| other.id != member.id) {
                break;
            }
            attempt += 1;
            assert!(attempt < 3, "member {} accepts no write after the repair: {error}", member.id);
        }
    }
    if std::env::var_os("REVGATE_SHOW_EVENTS").is_some() {
        println!("voters at the end: {:?}", cluster.leader().map(|leader| leader.state.members.voters()));
    }
    cluster.finish().await;
    check_holders(&cluster, lockers).await;
    for (key, deletion) in &*cluster.deletions.lock() {
        let is_in_time = promises.get(key).is_none_or(|promised| *promised <= deletion.seen_at);
        assert!(is_in_time, "I7: a lease was revoked early");
    }
    hash_history(&cluster)
}

/// Runs the test of a seed. Returns a hash of the history.
fn run_seed(seed: u64) -> u64 {
    if seed.is_multiple_of(3) {
        simulate(seed, episodes::run().map(|cluster| hash_history(&cluster)))
    } else {
        simulate(seed, run(None))
    }
}

fn random_flags() -> Flags {
    Flags {
        heartbeat_interval: Duration::from_millis(fastrand::u64(50..=150)),
        election_timeout: Duration::from_millis(fastrand::u64(750..=1_500)),
        request_bytes_max: if fastrand::bool() { REQUEST_BYTES_MIN } else { Flags::DEFAULT.request_bytes_max },
    }
}

pub(super) fn hash_history(cluster: &Cluster) -> u64 {
    let mut hasher = DefaultHasher::new();
    cluster.history.lock().hash(&mut hasher);
    hasher.finish()
}

/// Injects one fault or maintenance operation. Half of them affect the leader.
pub(super) async fn inject(cluster: &Cluster) {
    let random_id = || cluster.random_id();
    let id = cluster.leader().filter(|_| fastrand::bool()).map_or_else(random_id, |leader| leader.id);
    let Some(member) = cluster.member(id) else { return Box::pin(cluster.restart(id)).await };
    let (event, other, millis) = (fastrand::u8(..28), random_id(), |max| Duration::from_millis(fastrand::u64(1..max)));
    if std::env::var_os("REVGATE_SHOW_EVENTS").is_some() {
        println!("event {event} on member {id}, other member {other}: {:?}", member.consensus.status());
    }
    match event {
        0 | 1 => cluster.crash(id).await,
        2 if fastrand::bool() => {
            for id in cluster.ids() {
                cluster.crash(id).await;
            }
            cluster.repair().await;
        }
        3 | 4 => cluster.isolate(id),
        5 => cluster.network.lock().cut.extend((0..cluster.size).map(|_| (random_id(), random_id()))),
        6 => cluster.network.lock().cut.extend(cluster.ids().into_iter().map(|other| (other, id))),
        7 => _ = cluster.network.lock().delays.insert(id, millis(2_000)),
        8 => cluster.network.lock().loss_percent = fastrand::u32(..20),
        9 => _ = member.sync_time.send_replace(millis(300)),
        10 => _ = member.sync_time.send_replace(millis(60_000)),
        11 => *cluster.clock.skews.lock().entry(id).or_default() += millis(3_600_000),
        12 => member.state.store.flush(Box::new(drop)),
        13 | 14 => {
            for member in cluster.members() {
                spawn(async move { member.consensus.purge_log().await });
            }
        }
        15 if other != id => _ = spawn(async move { member.consensus.transfer_leadership(other).await }),
        16 => {
            let request = CompactionRequest { revision: cluster.history.lock().revision(), physical: false };
            spawn(async move { member.services.kv.compact(&Caller::default(), request).await.map(drop) });
        }
        17 => member.consensus.set_disk_full(Some(fastrand::u64(..128 << 10))),
        18 => {
            member.pause.begin();
            let (pause, length) = (member.pause.clone(), millis(4_000));
            spawn(tokio::time::sleep(length).map(move |()| pause.end()));
        }
        19 => _ = cluster.network.lock().refused.insert((id, other)),
        20 => _ = cluster.network.lock().rates.insert((id, other), fastrand::usize(500..10_000)),
        21 => member.pause.apply_times.lock().per_entry = millis(300),
        22 => cluster.network.lock().base_delay = millis(1_000),
        _ => cluster.repair().await,
    }
}

#[test]
fn clusters_stay_consistent_and_recover() {
    let started = Instant::now();
    let fails = |seed: &u64| catch_unwind(|| run_seed(*seed)).is_err();
    let failed: Vec<u64> = seeds().filter(fails).take(5).collect();
    assert!(failed.is_empty(), "seeds {failed:?} have failed");
    println!("simulation: {} seeds in {:?}", seeds().count(), started.elapsed());
}

#[cfg(tokio_unstable)]
#[test]
fn a_seed_repeats_a_run() {
    seeds().for_each(|seed| assert_eq!(run_seed(seed), run_seed(seed), "seed {seed}"));
}

#[test]
#[ignore = "needs many seeds: .ci/run simulation"]
fn the_checks_detect_deliberate_defects() {
    for (defect, symptom) in [
        (Defect::EntriesNotSynced, "I2"),
        (Defect::VotesNotSynced, "I5"),
        (Defect::ReadsWithoutReadIndex, "stale read"),
        (Defect::TermsNotCompared, "stale read"),
        (Defect::AnnouncementsNotCovered, "stale read"),
        (Defect::UnknownOutcomesRepeated, "written twice"),
        (Defect::LeasesByWallClock, "I7"),
    ] {
        let detects = |seed: &u64| {
            let attempt = || match defect {
                Defect::TermsNotCompared | Defect::AnnouncementsNotCovered => {
                    simulate(*seed, super::reads::run(Some(defect)))
                }
                _ => _ = simulate(*seed, run(Some(defect))),
            };
            let Err(panic) = catch_unwind(attempt) else { return false };
            let text = panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref().copied());
            text.is_some_and(|text| text.contains(symptom))
        };
        let seed = (1..5_000).find(detects).unwrap_or_else(|| panic!("{defect:?} was not detected"));
        println!("simulation: detected {defect:?} after {seed} seeds ({symptom})");
    }
}
