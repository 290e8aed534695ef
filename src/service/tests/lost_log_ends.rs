//! Members whose disks lose acknowledged entries without a trace.

use std::{fs, path::Path};

use futures_util::{StreamExt as _, stream};

use super::{
    cluster::{Cluster, Conditions, ELECTION_TIMEOUT, simulate},
    scenarios::scenario,
};
use crate::{
    base::proto::{
        etcdserverpb as pb,
        peerpb::{self, EntrySample},
        revgatepb::command::Request,
    },
    store::apply::fixture,
};

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else if let Err(error) = fs::copy(entry.path(), target) {
            // The log prepares its next segment in the background.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
}

/// Writes a value, and then crashes members whose files lose it.
async fn lose_last_write(cluster: &Cluster, ids: &[u64]) {
    let copy = |id| cluster.data_dir(id).with_extension("copy");
    ids.iter().for_each(|id| copy_dir(&cluster.data_dir(*id), &copy(*id)));
    cluster.settle().await.put("key", "acknowledged").await.unwrap();
    cluster.settle().await;
    for &id in ids {
        cluster.crash(id).await;
        fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        fs::rename(copy(id), cluster.data_dir(id)).unwrap();
    }
}

#[test]
fn the_only_member_with_a_write_becomes_the_leader() {
    for (size, restarts_too) in [(3, false), (3, true), (5, false)] {
        scenario(size, move |cluster, _, followers| async move {
            let intact = followers[0].id;
            drop(followers);
            lose_last_write(&cluster, &Vec::from_iter(cluster.ids().into_iter().filter(|id| *id != intact))).await;
            if restarts_too {
                cluster.crash(intact).await;
            }
            cluster.repair().await;
            assert_eq!(cluster.settle().await.id, intact);
            for member in cluster.members() {
                assert_eq!(member.get("key", false).await.unwrap().1, "acknowledged");
            }
        });
    }
}

#[test]
fn a_member_that_has_lost_a_write_does_not_elect_one_that_never_had_it() {
    scenario(3, async |cluster, leader, followers| {
        let (former, intact, behind) = (leader.id, followers[0].id, followers[1].id);
        let copy = cluster.data_dir(former).with_extension("copy");
        copy_dir(&cluster.data_dir(former), &copy);
        cluster.isolate(behind);
        // The member that is behind now campaigns all the time.
        cluster.run_until("it has no leader", || (!followers[1].services.has_leader()).then_some(())).await;
        leader.put("key", "acknowledged").await.unwrap();
        drop(leader);
        cluster.crash(former).await;
        fs::remove_dir_all(cluster.data_dir(former)).unwrap();
        fs::rename(copy, cluster.data_dir(former)).unwrap();
        cluster.repair().await;
        let leader = cluster.settle().await;
        assert_eq!((leader.id, leader.get("key", false).await.unwrap().1.as_str()), (intact, "acknowledged"));
    });
}

#[test]
fn a_member_with_a_longer_log_that_cannot_win_only_delays_the_election() {
    scenario(3, async |cluster, leader, followers| {
        let ids = Vec::from_iter(followers.into_iter().map(|member| member.id));
        for &id in &ids {
            cluster.network.lock().refused.insert((leader.id, id));
            cluster.crash(id).await;
        }
        leader.put("key", "uncommitted").await.unwrap_err();
        for &id in &ids {
            Box::pin(cluster.restart(id)).await;
        }
        let other = cluster.run_until("another member leads", || cluster.leader().filter(|new| new.id != leader.id));
        assert_eq!(other.await.get("key", false).await.unwrap().1, "old");
    });
}

#[test]
fn a_member_that_knows_another_leader_of_the_same_term_returns() {
    scenario(3, async |cluster, leader, _| {
        let others = Vec::from_iter(cluster.members().into_iter().filter(|member| member.id != leader.id));
        cluster.isolate(others[0].id);
        cluster.run_for(2 * ELECTION_TIMEOUT).await;
        leader.consensus.resign("a test").await;
        cluster.run_until("a new leader", || cluster.leader().filter(|new| new.id == others[1].id)).await;
        // A member that has started from an older copy can elect a second leader in one term.
        let vote = Some(peerpb::Vote { term: others[1].consensus.term(), candidate: leader.id, committed: true });
        let heartbeat =
            peerpb::control_request::Request::Heartbeat(peerpb::AppendRequest { vote, ..Default::default() });
        others[0].consensus.receive_control(heartbeat).await.unwrap();
        cluster.repair().await;
        // The member first waits for the entries, which could show another past.
        let term = others[1].consensus.term();
        cluster.run_for(ELECTION_TIMEOUT * 5 / 2).await;
        assert_eq!(others[0].consensus.term(), term);
        let committed = others[1].consensus.status().last_log_index;
        cluster
            .run_until("the member follows", || (others[0].consensus.status().applied >= committed).then_some(()))
            .await;
    });
}

#[test]
fn another_entry_at_the_same_position_stops_a_follower() {
    let cases = [(true, true, false), (false, true, false), (true, false, false), (true, true, true)];
    for (is_applied, has_lineage, is_second_leader) in cases {
        simulate(1, async move {
            let cluster = Cluster::new(Conditions::FAST, 3, None, None);
            if !has_lineage {
                cluster.network.lock().old_members.extend((1..=3).map(|id| (id, 3)));
            }
            cluster.repair().await;
            let leader = cluster.settle().await;
            let follower = cluster.member(leader.id % 3 + 1).unwrap();
            let has_level = || (has_lineage == (follower.state.members.lineage().id != 0)).then_some(());
            cluster.run_until("the feature level", has_level).await;
            let put = pb::PutRequest { key: "key".into(), ..Default::default() };
            // A write of a client would need the minimum level.
            leader.consensus.propose(fixture::command(Request::Put(put))).await.unwrap();
            cluster.settle().await;
            cluster.isolate(follower.id);
            *cluster.damaged.lock() = Some(follower.id);
            let end = follower.consensus.log_end();
            let (term, index) = if is_applied { (end.term, end.index) } else { (end.term + 1, end.index + 1) };
            let candidate = if is_second_leader { follower.id % 3 + 1 } else { leader.id };
            // The kind 2 is an entry without commands.
            let request = peerpb::AppendRequest {
                vote: Some(peerpb::Vote { term, candidate, committed: true }),
                previous: Some(peerpb::Position { term: end.term, index: index - 1 }),
                entries: vec![peerpb::Entry { term, kind: 2, ..Default::default() }],
                ..Default::default()
            };
            let send = |samples| follower.consensus.replicate(samples, stream::iter([request.clone()]).boxed());
            let mut samples = Vec::new();
            if is_second_leader {
                assert!(send(Vec::new()).next().await.is_none());
                assert!(!follower.consensus.is_condemned(), "a member with a working leader stays");
                cluster.run_for(ELECTION_TIMEOUT).await;
            }
            if !is_applied {
                assert!(send(leader.consensus.samples()).next().await.is_some());
                samples.push(EntrySample { term, index, batch_id: 7 });
            }
            assert!(send(samples).next().await.is_none());
            assert_eq!((follower.consensus.is_condemned(), follower.consensus.has_diverged()), (true, is_applied));
            assert!(has_level().is_some());
            cluster.destroy(follower.id).await;
            cluster.finish().await;
        });
    }
}

#[test]
fn without_a_lineage_another_entry_stops_a_follower_only_if_clients_have_stored_something() {
    for (role, is_used) in [("root", false), ("reader", true)] {
        simulate(1, async move {
            let cluster = Cluster::new(Conditions::FAST, 3, None, None);
            cluster.network.lock().old_members.extend((1..=3).map(|id| (id, 3)));
            cluster.repair().await;
            let leader = cluster.run_until("a leader", || cluster.leader()).await;
            let follower = cluster.member(leader.id % 3 + 1).unwrap();
            let request = pb::AuthRoleAddRequest { name: role.into() };
            leader.consensus.propose(fixture::command(Request::AuthRoleAdd(request))).await.unwrap();
            cluster.run_until("the role", || follower.state.auth.role_names().pop()).await;
            assert_eq!((follower.state.store.revision(), follower.state.members.lineage().id), (1, 0));
            cluster.isolate(follower.id);
            *cluster.damaged.lock() = Some(follower.id);

            let end = follower.consensus.log_end();
            let vote = Some(peerpb::Vote { term: end.term, candidate: leader.id, committed: true });
            let requests = stream::iter([peerpb::AppendRequest { vote, ..Default::default() }]).boxed();
            let samples = vec![EntrySample { term: end.term, index: end.index, batch_id: 7 }];
            let is_refused = follower.consensus.replicate(samples, requests).next().await.is_none();
            assert_eq!((is_refused, follower.consensus.has_diverged()), (is_used, is_used), "{role}");
            cluster.destroy(follower.id).await;
            cluster.finish().await;
        });
    }
}
