//! Waiters of `/lock` under crashes, and the expiry of many leases.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::task::JoinHandle;

use super::{cluster::Member, scenarios::scenario};
use crate::{
    base::error::ApiError,
    cluster::consensus::sim::spawn,
    service::{Caller, HeldLock, HoldRequest, Release, ReleaseRequest},
};

const TTL: Duration = Duration::from_secs(3);
/// Time for the check of expiries, and for a few commands.
const MARGIN: Duration = Duration::from_secs(1);

fn hold(
    member: &Arc<Member>,
    ttl: Option<Duration>,
    claim: Option<&'static str>,
) -> JoinHandle<Result<HeldLock, ApiError>> {
    let member = Arc::clone(member);
    let ttl = ttl.map(|ttl| ttl.as_secs() as i64);
    let request = HoldRequest { name: "job".into(), holder: "".into(), ttl, wait: Duration::from_secs(600) };
    spawn(async move {
        let caller = Caller::default();
        let held = member.call(member.services.lock.hold(&caller, request, claim.map(Into::into))).await?;
        Ok(held.response.unwrap())
    })
}

async fn release(member: &Member) {
    let request = ReleaseRequest { name: "job".into(), is_forced: true, ..Default::default() };
    assert_eq!(member.services.lock.release(&Caller::default(), request).await.unwrap().response, Release::Done);
}

#[test]
fn the_crash_of_a_waiters_member_costs_one_ttl_or_nothing_with_a_claim() {
    scenario(3, |cluster, leader, followers| async move {
        for (claim, limit) in [(None, TTL + MARGIN), (Some("x"), MARGIN)] {
            let follower = cluster.member(followers[0].id).unwrap();
            hold(&leader, None, None).await.unwrap().unwrap();
            let lost = hold(&follower, Some(TTL), claim);
            cluster.run_for(3 * TTL).await;
            assert_eq!(leader.state.lessor.ids().len(), 1, "the member renews the lease of its waiter");
            drop(follower);
            cluster.crash(followers[0].id).await;
            lost.await.unwrap().unwrap_err();
            let repeated = hold(&leader, Some(TTL), claim);
            cluster.run_for(MARGIN / 2).await;
            release(&leader).await;
            cluster.run_during(limit, repeated).await.expect("the lock is passed on in time").unwrap().unwrap();
            release(&leader).await;
            assert_eq!(leader.state.lessor.ids(), [0; 0]);
            cluster.repair().await;
            cluster.settle().await;
        }
    });
}

#[test]
fn a_waiter_joins_again_if_its_member_was_cut_off() {
    scenario(3, |cluster, leader, followers| async move {
        hold(&leader, None, None).await.unwrap().unwrap();
        let waiter = hold(&followers[0], Some(TTL), None);
        cluster.run_for(MARGIN).await;
        cluster.isolate(followers[0].id);
        cluster.run_for(TTL + MARGIN).await;
        assert_eq!(leader.state.lessor.ids(), [0; 0]);
        cluster.repair().await;
        release(&leader).await;
        cluster.run_during(5 * TTL, waiter).await.unwrap().unwrap().unwrap();
    });
}

#[test]
fn a_burst_of_expiries_ends_in_time() {
    const LEASES: usize = 3_000;
    scenario(1, |cluster, leader, _| async move {
        for granted in join_all((0..LEASES).map(|_| leader.grant_for(TTL))).await {
            granted.unwrap();
        }
        cluster.run_for(TTL + MARGIN).await;
        assert_eq!((leader.state.lessor.ids().len(), leader.metrics.lease_expired.get()), (0, LEASES as u64));
    });
}
