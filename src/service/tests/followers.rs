//! Requests on a follower that lags, that is cut off, or whose limits differ from the leader's.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::{cluster::ELECTION_TIMEOUT, scenarios::scenario};
use crate::{
    base::{
        error::ApiError,
        proto::{
            authpb::{Permission, permission},
            etcdserverpb::{self as pb, LeaseGrantRequest, LeaseRevokeRequest, MoveLeaderRequest},
            peerpb::control_request::Request,
            revgatepb::command::Request as Command,
            v3electionpb::CampaignRequest,
            v3lockpb::LockRequest,
        },
    },
    cluster::consensus::sim::spawn,
    service::{Caller, HoldRequest},
};

#[test]
fn a_lagging_follower_grants_no_lock_and_no_election_after_the_lease_has_ended() {
    scenario(3, async |cluster, leader, followers| {
        cluster.network.lock().delays.insert(followers[0].id, Duration::from_millis(40));
        for is_lock in [true, false] {
            let granted = leader.services.lease.grant(&Caller::default(), LeaseGrantRequest { id: 0, ttl: 60 }).await;
            let (lease, services) = (granted.unwrap().id, followers[0].services.clone());
            let revision = leader.state.store.revision();
            let waiter = spawn(async move {
                let (caller, name) = (Caller::default(), "name".into());
                if is_lock {
                    services.lock.lock(&caller, LockRequest { name, lease }).await.map(drop)
                } else {
                    services
                        .election
                        .campaign(&caller, CampaignRequest { name, lease, value: "v".into() })
                        .await
                        .map(drop)
                }
            });
            cluster
                .run_until("the key is committed", || (leader.state.store.revision() > revision).then_some(()))
                .await;
            leader.services.lease.revoke(&Caller::default(), LeaseRevokeRequest { id: lease }).await.unwrap();
            let expired = if is_lock { ApiError::LockSessionExpired } else { ApiError::CandidateSessionExpired };
            assert_eq!(waiter.await.unwrap(), Err(expired));
        }
    });
}

#[test]
fn a_write_that_the_leader_refuses_fails_alone() {
    scenario(3, async |cluster, leader, followers| {
        drop((leader, followers));
        // Only one member gets a lower limit, and then becomes the leader.
        cluster.flags.lock().request_bytes_max = 100_000;
        let strict = cluster.members().into_iter().find(|member| !member.consensus.status().is_leader).unwrap().id;
        cluster.crash(strict).await;
        cluster.restart(strict).await;
        let request = MoveLeaderRequest { target_id: strict };
        let former = cluster.settle().await;
        former.services.maintenance.move_leader(&Caller::default(), request).await.unwrap();
        let (leader, follower) = (cluster.settle().await, former);
        let revision = leader.state.store.revision();
        let values: Vec<_> =
            (0..40).map(|number| format!("{number:02}").repeat(if number % 19 == 7 { 100_000 } else { 1 })).collect();
        let outcomes = join_all(values.iter().map(|value| follower.put("key", value))).await;
        for (value, outcome) in values.iter().zip(outcomes) {
            assert_eq!(outcome.err(), (value.len() > 2).then_some(ApiError::RequestTooLarge));
        }
        assert_eq!(leader.state.store.revision(), revision + 38);
    });
}

#[test]
fn entries_and_heartbeats_wake_no_task_that_waits_for_another_role() {
    scenario(3, async |cluster, leader, followers| {
        leader.put("key", "first").await.unwrap();
        cluster.run_for(ELECTION_TIMEOUT).await;
        let has_changed = followers[0].consensus.role_changes();
        for number in 0..10 {
            leader.put("key", &number.to_string()).await.unwrap();
        }
        cluster.run_for(ELECTION_TIMEOUT).await;
        assert!(!has_changed());
        leader.consensus.transfer_leadership(followers[1].id).await.unwrap();
        cluster.run_until("the follower has another leader", || has_changed().then_some(())).await;
    });
}

#[test]
fn a_follower_of_a_leader_without_a_quorum_has_no_leader() {
    scenario(5, async |cluster, leader, followers| {
        let (follower, majority) = followers.split_first().unwrap();
        for (a, b) in [&leader, follower].into_iter().flat_map(|a| majority.iter().map(|b| (a.id, b.id))) {
            cluster.network.lock().cut.extend([(a, b), (b, a)]);
        }
        let leaderless = follower.consensus.leaderless(3 * ELECTION_TIMEOUT);
        assert!(timeout(6 * ELECTION_TIMEOUT, leaderless).await.is_ok(), "streams that require a leader stay open");
    });
}

#[test]
fn a_follower_that_cannot_call_its_leader_has_no_leader_until_it_can() {
    scenario(3, async |cluster, leader, followers| {
        let follower = &followers[0];
        cluster.network.lock().refused.insert((follower.id, leader.id));
        assert_eq!(follower.put("key", "lost").await, Err(ApiError::NoLeader));
        assert!(!follower.services.has_leader());
        cluster.network.lock().refused.clear();
        follower.put("key", "new").await.unwrap();
        assert_eq!(cluster.settle().await.id, leader.id);
    });
}

#[test]
fn a_lagging_follower_does_not_report_a_free_lock_as_held_after_its_ttl() {
    scenario(3, async |_, leader, followers| {
        followers[0].pause.apply_times.lock().per_entry = Duration::from_secs(3);
        let request = HoldRequest { name: "name".into(), holder: "late".into(), ttl: Some(2), wait: Duration::ZERO };
        let held =
            followers[0].services.lock.hold(&Caller::default(), request, None).await.map(|attempt| attempt.response);
        assert_eq!((held, leader.state.lessor.ids()), (Err(ApiError::LockSessionExpired), Vec::new()));
    });
}

#[test]
fn the_leader_checks_the_permissions_of_a_renewal_on_a_lagging_follower() {
    scenario(3, async |cluster, leader, followers| {
        let (root, ann, hashed_password) = (|| "root".to_owned(), || "ann".to_owned(), || "aGFzaA==".to_owned());
        let user = |name| pb::AuthUserAddRequest { name, hashed_password: hashed_password(), ..Default::default() };
        let perm = Permission { perm_type: permission::Type::Write.into(), key: "own".into(), ..Default::default() };
        let ttl = Duration::from_secs(60);
        let (own, foreign) = (leader.grant_for(ttl).await.unwrap(), leader.grant_for(ttl).await.unwrap());
        leader.put_if("own", "1", None, own).await.unwrap();
        for command in [
            Command::AuthUserAdd(user(root())),
            Command::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
            Command::AuthUserAdd(user(ann())),
            Command::AuthRoleAdd(pb::AuthRoleAddRequest { name: ann() }),
            Command::AuthRoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name: ann(), perm: Some(perm) }),
            Command::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: ann(), role: ann() }),
        ] {
            leader.services.core.propose_own(command).await.unwrap();
        }
        cluster.settle().await;
        let behind = &followers[0];
        behind.pause.apply_times.lock().per_entry = ELECTION_TIMEOUT;
        leader.put_if("foreign", "2", None, foreign).await.unwrap();
        leader.services.core.propose_own(Command::AuthEnable(Default::default())).await.unwrap();

        let renew = async |name: Option<String>, id| {
            let request = pb::LeaseKeepAliveRequest { id };
            behind.services.lease.keep_alive(&Caller::new(None, name), request).await.map(|response| response.ttl)
        };
        let applied = behind.consensus.status().applied;
        assert_eq!((renew(Some(ann()), own).await, behind.consensus.status().applied), (Ok(60), applied));
        let refused = tokio::join!(renew(None, own), renew(Some(ann()), foreign));
        assert_eq!(refused, (Err(ApiError::CredentialsMissing), Err(ApiError::PermissionDenied)));

        // The follower has not applied this login.
        cluster.settle().await;
        let token = format!("abcdefghijklmnop.{}", leader.consensus.status().applied + 5);
        leader.state.auth.assign_token("ann", &token, leader.state.auth.revision()).unwrap();
        leader.services.core.propose_own(Command::FeatureLevelSet(1)).await.unwrap();
        for _ in 0..2 {
            assert!(timeout(ELECTION_TIMEOUT / 3, behind.services.auth.look_up(&token)).await.is_ok());
        }
        assert!(behind.services.auth.is_known(&Caller::new(Some(token), None)));
        leader.services.core.propose_own(Command::AuthDisable(Default::default())).await.unwrap();
    });
}

#[test]
fn a_lagging_follower_renews_the_lease_of_a_key_only_while_the_key_is_unchanged() {
    scenario(3, async |cluster, leader, followers| {
        let (lease, behind) = (leader.grant_for(Duration::from_secs(60)).await.unwrap(), &followers[0]);
        leader.put_if("leased", "first", None, lease).await.unwrap();
        cluster.settle().await;
        behind.pause.apply_times.lock().per_entry = ELECTION_TIMEOUT;
        let renew = async || {
            let kv = behind.state.store.get(b"leased", 0).unwrap().unwrap();
            behind.services.lease.keep_key_alive(&Caller::default(), kv).await
        };
        leader.put("other", "write").await.unwrap();
        assert_eq!(renew().await, Some(60));
        leader.put("leased", "without a lease").await.unwrap();
        assert_eq!(renew().await, None);
    });
}

#[test]
fn a_follower_notices_the_silence_of_its_leader_while_it_waits_for_a_confirmation() {
    scenario(5, async |cluster, leader, followers| {
        let (follower, majority) = followers.split_first().unwrap();
        cluster.network.lock().refused.insert((follower.id, leader.id));
        assert!(follower.consensus.ask(leader.id, Request::CanLead(Default::default())).await.is_none());
        cluster.network.lock().refused.clear();
        for (a, b) in [&leader, follower].into_iter().flat_map(|a| majority.iter().map(|b| (a.id, b.id))) {
            cluster.network.lock().cut.extend([(a, b), (b, a)]);
        }
        let leaderless = follower.consensus.leaderless(3 * ELECTION_TIMEOUT);
        assert!(timeout(6 * ELECTION_TIMEOUT, leaderless).await.is_ok(), "streams that require a leader stay open");
    });
}

#[test]
fn a_lock_that_can_be_neither_confirmed_nor_released_has_an_unknown_outcome() {
    scenario(3, async |cluster, leader, followers| {
        followers[0].pause.apply_times.lock().per_entry = Duration::from_millis(300);
        let (services, revision) = (followers[0].services.clone(), leader.state.store.revision());
        let request = HoldRequest { name: "name".into(), holder: "text".into(), ttl: None, wait: Duration::ZERO };
        let hold = spawn(async move {
            services.lock.hold(&Caller::default(), request, None).await.map(|attempt| attempt.response)
        });
        let committed = || leader.consensus.status().committed == followers[0].consensus.status().committed;
        cluster
            .run_until("the key is committed", || {
                (leader.state.store.revision() > revision && committed()).then_some(())
            })
            .await;
        cluster.isolate(followers[0].id);
        assert_eq!(hold.await.unwrap(), Err(ApiError::Timeout));
    });
}
