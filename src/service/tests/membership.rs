//! Changes of the membership: random ones during faults, and specific ones that have broken other systems.

use std::{sync::Arc, time::Duration};

use tokio::{task::JoinHandle, time::Instant};

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT, Member},
    network::INCARNATION,
    scenarios::scenario,
};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb as pb,
            peerpb::{JoinRequest, control_request::Request, control_response::Response},
        },
    },
    cluster::consensus::sim::spawn,
    service::Caller,
};

const TOKEN: &str = "etcd-cluster";

impl Member {
    pub(super) async fn add(&self, is_learner: bool) -> Result<u64, ApiError> {
        let request =
            pb::MemberAddRequest { peer_ur_ls: vec![format!("http://m{}:1", fastrand::u32(10..))], is_learner };
        Ok(self.call(self.services.cluster.member_add(&Caller::default(), request)).await?.member.unwrap().id)
    }

    async fn promote(&self, id: u64) -> Result<(), ApiError> {
        self.call(self.services.cluster.member_promote(&Caller::default(), pb::MemberPromoteRequest { id }))
            .await
            .map(drop)
    }

    async fn remove(&self, id: u64) -> Result<(), ApiError> {
        self.call(self.services.cluster.member_remove(&Caller::default(), pb::MemberRemoveRequest { id }))
            .await
            .map(drop)
    }

    /// Asks for an id on behalf of the initial member `id`.
    async fn join_as(&self, id: u64, token: &str) -> Result<u64, String> {
        let request = JoinRequest {
            repair: None,
            incarnation: INCARNATION,
            name: id.to_string(),
            peer_urls: vec![format!("http://m{id}:1")],
            cluster_token: token.into(),
            listed_urls: vec!["http://m1:1".into()],
        };
        match self.call(async { Ok(self.services.peer.join(request).await.response) }).await {
            Ok(Some(Response::Membership(ids))) => Ok(ids.member_id),
            other => Err(format!("{other:?}")),
        }
    }
}

impl Cluster {
    pub(super) async fn start_new(&self, id: u64) -> Arc<Member> {
        self.machines.lock().insert(id);
        Box::pin(self.restart(id)).await;
        self.member(id).unwrap()
    }

    /// Restarts all members, and returns the new leader. The caller must hold no reference to a running member.
    async fn restart_all(&self) -> Arc<Member> {
        for id in self.ids() {
            self.crash(id).await;
        }
        self.repair().await;
        self.settle().await
    }

    async fn wait_for_voters(&self, count: usize) {
        self.run_until("the voters are complete", || {
            self.leader().filter(|leader| leader.state.members.voters().len() == count)
        })
        .await;
    }
}

/// Sends random changes to random members. The changes overlap with each other and with faults.
#[derive(Default)]
pub(super) struct Operator {
    addition: Option<JoinHandle<Option<u64>>>,
    has_started: bool,
    /// Member that has lost its disk. No member is removed by request in such a run, so a quorum always survives.
    wiped: Option<u64>,
}

impl Operator {
    pub(super) async fn step(&mut self, cluster: &Cluster) {
        if !std::mem::replace(&mut self.has_started, true) && fastrand::u8(..4) == 0 {
            cluster.destroy(*self.wiped.insert(cluster.random_id())).await;
        }
        if let Some(addition) = self.addition.take_if(|addition| addition.is_finished())
            && let Some(id) = addition.await.unwrap()
        {
            cluster.start_new(id).await;
        }
        let (Some(member), other) = (fastrand::choice(cluster.current_members()), cluster.random_id()) else { return };
        let learner = member.state.members.list().into_iter().find(|member| member.is_learner);
        let has_added = self.addition.is_some() || cluster.ids().iter().any(|id| *id > cluster.size);
        match (learner, self.wiped) {
            (_, Some(id)) if !has_added => {
                self.addition = Some(spawn(async move { member.join_as(id, TOKEN).await.ok() }))
            }
            (Some(learner), _) if fastrand::u8(..4) > 0 => _ = spawn(async move { member.promote(learner.id).await }),
            (_, Some(_)) => {}
            _ if !has_added && fastrand::bool() => {
                self.addition = Some(spawn(async move { member.add(fastrand::bool()).await.ok() }))
            }
            _ if fastrand::bool() => _ = spawn(async move { member.remove(other).await }),
            _ => {}
        }
    }
}

#[test]
fn removed_members_stay_removed_after_a_restart() {
    scenario(3, async |cluster, leader, followers| {
        let kept = followers[0].id;
        leader.remove(leader.id).await.unwrap();
        followers[0].remove(followers[1].id).await.unwrap();
        drop((leader, followers));
        let last = cluster.restart_all().await;
        assert_eq!(last.state.members.voters(), [kept].into());
        assert_eq!(last.remove(kept).await, Err(ApiError::NotEnoughStartedMembers));
        cluster.run_for(5 * ELECTION_TIMEOUT).await;
        assert_eq!(last.get("key", false).await.unwrap().1, "old");
    });
}

#[test]
fn a_promotion_survives_a_snapshot_and_a_restart() {
    scenario(3, async |cluster, leader, mut followers| {
        let (id, away) = (followers[0].add(true).await.unwrap(), followers.remove(1).id);
        assert_eq!(leader.add(true).await, Err(ApiError::TooManyLearners));
        cluster.crash(away).await;
        cluster.start_new(id).await;
        cluster.run_for(8 * ELECTION_TIMEOUT).await;
        assert_eq!(leader.consensus.transfer_leadership(id).await, Err(ApiError::BadLeaderTransferee));
        followers[0].promote(id).await.unwrap();
        leader.consensus.purge_log().await.unwrap();
        cluster.run_for(ELECTION_TIMEOUT).await;
        cluster.repair().await;
        cluster.settle().await;
        assert_eq!(cluster.member(away).unwrap().metrics.snapshots_installed.get(), 1);
        drop((leader, followers));
        assert!(cluster.restart_all().await.state.members.voters().contains(&id));
    });
}

#[test]
fn an_unreachable_member_stays_a_learner() {
    scenario(1, async |cluster, leader, _| {
        let id = leader.add(false).await.unwrap();
        cluster.run_for(10 * ELECTION_TIMEOUT).await;
        assert_eq!(leader.promote(id).await, Err(ApiError::LearnerNotReady));
        drop(leader);
        let leader = cluster.restart_all().await;
        leader.put("key", "new").await.unwrap();
        leader.remove(id).await.unwrap();
    });
}

#[test]
fn new_members_start_from_a_snapshot_and_become_voters_under_load() {
    scenario(1, async |cluster, leader, _| {
        let began = Instant::now();
        let first = cluster.start_new(leader.add(false).await.unwrap()).await;
        cluster.start_new(leader.add(false).await.unwrap()).await;
        while leader.state.members.voters().len() < 3 {
            assert!(began.elapsed() < 7 * ELECTION_TIMEOUT);
            leader.put("key", &format!("{:?}", began.elapsed())).await.unwrap();
            cluster.run_for(Duration::from_millis(20)).await;
        }
        assert_eq!(first.metrics.snapshots_installed.get(), 1);
        cluster.crash(leader.id).await;
        cluster.settle().await.put("key", "last").await.unwrap();
    });
}

#[test]
fn a_removal_that_would_cost_the_quorum_is_refused() {
    scenario(3, async |cluster, leader, followers| {
        followers[0].consensus.set_disk_full(Some(0));
        assert_eq!(leader.remove(followers[1].id).await, Err(ApiError::UnhealthyCluster));
        cluster.destroy(followers[0].id).await;
        assert_eq!(followers[1].remove(followers[1].id).await, Err(ApiError::UnhealthyCluster));
        assert_eq!(leader.remove(leader.id).await, Err(ApiError::UnhealthyCluster));
        assert_eq!(followers[1].remove(99).await, Err(ApiError::MemberNotFound));
        followers[1].remove(followers[0].id).await.unwrap();
    });
}

#[test]
fn a_call_that_failed_before_an_election_refuses_no_removal() {
    scenario(3, async |cluster, leader, followers| {
        let (successor, distant) = (&followers[0], followers[1].id);
        cluster.network.lock().delays.insert(distant, ELECTION_TIMEOUT / 4);
        cluster.network.lock().refused.insert((successor.id, distant));
        assert!(successor.consensus.ask(distant, Request::CanLead(Default::default())).await.is_none());
        cluster.network.lock().refused.clear();
        leader.consensus.transfer_leadership(successor.id).await.unwrap();
        assert_eq!(successor.remove(leader.id).await, Ok(()));
    });
}

#[test]
fn a_leader_does_not_wait_for_a_member_that_misses_its_heartbeats() {
    scenario(3, async |cluster, leader, followers| {
        cluster.destroy(followers[0].id).await;
        cluster.run_for(6 * ELECTION_TIMEOUT).await;
        leader.put("key", "new").await.unwrap();
        let began = Instant::now();
        assert_eq!(leader.remove(followers[1].id).await, Err(ApiError::UnhealthyCluster));
        assert!(began.elapsed() < ELECTION_TIMEOUT);
        leader.remove(followers[0].id).await.unwrap();
    });
}

#[test]
fn a_member_that_has_lost_its_disk_gets_a_new_id() {
    scenario(3, async |cluster, leader, followers| {
        let (lost, other) = (followers[0].id, &followers[1]);
        assert!(other.join_as(lost, TOKEN).await.unwrap_err().contains("is running with the same peer URL"));
        assert!(other.join_as(9, TOKEN).await.unwrap_err().contains("a majority of the voters"));
        cluster.destroy(lost).await;
        assert!(other.join_as(lost, "other").await.unwrap_err().contains("--initial-cluster-token"));
        let id = other.join_as(lost, TOKEN).await.unwrap();
        assert_eq!(leader.join_as(lost, TOKEN).await, Ok(id));
        assert!(id != lost && leader.state.members.is_removed(lost));
        cluster.start_new(id).await;
        cluster.wait_for_voters(3).await;
    });
}

#[test]
fn a_forced_member_keeps_entries_that_it_has_not_applied() {
    scenario(3, async |cluster, leader, mut followers| {
        let survivor = followers.remove(1).id;
        cluster.destroy(followers[0].id).await;
        leader.put("key", "acknowledged").await.unwrap();
        cluster.crash(survivor).await;
        cluster.destroy(leader.id).await;
        *cluster.forced.lock() = Some(survivor);
        assert_eq!(cluster.restart_all().await.get("key", false).await.unwrap().1, "acknowledged");
        cluster.start_new(cluster.restart_all().await.add(false).await.unwrap()).await;
        cluster.wait_for_voters(2).await;
    });
}

#[test]
fn a_removal_disarms_the_quota_alarm_of_the_member() {
    scenario(3, async |_, leader, followers| {
        let (action, alarm) = (pb::alarm_request::AlarmAction::Activate.into(), pb::AlarmType::Nospace.into());
        let request = pb::AlarmRequest { action, member_id: followers[0].id, alarm };
        leader.services.maintenance.alarm(&Caller::default(), request).await.unwrap();
        assert_eq!(leader.put("key", "refused").await, Err(ApiError::NoSpace));
        leader.remove(followers[0].id).await.unwrap();
        leader.put("key", "new").await.unwrap();
    });
}

#[test]
fn a_sole_voter_reads_a_write_that_its_learner_has_acknowledged_first() {
    scenario(1, async |cluster, leader, _| {
        let learner = cluster.start_new(leader.add(true).await.unwrap()).await;
        cluster.settle().await;
        leader.pause.apply_times.lock().per_entry = Duration::from_millis(300);
        let revision = learner.put("key", "new").await.unwrap();
        assert!(leader.state.store.revision() < revision);
        assert_eq!(leader.get("key", false).await.unwrap().1, "new");
    });
}
