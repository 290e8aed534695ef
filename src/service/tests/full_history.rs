//! `--compact-before-full` under random loads, with little memory, and while the cluster follows an etcd.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use prost::Message as _;

use super::{
    cluster::{Cluster, ELECTION_TIMEOUT, seeds, simulate},
    scenarios::scenario,
    stack::{Stack, follow},
};
use crate::{
    base::{
        config::Settings,
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, DeleteRangeRequest},
            revgatepb::{CommandBatch, command::Request},
        },
    },
    cluster::node::{Core, Mode, command},
    service::{Caller, before_full},
    store::auth::Identity,
};

const QUOTA_BYTES: u64 = 1 << 20;
const VALUE_BYTES_MAX: u64 = 40_000;
/// Time in which the members commit a change, and complete the compaction that it causes.
const REACTION_TIME: Duration = Duration::from_millis(400);

/// Makes all history old.
fn pass_two_hours(cluster: &Cluster) {
    *cluster.clock.step.lock() += Duration::from_secs(2 * 3_600);
}

/// Puts or deletes keys through a random member. Returns true for a put.
async fn write_randomly(cluster: &Arc<Cluster>) -> bool {
    let member = cluster.member(cluster.random_id()).unwrap();
    if fastrand::u8(..15) == 0 {
        let request = DeleteRangeRequest { key: "0".into(), range_end: "8".into(), prev_kv: false };
        member.call(member.services.kv.delete_range(&Caller::default(), request)).await.unwrap();
        return false;
    }
    // The check of the history needs unique values.
    let value = fastrand::u64(..).to_string() + &"v".repeat(fastrand::u64(..VALUE_BYTES_MAX - 20) as usize);
    member.put(&fastrand::u8(..16).to_string(), &value).await.expect("history could make room");
    true
}

#[test]
fn no_write_is_refused_and_no_recent_history_goes_while_writes_fit() {
    for seed in seeds() {
        simulate(seed, async move {
            let (cluster, _stack) = Stack::start(move |_, settings| {
                settings.compacts_before_full = Some(true);
                settings.quota_backend_bytes = QUOTA_BYTES as i64;
            })
            .await;
            let (mut old, mut old_compactions, mut recent_compactions) = (0, 0, 0);
            for step in 1..=200 {
                let store = cluster.settle().await.state.store.clone();
                let used_bytes = cluster.members().iter().map(|member| member.state.store.used_bytes()).max().unwrap();
                let compacted = store.compact_revision();
                if step % 70 == 0 {
                    pass_two_hours(&cluster);
                    old = store.revision();
                }
                let is_put = write_randomly(&cluster).await;
                cluster.run_for(REACTION_TIME).await;
                if store.compact_revision() > compacted.max(old) {
                    // A value takes whole pages.
                    assert!(used_bytes + 2 * VALUE_BYTES_MAX >= QUOTA_BYTES, "seed {seed}: {used_bytes} bytes used");
                    assert!(is_put || store.compact_revision() < store.revision(), "seed {seed}: the undo is lost");
                    recent_compactions += 1;
                } else if store.compact_revision() > compacted {
                    old_compactions += 1;
                }
                if step % 25 == 0 {
                    cluster.crash(cluster.random_id()).await;
                    cluster.repair().await;
                }
            }
            assert!(old_compactions > 0 && recent_compactions > 0, "{old_compactions} {recent_compactions}");
            cluster.finish().await;
        });
    }
}

#[test]
fn a_follower_with_little_memory_compacts_a_part_of_the_history() {
    scenario(3, async |cluster, leader, followers| {
        for _ in 0..100 {
            leader.put("key", "").await.unwrap();
        }
        let (follower, full_bytes) = (&followers[0], leader.state.store.key_memory_bytes());
        let settings = Settings { compacts_before_full: Some(true), ..follower.services.core.settings.clone() };
        let mut core =
            Core::new(&settings, follower.state.clone(), follower.consensus.clone(), None, &follower.metrics);
        core.quota_mut().unwrap().set_key_memory_bytes_max(full_bytes);
        cluster.run_during(Duration::from_secs(3), before_full::run(core, follower.services.features.clone())).await;
        let compacted = leader.state.store.compact_revision();
        assert!((12..18).contains(&compacted), "{compacted}");
    });
}

#[test]
fn a_write_on_a_follower_waits_for_the_disk_of_the_leader() {
    for compacts_before_full in [false, true] {
        simulate(1, async move {
            let (cluster, _stack) =
                Stack::start(move |_, settings| settings.compacts_before_full = Some(compacts_before_full)).await;
            let leader = cluster.run_until("a leader", || cluster.leader()).await;
            let follower = cluster.members().into_iter().find(|member| !Arc::ptr_eq(member, &leader)).unwrap();
            let before = follower.put("key", "old").await.unwrap();
            leader.consensus.set_disk_full(Some(1 << 20));
            let free_the_disk = async {
                cluster.run_for(Duration::from_millis(20)).await;
                leader.consensus.set_disk_full(None);
            };
            match tokio::join!(follower.put("key", "new"), free_the_disk).0 {
                Ok(revision) => assert_eq!((compacts_before_full, revision), (true, before + 1)),
                Err(error) => assert!(!compacts_before_full && error.to_string().contains("on the leader"), "{error}"),
            }
        });
    }
}

#[test]
fn a_write_on_a_follower_fails_if_the_disks_stay_full() {
    simulate(1, async move {
        let (cluster, _stack) = Stack::start(move |_, settings| settings.compacts_before_full = Some(true)).await;
        let leader = cluster.run_until("a leader", || cluster.leader()).await;
        let follower = cluster.members().into_iter().find(|member| !Arc::ptr_eq(member, &leader)).unwrap();
        let before = follower.put("key", "old").await.unwrap();
        // With the same fault everywhere, the leader cannot resign.
        cluster.members().iter().for_each(|member| member.consensus.set_disk_full(Some(1 << 20)));
        let refusal = || std::future::ready(Err::<(), _>(ApiError::DiskFull("on the leader".into())));
        let (core, start) = (&follower.services.core, tokio::time::Instant::now());
        assert_eq!(core.wait_for_leader_disk(true, refusal).await, refusal().await);
        assert_eq!(start.elapsed().as_secs(), core.request_timeout.as_secs());
        assert!(matches!(follower.put("key", "new").await, Err(ApiError::DiskFull(_))));
        assert_eq!(leader.state.store.revision(), before);
    });
}

#[test]
fn a_delete_waits_for_space_in_the_log_until_the_request_timeout() {
    simulate(1, async move {
        let (cluster, _stack) = Stack::start(|_, _| ()).await;
        cluster.run_until("a leader", || cluster.leader()).await;
        let set_disks =
            |free_bytes| cluster.members().iter().for_each(|member| member.consensus.set_disk_full(free_bytes));
        for member in cluster.members() {
            let (core, caller) = (&member.services.core, Caller::default());
            let request = DeleteRangeRequest { key: "key".into(), ..DeleteRangeRequest::default() };
            let delete = || core.propose(&caller, Request::DeleteRange(request.clone()));
            let before = member.put("key", "value").await.unwrap();
            set_disks(Some(0));
            let start = tokio::time::Instant::now();
            let error = delete().await.err().unwrap().to_string();
            assert!(error.contains("even deletes need free space"), "{error}");
            assert_eq!(start.elapsed().as_secs(), core.request_timeout.as_secs());
            let purge = async {
                cluster.run_for(Duration::from_millis(500)).await;
                set_disks(None);
            };
            assert_eq!(tokio::join!(delete(), purge).0.err(), None);
            assert_eq!(member.state.store.revision(), before + 1);
        }
    });
}

#[test]
fn a_leader_that_frees_its_disk_resigns_only_if_it_stays_full() {
    for (full_time, resigns) in [(ELECTION_TIMEOUT / 2, false), (2 * ELECTION_TIMEOUT, true)] {
        scenario(3, async move |cluster, leader, _| {
            // Short episodes do not add up.
            for _ in 0..3 {
                leader.consensus.set_disk_full(Some(1 << 20));
                cluster.run_for(full_time).await;
                leader.consensus.set_disk_full(None);
                cluster.run_for(ELECTION_TIMEOUT / 2).await;
            }
            assert_eq!(!leader.consensus.status().is_leader, resigns, "full for {full_time:?}");
        });
    }
}

#[test]
fn only_permitted_writes_of_followers_ask_the_leader_for_space() {
    scenario(3, async |_, leader, followers| {
        let core = &leader.services.core;
        let user = |name: &str| {
            let options = Some(crate::base::proto::authpb::UserAddOptions { no_password: true });
            Request::AuthUserAdd(pb::AuthUserAddRequest { name: name.into(), options, ..Default::default() })
        };
        let grant =
            Request::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() });
        for request in [user("root"), user("guest"), grant, Request::AuthEnable(Default::default())] {
            core.propose_own(request).await.unwrap();
        }
        let batch = |user: &str, request: Request| {
            let identity = Identity { user: user.into(), revision: leader.state.auth.revision() };
            let commands = vec![command(Some(identity), request).encode_to_vec().into()];
            bytes::Bytes::from(CommandBatch { commands, id: 1 }.encode_to_vec())
        };
        let put = || Request::Put(pb::PutRequest { key: "key".into(), value: "value".into(), ..Default::default() });
        let delete = Request::DeleteRange(DeleteRangeRequest { key: "key".into(), ..Default::default() });
        let refused_bytes = || core.space_queue.refused_bytes.load(Ordering::Relaxed);
        assert!(core.admit_forwarded(&batch("root", put())).is_ok());

        for member in [&leader, &followers[0]] {
            member.consensus.set_disk_full(Some(1 << 20));
        }
        for passing in [batch("guest", put()), batch("root", delete), "malformed".into()] {
            assert!(core.admit_forwarded(&passing).is_ok());
        }
        assert!(followers[0].services.core.admit_forwarded(&batch("root", put())).is_ok(), "it is not the leader");
        assert_eq!(refused_bytes(), 0);
        assert!(matches!(core.admit_forwarded(&batch("root", put())), Err(ApiError::DiskFull(_))));
        assert_eq!(refused_bytes(), crate::store::apply::growth_bytes(&put()));
        // No compaction has helped, so one batch may try the remaining space, like a write on the leader.
        let refused_since = core.space_queue.refused_since.lock().unwrap();
        *core.space_queue.refused_since.lock() = Some(refused_since - core.request_timeout);
        assert!(core.admit_forwarded(&batch("root", put())).is_ok());
        assert!(matches!(core.admit_forwarded(&batch("root", put())), Err(ApiError::DiskFull(_))));

        for member in [&leader, &followers[0]] {
            member.consensus.set_disk_full(None);
        }
        core.propose_own(Request::AuthDisable(Default::default())).await.unwrap();
    });
}

#[test]
fn compacts_only_if_the_cluster_follows_no_etcd() {
    for mode in [Mode::Serving, Mode::Following] {
        simulate(1, async move {
            let (cluster, _stack) = Stack::start(move |_, settings| {
                settings.follow = follow(false).filter(|_| mode == Mode::Following);
                settings.compacts_before_full = Some(true);
                settings.quota_backend_bytes = QUOTA_BYTES as i64;
            })
            .await;
            let leader = cluster.run_until("a leader", || cluster.leader()).await;
            cluster.reach_mode(&leader, mode).await;
            let (store, before) = (&leader.state.store, leader.state.store.compact_revision());
            for _ in 0..14 {
                leader.put("key", &"v".repeat(60_000)).await.unwrap();
            }
            pass_two_hours(&cluster);
            cluster.run_for(Duration::from_secs(3)).await;
            assert_eq!(store.compact_revision() > before, mode == Mode::Serving);
        });
    }
}
