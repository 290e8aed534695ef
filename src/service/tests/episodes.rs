//! Runs in which the cluster must make progress, not only stay consistent.
//!
//! The network and the disks may be as slow as the manual allows. Each episode injects one fault that leaves a
//! connected majority, and checks that the cluster reacts within a bound.

use std::{
    collections::BTreeSet,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    clients::{keep_lease, use_key},
    cluster::{Cluster, Conditions, ELECTION_TIMEOUT, Member, SYNC_TIME},
    locks::{check_holders, hold_locks},
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{self as pb, request_op::Request::RequestPut},
    },
    cluster::consensus::sim::spawn,
    service::Caller,
    store::{apply::DELETED_KEYS_MAX, members::FEATURE_LEVEL},
};

/// Longest round trip and longest sync with which the default settings must work.
pub(super) const SLOW: Duration = Duration::from_millis(500);
const EPISODES_PER_RUN: usize = 2;
const RENEWED_TTL: Duration = Duration::from_secs(12);
/// Bytes per second of a limited link. Values and links are a tenth of their real size, which saves processor time.
pub(super) const RATE: usize = 12_500;
pub(super) const LARGE_VALUE_BYTES: usize = 140_000;

/// Runs random episodes while clients work. Returns the stopped cluster.
pub(super) async fn run() -> Arc<Cluster> {
    let random = |min: Duration| [min, SLOW, min.max(SLOW.mul_f64(fastrand::f64()))][fastrand::usize(..3)];
    let conditions = Conditions { round_trip: random(Duration::ZERO), sync_time: random(SYNC_TIME) };
    let cluster = Cluster::start_in(conditions, if fastrand::bool() { 3 } else { 5 }, None).await;
    let show = |event: &str| {
        if std::env::var_os("REVGATE_SHOW_EVENTS").is_some() {
            println!("{event}: {} members, {conditions:?}", cluster.size);
        }
    };
    show("start");
    cluster.expect_writes(&cluster.members(), Duration::ZERO, "the start").await;
    if fastrand::u8(..4) == 0 {
        show("idle");
        cluster.stay_idle().await;
    }
    let (stop, renewing) = (CancellationToken::new(), Arc::new(AtomicU64::new(cluster.random_id())));
    let lease = cluster.settle().await.grant_for(RENEWED_TTL).await.unwrap();
    let clients = [
        spawn(keep_lease(cluster.clone(), lease, renewing.clone(), stop.clone())),
        spawn(use_key(cluster.clone(), "a", stop.clone())),
    ];
    let lockers = [(); 2].map(|()| spawn(hold_locks(cluster.clone(), stop.clone())));
    for _ in 0..EPISODES_PER_RUN {
        cluster.run_for(Duration::from_millis(fastrand::u64(..2_000))).await;
        let episode = fastrand::u8(..8);
        show(&format!("episode {episode}"));
        match episode {
            0 => cluster.crash_leader().await,
            1 | 2 => cluster.cut_off_minority(fastrand::bool()).await,
            3 => cluster.block_calls_to_leader().await,
            4 => cluster.put_large_value(cluster.random_id(), fastrand::usize(1..=LARGE_VALUE_BYTES)).await,
            5 => cluster.let_lag(renewing.load(Relaxed)).await,
            6 => cluster.crash_during_deletion(fastrand::bool()).await,
            _ => cluster.end_large_leases().await,
        }
        cluster.repair().await;
        cluster.expect_writes(&cluster.members(), Duration::ZERO, "the repair").await;
    }
    stop.cancel();
    for client in clients {
        let result = cluster.run_during(20 * ELECTION_TIMEOUT, client).await.expect("a client has no response");
        result.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    }
    cluster.finish().await;
    check_holders(&cluster, lockers).await;
    cluster
}

/// Returns a value that no other write has.
fn unique_value(bytes: usize) -> String {
    format!("{:x}{}", fastrand::u64(..), noise(bytes))
}

/// Returns text that is not worth compressing, so that it takes its size in the log and on a link.
pub(super) fn noise(bytes: usize) -> String {
    let mut random = fastrand::Rng::with_seed(1);
    (0..bytes).map(|_| char::from(random.u8(..128))).collect()
}

impl Cluster {
    /// Returns the time that an operation of a few round trips and syncs may take.
    fn latency(&self) -> Duration {
        let Conditions { round_trip, sync_time } = *self.conditions.lock();
        4 * (round_trip + sync_time)
    }

    async fn current_leader(&self) -> Arc<Member> {
        self.run_until("a member leads", || self.leader()).await
    }

    fn term(&self) -> u64 {
        self.members().iter().map(|member| member.consensus.term()).max().unwrap()
    }

    /// Checks that all these members accept a write within the time of a few elections, and `extra`.
    pub(super) async fn expect_writes(&self, members: &[Arc<Member>], extra: Duration, cause: &str) {
        let write = async |member: &Arc<Member>| {
            while member.put("probe", &unique_value(0)).await.is_err() {
                sleep(ELECTION_TIMEOUT / 10).await;
            }
        };
        let limit = extra + 8 * ELECTION_TIMEOUT + 3 * self.latency();
        let written = self.run_during(limit, join_all(members.iter().map(&write))).await;
        assert!(written.is_some(), "I13: no write succeeds within {limit:?} after {cause}");
    }

    /// Checks that an idle cluster keeps its leader, and ends an abandoned lease.
    pub(super) async fn stay_idle(&self) {
        let (leader, ttl) = (self.settle().await, Duration::from_secs(5));
        let (term, lease) = (self.term(), leader.grant_for(ttl).await);
        self.run_for(ttl + 2 * ELECTION_TIMEOUT + self.latency()).await;
        assert_eq!(self.term(), term, "I12: an idle cluster has held an election");
        assert!(lease.is_ok_and(|lease| !leader.state.lessor.contains(lease)), "I11: an abandoned lease has not ended");
    }

    pub(super) async fn crash_leader(&self) {
        let id = self.current_leader().await.id;
        self.crash(id).await;
        self.expect_writes(&self.members(), Duration::ZERO, "a crash of the leader").await;
    }

    /// Checks that streams that require a leader end on these members.
    async fn expect_no_leader(&self, members: &[Arc<Member>]) {
        let ends = join_all(members.iter().map(|member| member.consensus.leaderless(3 * ELECTION_TIMEOUT)));
        let ended = self.run_during(6 * ELECTION_TIMEOUT + self.latency(), ends).await;
        assert!(ended.is_some(), "I14: a stream that requires a leader stays open");
    }

    /// Cuts off the largest minority. Its members still reach each other.
    pub(super) async fn cut_off_minority(&self, has_leader: bool) {
        let (leader, mut members) = (self.current_leader().await.id, self.members());
        fastrand::shuffle(&mut members);
        members.sort_by_key(|member| (member.id == leader) != has_leader);
        let (minority, majority) = members.split_at(members.len() / 2);
        let links = minority.iter().flat_map(|a| majority.iter().flat_map(|b| [(a.id, b.id), (b.id, a.id)]));
        self.network.lock().cut.extend(links);
        tokio::join!(self.expect_no_leader(minority), self.expect_writes(majority, Duration::ZERO, "a partition"));
    }

    /// Lets a follower receive the calls of the leader, and blocks its own calls.
    async fn block_calls_to_leader(&self) {
        let (leader, mut followers) = (self.current_leader().await, self.members());
        followers.retain(|member| member.id != leader.id);
        let follower = fastrand::choice(followers).unwrap();
        self.network.lock().refused.insert((follower.id, leader.id));
        let reader = Arc::clone(&follower);
        spawn(async move { reader.get("a", false).await });
        // A request in flight delays the call that detects the fault.
        self.run_for(self.latency()).await;
        self.expect_no_leader(&[follower]).await;
    }

    /// Limits all links, and writes a value that takes many election timeouts to transfer.
    pub(super) async fn put_large_value(&self, id: u64, bytes: usize) {
        let links = self.ids().into_iter().flat_map(|from| self.ids().into_iter().map(move |to| ((from, to), RATE)));
        self.network.lock().rates.extend(links);
        let (member, term) = (self.member(id).unwrap(), self.term());
        // The client may time out before the transfer ends.
        self.run_during(ELECTION_TIMEOUT, member.put("large", &unique_value(bytes))).await;
        let transfer = Duration::from_secs((bytes / RATE) as u64);
        self.expect_writes(&self.members(), 2 * transfer, "a large put").await;
        assert_eq!(self.term(), term, "I12: a large put has caused an election");
    }

    /// Puts a follower further behind than the TTL of the renewed lease.
    pub(super) async fn let_lag(&self, id: u64) {
        let (leader, term, lag) = (self.current_leader().await, self.term(), RENEWED_TTL + 3 * ELECTION_TIMEOUT);
        if leader.id == id {
            return;
        }
        self.network.lock().rates.insert((leader.id, id), RATE);
        // Each value takes a second.
        for _ in 0..lag.as_secs() {
            let leader = Arc::clone(&leader);
            spawn(async move { leader.put("burst", &unique_value(RATE)).await });
            self.run_for(Duration::from_millis(20)).await;
        }
        self.run_for(lag).await;
        assert_eq!(self.term(), term, "I12: a lagging follower has caused an election");
    }

    /// Grants a lease, and attaches keys whose names begin with its id.
    pub(super) async fn fill_lease(member: &Member, keys: u64) -> Result<i64, ApiError> {
        let lease = member.grant_for(Duration::from_secs(600)).await?;
        let put = |number| pb::PutRequest { key: format!("{lease}/{number}").into(), lease, ..Default::default() };
        let puts: Vec<_> = (0..keys).map(|number| pb::RequestOp { request: Some(RequestPut(put(number))) }).collect();
        let txns = puts.chunks(100).map(|puts| pb::TxnRequest { success: puts.into(), ..Default::default() });
        let write = async |txn| member.call(member.services.kv.txn(&Caller::default(), txn)).await;
        join_all(txns.map(&write)).await.into_iter().try_for_each(|result| result.map(drop)).map(|()| lease)
    }

    /// Crashes a member while more keys are deleted than one step may delete.
    pub(super) async fn crash_during_deletion(&self, is_revocation: bool) {
        let is_raised = |leader: &Arc<Member>| leader.state.members.feature_level() == FEATURE_LEVEL;
        let leader = self.run_until("the feature level is raised", || self.leader().filter(is_raised)).await;
        let keys = DELETED_KEYS_MAX * 6 / 5;
        let lease = Cluster::fill_lease(&leader, keys).await.expect("I13: a healthy cluster has refused a write");
        let (client, prefix) = (self.member(self.random_id()).unwrap(), format!("{lease}/"));
        let victim = if fastrand::bool() { client.id } else { leader.id };
        drop(leader);
        let (key, range_end) = (prefix.clone().into(), format!("{lease}0").into());
        spawn(async move {
            if is_revocation {
                return client.revoke(lease).await;
            }
            let delete = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            client.call(client.services.kv.delete_range(&Caller::default(), delete)).await.map(drop)
        });
        self.run_for((self.latency() / 2 + Duration::from_millis(15)).mul_f64(fastrand::f64())).await;
        self.crash(victim).await;
        self.expect_writes(&self.members(), Duration::ZERO, "a crash").await;
        self.run_for(Duration::from_millis(1)).await;
        let members = self.members();
        let deletions = self.deletions.lock();
        let deleted = || deletions.iter().filter(|(key, _)| key.starts_with(&prefix));
        let count = deleted().count() as u64;
        assert!([0, keys].contains(&count), "I15: {count} of {keys} keys are deleted");
        let revisions: BTreeSet<_> = deleted().map(|(_, deletion)| deletion.revision).collect();
        assert!(revisions.len() <= 1, "I15: one request has deleted keys at the revisions {revisions:?}");
        // A follower may apply the deletion before the leader does, so each member is judged by its own revision.
        for member in members.iter().filter(|_| is_revocation) {
            let has_keys = revisions.first().is_none_or(|deleted_at| member.state.store.revision() < *deleted_at);
            assert_eq!(member.state.lessor.contains(lease), has_keys, "I15: a lease and its keys have ended apart");
        }
    }

    /// Revokes leases whose keys take several election timeouts to delete.
    pub(super) async fn end_large_leases(&self) {
        let (leader, term) = (self.current_leader().await, self.term());
        let leases = join_all([(); 5].map(|()| Cluster::fill_lease(&leader, DELETED_KEYS_MAX))).await;
        self.expect_writes(&self.members(), Duration::ZERO, "some writes").await;
        for member in self.members() {
            member.pause.apply_times.lock().per_key = ELECTION_TIMEOUT * 3 / 5 / DELETED_KEYS_MAX as u32;
        }
        let revocations = join_all(leases.into_iter().flatten().map(|lease| leader.revoke(lease)));
        self.run_during(10 * ELECTION_TIMEOUT, revocations).await;
        self.expect_writes(&self.members(), 3 * ELECTION_TIMEOUT, "a long apply").await;
        assert_eq!(self.term(), term, "I12: a long apply has caused an election");
    }
}
