//! Keeps a member with an empty store from forming a quorum against a member that has data.
//!
//! Members that once started without their volumes leave empty stores below the mount points. A store whose process
//! has not seen the volume arrive carries no mark, so only the other members can tell that it is a leftover.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    api::PeerServer, apply::ReplicatedState, config::Settings, features::repair::Past, member::is_unused,
    mvcc::LogPosition,
};

/// Time for the other members to open their files and respond, in election timeouts.
const RESPONSE_ELECTION_TIMEOUTS: u32 = 2;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Waits while the store is empty, and a minority of the voters has data with another past.
///
/// If a majority has such data, the comparison after the start replaces this store.
pub(super) async fn wait_while_others_have_data(peers: &PeerServer, state: &ReplicatedState, config: &Settings) {
    let ReplicatedState { store, members, .. } = state;
    let applied = store.durable_position();
    if [LogPosition::default(), LogPosition::RESTORED].contains(&applied)
        || config.peers.force_new_cluster
        || !is_unused(state, config)
    {
        return;
    }
    let own = Past { member_id: members.local_id(), lineage: members.lineage(), applied, ..Past::default() };
    let voters = members.voters();
    let addresses = Vec::from_iter(voters.iter().filter(|id| **id != own.member_id).map(|id| members.peer_urls(*id)));
    let patience = RESPONSE_ELECTION_TIMEOUTS * config.election_timeout;
    let mut deadline = Instant::now() + patience;
    let mut report_at = Instant::now();
    loop {
        let mut responses = own.ask(&*peers.past_transport(), addresses.clone(), config.election_timeout).await;
        let have_all_responded = responses.len() == addresses.len();
        responses.retain(|other| own.contradicts(other) && !other.may_yield);
        if responses.len() > voters.len() / 2 {
            return;
        }
        if let Some(other) = responses.first() {
            deadline = Instant::now() + patience;
            if Instant::now() >= report_at {
                tracing::error!(
                    "this member waits: its store is empty, but {} has another store with {}. Mount the volume of this \
                     member. To use the empty store instead, stop {0}. See docs/damage.md#late-volumes.",
                    other.name,
                    other.contents
                );
                report_at = Instant::now() + REPORT_INTERVAL;
            }
        } else if have_all_responded || Instant::now() >= deadline {
            return;
        }
        sleep(RETRY_INTERVAL).await;
    }
}
