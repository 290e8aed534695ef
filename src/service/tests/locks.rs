//! Simulated clients of a lock and of an election, and the check that only one of them is the holder.

use std::{panic::resume_unwind, sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use super::{
    clients::next_member,
    cluster::{Cluster, Member},
    scenarios::scenario,
};
use crate::{
    base::{
        error::ApiError,
        proto::{v3electionpb::CampaignRequest, v3lockpb::LockRequest},
    },
    cluster::consensus::sim::spawn,
    service::Caller,
};

/// Locks and elections with the same name share their queue.
const NAME: &str = "lock";

/// A successful request for the lock.
#[derive(Debug)]
pub(super) struct Grant {
    member_id: u64,
    key: String,
    /// Revision of the member when it responded.
    applied: i64,
    at: Instant,
}

/// Takes the lock or wins the election. Returns the key of the client.
async fn acquire(member: &Member, lease: i64) -> Result<String, ApiError> {
    let (caller, name, services) = (Caller::default(), NAME.into(), &member.services);
    let key = if fastrand::bool() {
        member.call(services.lock.lock(&caller, LockRequest { name, lease })).await?.key
    } else {
        let request = CampaignRequest { name, lease, value: Default::default() };
        member.call(services.election.campaign(&caller, request)).await?.leader.unwrap().key
    };
    Ok(String::from_utf8_lossy(&key).into_owned())
}

/// Takes the lock again and again, with leases that it never renews. Returns the successful requests.
pub(super) async fn hold_locks(cluster: Arc<Cluster>, stop: CancellationToken) -> Vec<Grant> {
    let mut grants = Vec::new();
    while let Some(member) = next_member(&cluster, 500, &stop).await {
        let hold = async {
            let lease = member.grant_for(Duration::from_secs(fastrand::u64(2..8))).await?;
            let key = acquire(&member, lease).await?;
            grants.push(Grant {
                member_id: member.id,
                key,
                applied: member.state.store.revision(),
                at: Instant::now(),
            });
            member.call(sleep(Duration::from_millis(fastrand::u64(..1_000))).map(Ok)).await?;
            // A client that crashes leaves its lock to the expiry of the lease.
            if fastrand::bool() { member.revoke(lease).await } else { Ok(()) }
        };
        stop.run_until_cancelled(Box::pin(hold)).await;
    }
    grants
}

/// Checks that each successful client was the only holder. All changes must be recorded.
pub(super) async fn check_holders(cluster: &Cluster, clients: impl IntoIterator<Item = JoinHandle<Vec<Grant>>>) {
    for client in clients {
        for grant in client.await.unwrap_or_else(|error| resume_unwind(error.into_panic())) {
            let (creations, deletions) = (cluster.creations.lock(), cluster.deletions.lock());
            let created = creations[&grant.key];
            let older = creations.iter().filter(|(key, revision)| key.starts_with(NAME) && **revision < created);
            let released = older.map(|(key, _)| deletions.get(key).map_or(i64::MAX, |deletion| deletion.revision));
            let held_from = released.fold(created, i64::max);
            assert!(held_from <= grant.applied, "I10: an older client still holds the lock of {grant:?}");
            // A lease may end while the response is under way. It must not have ended before the member found out that
            // its client was next.
            if let Some(deletion) = deletions.get(&grant.key) {
                let knew = grant.at <= deletion.seen_at
                    || deletion.applied.get(&grant.member_id).is_none_or(|applied| *applied >= held_from);
                assert!(held_from < deletion.revision && knew, "I10: {grant:?} came after {deletion:?}");
            }
        }
    }
}

/// The random faults rarely keep a waiter cut off for longer than its lease, so this run does only that.
#[test]
fn a_lock_has_one_holder_while_followers_are_cut_off_and_return() {
    scenario(3, async |cluster, _, followers| {
        let stop = CancellationToken::new();
        let clients = [(); 6].map(|()| spawn(hold_locks(cluster.clone(), stop.clone())));
        for follower in followers {
            cluster.run_for(Duration::from_millis(fastrand::u64(500..2_000))).await;
            cluster.isolate(follower.id);
            cluster.run_for(Duration::from_millis(fastrand::u64(4_000..9_000))).await;
            cluster.repair().await;
            follower.pause.apply_times.lock().per_entry = Duration::from_millis(fastrand::u64(..20));
            cluster.run_for(Duration::from_secs(3)).await;
        }
        stop.cancel();
        cluster.settle().await;
        check_holders(&cluster, clients).await;
    });
}
