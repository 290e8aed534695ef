//! Keeps a member with an empty store from forming a quorum against members that have data.
//!
//! Members that once started without their volumes leave empty stores below the mount points. A store whose process
//! has not seen the volume arrive carries no mark, so only the other members can tell that it is a leftover.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    error::MemberError,
    host::Host,
    identity,
    layout::{DB_FILE, MEMBER_DIR, ROSTER_FILE},
    tls,
};
use crate::{
    api::PeerServer,
    base::{
        config::{FirstStart, Settings},
        metrics::Metrics,
    },
    cluster::node::is_unused,
    features::repair::Past,
    store::{apply::ReplicatedState, disk::create_store_dir, mvcc::LogPosition},
};

/// Time for the other members to open their files and respond, in election timeouts.
const RESPONSE_ELECTION_TIMEOUTS: u32 = 2;
/// Time for which a new single member listens for a former leader, in heartbeat intervals.
const LISTEN_HEARTBEATS: u32 = 5;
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

/// Waits for the data of a member that would create a cluster of its own, if a running cluster calls its peer URL. The
/// first member of a cluster that has grown often still lists only itself.
///
/// Must precede the creation of the data file, which would bind the next start to the new cluster. Does not exit,
/// because one of the restarts would fall into an election, and miss the calls.
pub(super) async fn wait_if_listed_elsewhere(host: &dyn Host, config: &Settings) {
    let member_dir = config.data_dir.join(MEMBER_DIR);
    let is_empty =
        || [DB_FILE, ROSTER_FILE].iter().all(|file| matches!(host.disk().exists(&member_dir.join(file)), Ok(false)));
    let creates_alone = config.initial_cluster.len() <= 1
        && config.peers.first_start != FirstStart::Join
        && config.first_start_errors.is_empty();
    if !creates_alone || !config.peers.has_advertised_urls || !is_empty() {
        return;
    }
    match is_called(host, config).await {
        Ok(true) => {}
        Ok(false) => return,
        // A single member needs no peer port.
        Err(error) => return tracing::warn!(%error, "failed to check that no cluster lists this new member"),
    }
    let mut report_at = Instant::now();
    while is_empty() {
        if Instant::now() >= report_at {
            tracing::error!(
                "this member waits: its data dir is empty, but a running cluster lists its peer URL. Mount the volume of \
                 this member. If the data is lost, restart with all members in --initial-cluster, and with \
                 --initial-cluster-state existing. For a separate store, use another peer URL. See \
                 docs/membership.md#replace-a-member."
            );
            report_at = Instant::now() + REPORT_INTERVAL;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Opens the peer port for a moment, without a service behind it. Returns true if a running cluster has called.
async fn is_called(host: &dyn Host, config: &Settings) -> Result<bool, MemberError> {
    if config.peers.tls_policy.self_signed_years.is_some() {
        let failed = |source| MemberError::DataDir { path: config.data_dir.clone(), action: "create", source };
        create_store_dir(&**host.disk(), &config.data_dir, &config.data_dir).map_err(failed)?;
        tls::create_for_peers(config)?;
    }
    let members = Arc::new(identity::configured(config));
    let server = host.start_peers(Arc::clone(&members), config, &Metrics::new())?;
    host.open_peer_port(&server, config)?;
    sleep(LISTEN_HEARTBEATS * config.heartbeat_interval).await;
    server.close().await;
    Ok(members.has_refused_cluster())
}
