//! The first start of a member that has peers: it creates a cluster with them, or joins their cluster.
//!
//! The id of an initial member depends only on its flags. After losing its disk, it could return with that id, without
//! its votes and log entries. To detect this, each data dir gets a random number, called its incarnation. Before a
//! member creates its log, it fetches and stores the incarnations of all peers. If a peer has recorded a different
//! incarnation for the member, or already belongs to a cluster with other members, the member asks that peer for a new
//! id.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::{TryStreamExt as _, stream::FuturesUnordered};
use prost::Message as _;
use tokio::time::{Instant, sleep, timeout};

use super::error::MemberError;
use crate::{
    api::PeerServer,
    base::{
        config::{FirstStart, Settings},
        error::ApiError,
        proto::peerpb::{
            BootstrapRecord, ControlRequest, ControlResponse, Empty, JoinRequest, control_request::Request,
            control_response::Response, join_request::Repair,
        },
        shell,
    },
    cluster::consensus::{ConsensusError, Identity, PeerCall, read_membership_refusal},
    store::{
        apply::ReplicatedState,
        disk::{self, Disk, OpenMode},
        members::{Member, Members},
        mvcc::{LogPosition, Store},
        wal::Wal,
    },
};

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between the log messages about a member that does not respond.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
const BOOTSTRAP_BYTES_MAX: u64 = 64 << 10;

/// Passes the record of this member to the peer server. At the first start, waits until all members have responded,
/// or until a running cluster has accepted this member. In the second case, returns the ids that the member must use.
pub(super) async fn run(
    disk: &Arc<dyn Disk>,
    wal_dir: &Path,
    state: &ReplicatedState,
    peers: &PeerServer,
    config: &Settings,
) -> Result<Option<Identity>, MemberError> {
    // The record is in the directory of the log, so that it is lost together with the log.
    let file = RecordFile { disk: &**disk, path: wal_dir.join("bootstrap") };
    let failed =
        |source| MemberError::DataDir { path: wal_dir.to_owned(), action: "use the file `bootstrap` in", source };
    let stored = file.read();
    let is_unused = [LogPosition::default(), LogPosition::RESTORED].contains(&state.store.durable_position());
    if !is_unused
        || !state.members.has_peers()
        || config.peers.force_new_cluster
        || Wal::exists(&**disk, wal_dir).map_err(ConsensusError::Wal)?
    {
        // Without the record, an empty peer joins the cluster instead of creating it.
        let stored = stored.inspect_err(|error| tracing::warn!(%error, "ignoring the file `bootstrap` beside the log"));
        stored.into_iter().flatten().for_each(|record| peers.set_bootstrap_record(record));
        return Ok(None);
    }
    let stored = stored.map_err(failed)?;
    let local_id = state.members.local_id();
    let own =
        stored.and_then(|record| record.incarnations.get(&local_id).copied()).unwrap_or_else(|| fastrand::u64(..));
    let mut record = BootstrapRecord { incarnations: [(local_id, own)].into(), data_hash: data_hash(&state.store)? };
    file.write(&record).map_err(failed)?;
    // A member that joins would lose its restored data.
    let is_restored = state.store.durable_position() == LogPosition::RESTORED;
    let mode = if is_restored { FirstStart::Create } else { config.peers.first_start };
    if mode != FirstStart::Join {
        peers.set_bootstrap_record(record.clone());
    }

    // The peers refuse a new id to an incarnation that they have recorded.
    let incarnation = if mode == FirstStart::Join { fastrand::u64(1..) } else { own };
    let discovery = Discovery { peers, config, mode, is_restored, local_id, incarnation, data_hash: record.data_hash };
    let others = state.members.list().into_iter().filter(|member| member.id != local_id);
    let mut outcomes: FuturesUnordered<_> = others.map(|member| discovery.wait_for(member)).collect();
    while let Some(outcome) = outcomes.try_next().await? {
        match outcome {
            Outcome::Initial { id, incarnation } => record.incarnations.insert(id, incarnation),
            Outcome::Joined(identity) => return Ok(Some(identity)),
        };
    }
    file.write(&record).map_err(failed)?;
    peers.set_bootstrap_record(record);
    Ok(None)
}

/// Returns a hash of the keys and of a pending jump. Members that disagree on the jump would diverge at their first write.
fn data_hash(store: &Store) -> Result<u32, MemberError> {
    let keys = store.hash_keys(0)?.hash;
    Ok(store.pending_jump().map_or(keys, |jump| crc32c::crc32c_append(keys, &jump.above.to_be_bytes())))
}

/// Waits until all other members report that they have no cluster. A member that was restored alone must not start
/// beside a running cluster.
pub(super) async fn wait_until_empty(peers: &PeerServer, members: &Members) {
    let mut report_at = Instant::now();
    for member in members.list().into_iter().filter(|member| member.id != members.local_id()) {
        loop {
            let request = ControlRequest { request: Some(Request::Bootstrap(Empty {})) };
            let result = timeout(REPORT_INTERVAL, peers.transport().control(member.id, request)).await;
            if matches!(result, Ok(Ok(ControlResponse { response: Some(Response::Bootstrap(record)) })) if record.incarnations.len() == 1)
            {
                break;
            }
            if Instant::now() >= report_at {
                tracing::warn!(
                    member = member.name,
                    "waiting for a member: only this one was restored, and the other one does not respond or has data, \
                     which may be newer; see docs/backups.md#restore-the-data-of-a-cluster"
                );
                report_at = Instant::now() + REPORT_INTERVAL;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Result of asking one peer.
enum Outcome {
    /// The peer accepts this member as an initial member.
    Initial { id: u64, incarnation: u64 },
    /// The cluster of the peer has added this member as a learner.
    Joined(Identity),
}

struct Discovery<'a> {
    peers: &'a PeerServer,
    config: &'a Settings,
    mode: FirstStart,
    is_restored: bool,
    local_id: u64,
    incarnation: u64,
    data_hash: u32,
}

impl Discovery<'_> {
    async fn wait_for(&self, member: Member) -> Result<Outcome, MemberError> {
        let mut report_at = Instant::now();
        loop {
            let error = match self.ask(&member).await? {
                Ok(outcome) => return Ok(outcome),
                Err(ApiError::MemberRemoved) => return Err(self.not_listed()),
                Err(error) => error,
            };
            if Instant::now() >= report_at {
                tracing::warn!(
                    member = member.name,
                    %error,
                    "waiting for a member: the first start needs all members, or a cluster with a leader"
                );
                report_at = Instant::now() + REPORT_INTERVAL;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn not_listed(&self) -> MemberError {
        if self.config.repairing_from.is_some() {
            return MemberError::Removed { id: self.local_id };
        }
        let Settings { name, initial_cluster, data_dir, .. } = self.config;
        let urls = initial_cluster.get(name).map(|urls| urls.join(",")).unwrap_or_default();
        let (name, urls) = (shell::quote(name), shell::quote(urls));
        let reason = format!(
            "the cluster does not list this member, and may have removed it: to add it, run `etcdctl member add {name} \
             --peer-urls {urls}` on a running member, and start this one again"
        );
        MemberError::FirstStart { data_dir: data_dir.clone(), reasons: vec![reason] }
    }

    /// Makes one attempt. The inner error is temporary.
    async fn ask(&self, member: &Member) -> Result<Result<Outcome, ApiError>, MemberError> {
        if self.mode == FirstStart::Join {
            return Ok(self.join(member).await);
        }
        let request = ControlRequest { request: Some(Request::Bootstrap(Empty {})) };
        let is_own = |known: &u64| *known == self.incarnation;
        match self.call(self.peers.transport().control(member.id, request)).await {
            Ok(Response::Bootstrap(other)) if other.incarnations.get(&self.local_id).is_none_or(is_own) => {
                if other.data_hash != self.data_hash {
                    return Err(MemberError::DataDiffers { other: member.name.clone() });
                }
                let incarnation = other.incarnations.get(&member.id).copied().unwrap_or_default();
                Ok(Ok(Outcome::Initial { id: member.id, incarnation }))
            }
            Ok(_) if self.is_restored => Err(MemberError::RestoredAlone { other: member.name.clone() }),
            Ok(_) if self.mode == FirstStart::Create => Err(MemberError::DataLost { witness: member.name.clone() }),
            Err(error) if self.mode == FirstStart::Create => Ok(Err(error)),
            Ok(_) => Ok(self.join(member).await),
            Err(first) => Ok(self.join(member).await.map_err(|error| {
                if error == first || error == ApiError::MemberRemoved {
                    error
                } else {
                    refused(format!("cannot join: {error}; cannot create a cluster: {first}"))
                }
            })),
        }
    }

    async fn join(&self, via: &Member) -> Result<Outcome, ApiError> {
        let Settings { name, initial_cluster, initial_cluster_token, .. } = self.config;
        let peer_urls = initial_cluster.get(name).cloned().unwrap_or_default();
        let listed_urls = initial_cluster.values().flatten().cloned().collect();
        // Tools for etcd remove a member and empty its directory, while its supervisor still restarts it.
        let stays_removed = self.config.is_named_etcd && !self.config.peers.rejoin;
        let cluster_id = self.config.repairing_from.or(stays_removed.then_some(0));
        let request = JoinRequest {
            listed_urls,
            name: name.clone(),
            peer_urls,
            cluster_token: initial_cluster_token.clone(),
            repair: cluster_id.map(|cluster_id| Repair { cluster_id, may_rejoin: false }),
            incarnation: self.incarnation,
        };
        match self.call(self.peers.join(via.id, request)).await? {
            Response::Membership(ids) => {
                Ok(Outcome::Joined(Identity { member_id: ids.member_id, cluster_id: ids.cluster_id }))
            }
            _ => Err(refused("unexpected response")),
        }
    }

    async fn call(&self, call: PeerCall<ControlResponse>) -> Result<Response, ApiError> {
        let limit = self.config.request_timeout() + self.config.election_timeout;
        let response = timeout(limit, call).await.map_err(|_| refused("no response"))?.map_err(refused)?;
        match response.response.ok_or_else(|| refused("empty response"))? {
            Response::Refusal(refusal) => Err(read_membership_refusal(refusal)),
            response => Ok(response),
        }
    }
}

fn refused(reason: impl ToString) -> ApiError {
    ApiError::MembershipRefused(reason.to_string())
}

struct RecordFile<'a> {
    disk: &'a dyn Disk,
    path: PathBuf,
}

impl RecordFile<'_> {
    fn read(&self) -> io::Result<Option<BootstrapRecord>> {
        if !self.disk.exists(&self.path)? {
            return Ok(None);
        }
        let file = self.disk.open(&self.path, OpenMode::Read)?;
        let mut encoded = vec![0; file.len()?.min(BOOTSTRAP_BYTES_MAX) as usize];
        file.read_exact_at(&mut encoded, 0)?;
        Ok(Some(BootstrapRecord::decode(&encoded[..])?))
    }

    fn write(&self, record: &BootstrapRecord) -> io::Result<()> {
        let new = self.path.with_extension("new");
        self.disk.open(&new, OpenMode::CreateOrTruncate)?.write_all_at(&record.encode_to_vec(), 0)?;
        disk::durable_rename(self.disk, &new, &self.path)
    }
}
