//! Connects a starting member to its cluster.

use std::{path::Path, sync::Arc, task::Poll, time::Duration};

use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{bootstrap, error::MemberError, host::Host, identity, roster::Roster, tls};
use crate::{
    api::PeerServer,
    base::{
        config::{FirstStart, ListenUrl, Settings},
        error::ApiError,
        metrics::Metrics,
        proto::peerpb::PastResponse,
        task,
    },
    cluster::consensus::{Consensus, ConsensusError},
    features::repair::Past,
    service::{ClusterService, Services},
    store::{apply::ReplicatedState, members::Members, mvcc::LogPosition, wal::Wal},
};

/// Interval between attempts to open the peer port, and between log messages while a member waits for its data.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time that a member with data waits to catch up before it serves clients, in election timeouts.
const CATCH_UP_ELECTION_TIMEOUTS: u32 = 3;

/// Interval at which a starting member checks that its data file is still in its place.
const PRESENCE_INTERVAL: Duration = Duration::from_millis(100);

/// Time without a leader after which a member without data begins its first start again, in election timeouts.
const ORPHAN_ELECTION_TIMEOUTS: u32 = 10;

/// The peer server, and the task that opens the peer port if the port is still closed.
#[derive(Debug)]
pub(super) struct PeerPort {
    pub(super) server: Arc<PeerServer>,
    pub(super) has_joined: bool,
    _opening: Option<AbortOnDropHandle<()>>,
}

impl PeerPort {
    /// Starts the server. At the first start, also creates or joins a cluster. Joining replaces `state.members`.
    pub(super) async fn connect(
        host: &Arc<dyn Host>,
        wal_dir: &Path,
        state: &mut ReplicatedState,
        config: &Settings,
        metrics: &Metrics,
    ) -> Result<PeerPort, MemberError> {
        tls::create_for_peers(config)?;
        let disk = host.disk();
        let lists_others = config.initial_cluster.len() > 1;
        let is_restored = state.store.durable_position() == LogPosition::RESTORED
            && !Wal::exists(&**disk, wal_dir).map_err(ConsensusError::Wal)?;
        if is_restored && lists_others && state.members.is_alone() {
            let listed = Arc::new(identity::configured(config));
            let server = host.start_peers(Arc::clone(&listed), config, metrics)?;
            bootstrap::wait_until_empty(&server, &listed).await;
        }
        if !lists_others && state.members.voters().len() > 1 && config.peers.first_start != FirstStart::Join {
            tracing::warn!(
                "--initial-cluster lists only this member: add the others, or a lost disk will create a second cluster"
            );
        }
        state.members.set_may_be_copy(Roster::of(&state.members).is_some_and(|roster| roster.has_other_urls(config)));
        let port = PeerPort::start(host, &state.members, config, metrics)?;
        let Some(identity) = bootstrap::run(disk, wal_dir, state, &port.server, config).await? else { return Ok(port) };
        tracing::info!(member_id = format!("{:x}", identity.member_id), "joined a cluster as a learner");
        port.server.close().await;
        state.members = Arc::new(identity::joined(identity, config));
        Ok(PeerPort { has_joined: true, ..PeerPort::start(host, &state.members, config, metrics)? })
    }

    fn start(
        host: &Arc<dyn Host>,
        members: &Arc<Members>,
        config: &Settings,
        metrics: &Metrics,
    ) -> Result<PeerPort, MemberError> {
        let server = Arc::new(host.start_peers(Arc::clone(members), config, metrics)?);
        if members.voters() != [members.local_id()].into() {
            host.open_peer_port(&server, config)?;
            return Ok(PeerPort { server, has_joined: false, _opening: None });
        }
        let opening =
            task::spawn(open_when_needed(Arc::clone(host), Arc::clone(&server), Arc::clone(members), config.clone()));
        Ok(PeerPort { server, has_joined: false, _opening: Some(AbortOnDropHandle::new(opening)) })
    }
}

/// Opens the peer port of a member that is the only voter. Unless it requires certificates, the port gives full access
/// to the data, so it stays closed until an operator lists or adds another member.
async fn open_when_needed(host: Arc<dyn Host>, server: Arc<PeerServer>, members: Arc<Members>, config: Settings) {
    // A removed member that returns must learn of its removal.
    let expects_peers = config.initial_cluster.len() > 1 || (members.has_removed() && config.peers.has_advertised_urls);
    if !expects_peers && !config.verifies_peers() {
        members.first_peer().wait().await;
    }
    while let Err(error) = host.open_peer_port(&server, &config) {
        tracing::warn!(%error, "failed to open the peer port, no member can join");
        sleep(REPORT_INTERVAL).await;
    }
}

/// Waits until this member has caught up with the cluster, and publishes its name and its URLs.
pub(super) async fn announce(cluster: ClusterService, config: Settings, client_urls: Vec<String>) {
    let peer_urls = config.initial_cluster.get(&config.name).filter(|_| config.peers.has_advertised_urls);
    // After a move to https, a flag that still says http must not undo `member update`.
    let listens_with_tls = config.peers.listen_urls.iter().all(ListenUrl::is_tls);
    let peer_urls = peer_urls.filter(|urls| !listens_with_tls || urls.iter().any(|url| url.starts_with("https://")));
    while let Err(error) = cluster.publish(&config.name, &client_urls, peer_urls.map(Vec::as_slice)).await {
        let pause = match error {
            ApiError::NoLeader
            | ApiError::LeaderChanged
            | ApiError::Timeout
            | ApiError::TimeoutWaitApplied
            | ApiError::TooManyRequests => config.heartbeat_interval,
            // A learner is promoted only after it has published its name.
            ApiError::DiskFull(_) | ApiError::Corrupt if config.initial_cluster.len() > 1 => REPORT_INTERVAL,
            _ => return tracing::warn!(%error, "failed to publish the name and the client URLs of this member"),
        };
        sleep(pause).await;
    }
}

/// Waits for [`announce`]. The wait has a time limit, unless the member has joined and has no data yet. Such a member
/// lacks the users and roles of the cluster, so it would accept every client.
pub(super) async fn catch_up(
    announcing: &mut AbortOnDropHandle<()>,
    consensus: &Consensus,
    members: &Members,
    config: &Settings,
) {
    let mut limit = CATCH_UP_ELECTION_TIMEOUTS * config.election_timeout;
    while timeout(limit, &mut *announcing).await.is_err() {
        if !members.voters().is_empty() {
            return tracing::warn!(
                "member has not caught up with a leader yet, serializable reads may return old data"
            );
        }
        // A transfer logs its own progress.
        if !consensus.is_receiving_snapshot() {
            tracing::info!(
                "waiting for the first snapshot: the leader must be able to connect to the peer URL of this member"
            );
        }
        limit = REPORT_INTERVAL;
    }
}

/// Resolves if a member has joined a cluster that sends nothing, while its flags also allow it to create one.
pub(super) async fn orphaned(consensus: &Consensus, members: &Members, config: &Settings) {
    let limit = ORPHAN_ELECTION_TIMEOUTS * config.election_timeout;
    sleep(limit).await;
    let may_create = config.peers.first_start == FirstStart::CreateOrJoin && config.initial_cluster.len() > 1;
    while !may_create
        || !members.voters().is_empty()
        || consensus.has_heard_within(limit)
        || consensus.is_installing_snapshot()
    {
        sleep(config.election_timeout).await;
    }
}

/// Resolves when a condition holds. Checks it regularly, and whenever the task wakes for another reason.
pub(super) async fn poll_until(condition: impl Fn() -> bool) {
    let mut interval = tokio::time::interval(PRESENCE_INTERVAL);
    std::future::poll_fn(move |context| {
        while interval.poll_tick(context).is_ready() {}
        if condition() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Looks for a removal that the usual calls cannot report, while a member with `--rejoin` has no leader: its cluster
/// may have other addresses now, or another past.
pub(super) async fn find_removal(services: Services, config: Settings) {
    let (core, repair, members) = (&services.core, &services.features.repair, &services.core.members);
    let (own_urls, listed): (Vec<_>, Vec<_>) =
        config.initial_cluster.iter().partition(|(name, _)| **name == config.name);
    let own_urls = own_urls.into_iter().flat_map(|(_, urls)| urls.clone()).chain(members.peer_urls(members.local_id()));
    let (own_urls, listed) =
        (Vec::from_iter(own_urls), Vec::from_iter(listed.into_iter().map(|(_, urls)| urls.clone())));
    let is_unlisted = |other: &PastResponse| !other.peer_urls.iter().any(|url| own_urls.contains(url));
    loop {
        if core.consensus.status().leader == 0 && core.has_other_voters() {
            let own = Past::of(core);
            let (listed, voters) = tokio::join!(repair.ask(&own, listed.clone()), repair.ask_voters(&own));
            let has_removed =
                |other: &PastResponse| other.is_removed && own.has_lineage_of(other) && is_unlisted(other);
            // One member of another past proves nothing, because it may be the one that is outdated.
            let without_this = voters.iter().filter(|other| own.contradicts(other) && is_unlisted(other)).count();
            if listed.iter().chain(&voters).any(has_removed) || without_this > members.voters().len() / 2 {
                return members.set_local_removed();
            }
        }
        sleep(config.election_timeout).await;
    }
}
