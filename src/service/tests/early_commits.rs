//! Writes that a follower commits before its leader does.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::time::{Instant, sleep};

use super::{
    cluster::{ELECTION_TIMEOUT, Member, SYNC_TIME},
    scenarios::scenario,
};
use crate::{
    base::{
        error::ApiError,
        proto::{peerpb, revgatepb::CommandBatch},
    },
    cluster::consensus::sim::spawn,
};

const ONE_WAY: Duration = Duration::from_millis(50);
const HUNG: Duration = Duration::from_secs(600);

fn put_later(member: &Arc<Member>) -> tokio::task::JoinHandle<Result<i64, ApiError>> {
    let member = Arc::clone(member);
    spawn(async move { member.put("key", "new").await })
}

#[test]
fn a_write_through_a_follower_takes_one_round_trip_only_with_three_voters() {
    for (size, round_trips) in [(3, 1), (5, 2)] {
        scenario(size, async move |cluster, _, followers| {
            cluster.network.lock().base_delay = ONE_WAY;
            let began = Instant::now();
            followers[0].put("key", "new").await.unwrap();
            assert_eq!(began.elapsed().as_millis() / (2 * ONE_WAY).as_millis(), round_trips);
        });
    }
}

#[test]
fn a_follower_acknowledges_nothing_that_only_one_disk_has() {
    for is_leader_hung in [true, false] {
        scenario(3, async move |cluster, leader, followers| {
            for member in [if is_leader_hung { &leader } else { &followers[0] }, &followers[1]] {
                member.sync_time.send_replace(HUNG);
            }
            let write = put_later(&followers[0]);
            cluster.run_for(ELECTION_TIMEOUT / 2).await;
            assert!(!write.is_finished());
            followers[1].sync_time.send_replace(SYNC_TIME);
            write.await.unwrap().unwrap();
        });
    }
}

#[test]
fn every_read_sees_a_write_that_the_leader_has_not_committed_yet() {
    // A proxy forces the confirmation by heartbeats.
    for (is_on_leader, is_proxied) in [(true, false), (false, false), (false, true)] {
        scenario(3, async move |cluster, leader, followers| {
            cluster.network.lock().delays.insert(followers[0].id, ONE_WAY);
            cluster.network.lock().proxied.extend(is_proxied.then_some(followers[1].id));
            followers[1].sync_time.send_replace(10 * ONE_WAY);
            followers[0].put("key", "new").await.unwrap();
            assert!(leader.consensus.status().committed < followers[0].consensus.status().applied);
            let reader = if is_on_leader { &leader } else { &followers[1] };
            assert_eq!(reader.get("key", false).await.unwrap().1, "new");
        });
    }
}

#[test]
fn a_write_survives_the_crash_of_both_members_that_have_it() {
    scenario(3, async |cluster, leader, followers| {
        let (former, forwarder) = (leader.id, followers[0].id);
        cluster.isolate(followers[1].id);
        cluster.network.lock().base_delay = ONE_WAY;
        followers[0].put("key", "new").await.unwrap();
        assert!(leader.consensus.status().committed < followers[0].consensus.status().applied);
        drop(leader);
        cluster.crash(former).await;
        // The other two elect a leader without the member that has acknowledged the write.
        drop(followers);
        cluster.crash(forwarder).await;
        cluster.network.lock().cut.clear();
        Box::pin(cluster.restart(former)).await;
        assert_eq!(cluster.settle().await.get("key", false).await.unwrap().1, "new");
    });
}

#[test]
fn a_read_whose_index_is_never_committed_continues_in_the_next_term() {
    scenario(3, async |cluster, leader, followers| {
        let ids = Vec::from_iter(followers.iter().map(|member| member.id));
        let index = leader.consensus.status().last_log_index + 8;
        followers.iter().for_each(|member| _ = member.sync_time.send_replace(HUNG));
        // The log of the next term ends before the last of these entries.
        for _ in 0..8 {
            drop(put_later(&followers[0]));
            sleep(ONE_WAY).await;
        }
        assert_eq!(leader.consensus.status().last_log_index, index);
        let reader = Arc::clone(&leader);
        let read = spawn(async move { reader.get("key", false).await });
        sleep(ONE_WAY).await;
        assert!(!read.is_finished());
        cluster.isolate(leader.id);
        drop(followers);
        for id in ids {
            cluster.crash(id).await;
            Box::pin(cluster.restart(id)).await;
        }
        cluster.run_until("another member leads", || cluster.leader().filter(|new| new.id != leader.id)).await;
        cluster.network.lock().cut.clear();
        read.await.unwrap().unwrap();
    });
}

#[test]
fn a_follower_refuses_a_malformed_command_and_an_announcement_beyond_the_entries() {
    scenario(3, async |_, leader, followers| {
        let end = leader.consensus.log_end();
        let valid = peerpb::AppendRequest {
            vote: Some(peerpb::Vote { term: end.term, candidate: leader.id, committed: true }),
            previous: Some(peerpb::Position { term: end.term, index: end.index }),
            durable_index: end.index,
            ..Default::default()
        };
        let data = CommandBatch { commands: vec![b"\xff\xff"[..].into()], id: 1 }.encode_to_vec().into();
        let entries = vec![peerpb::Entry { term: end.term, kind: 0, data }];
        for (request, is_accepted) in [
            (peerpb::AppendRequest { entries, ..valid.clone() }, false),
            (peerpb::AppendRequest { durable_index: end.index + 1, ..valid.clone() }, false),
            (valid, true),
        ] {
            let response = followers[0].consensus.receive_entries(stream::iter([request])).next().await;
            assert_eq!((response.is_some(), followers[0].consensus.log_end()), (is_accepted, end));
        }
    });
}
