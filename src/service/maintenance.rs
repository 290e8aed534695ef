//! The maintenance service: status, alarms, versions, and operations on the backend file and the cluster.

pub(super) mod auto_compaction;
pub(super) mod before_full;
mod downgrade;
mod snapshot;

use std::sync::Arc;

use tokio::sync::{Semaphore, oneshot};

use self::downgrade::ClusterVersion;
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{self as pb, downgrade_request::DowngradeAction},
            revgatepb::{DowngradeInfoSetRequest, command::Request},
        },
        task::pool::run_blocking,
    },
    cluster::node::{Caller, Core, ResponseStream, WorkKind, read_error, wrong_outcome},
    store::{
        apply::Applied,
        mvcc::{KeysHash, MvccError, STORAGE_VERSION, Store},
    },
};

/// The etcd version that this member reports. Clients use it to decide which features they may use. The differential
/// tests compare this member with the same version, which is set in `tests/etcd/go.mod`.
pub(crate) const SERVER_VERSION: &str = "3.7.3";
/// The lowest version among the members. As in etcd, it has no patch level.
const CLUSTER_VERSION: ClusterVersion = ClusterVersion { major: 3, minor: 7 };

const NO_DOWNGRADE: &str = "etcdserver: revgate cannot downgrade to another version of etcd: the way back to an earlier \
                            release of revgate needs no call, and `revgate status` shows if it is open";

/// Versions that `/version` returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Versions {
    /// etcd version that this member is compatible with.
    pub(crate) server: String,
    /// Lowest version among the members of the cluster.
    pub(crate) cluster: String,
    /// Version of the storage format.
    pub(crate) storage: String,
}

/// The service for operators. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct MaintenanceService {
    core: Core,
    /// Permit for hashes over the store. Only one is computed at a time, because it takes long and uses a whole CPU
    /// core.
    hashing: Arc<Semaphore>,
}

impl MaintenanceService {
    pub(super) fn new(core: Core) -> MaintenanceService {
        MaintenanceService { core, hashing: Arc::new(Semaphore::new(1)) }
    }

    /// Returns the status of this member, from local state only.
    pub(crate) async fn status(
        &self,
        caller: &Caller,
        _request: pb::StatusRequest,
    ) -> Result<pb::StatusResponse, ApiError> {
        self.core.require_user(caller)?;
        let (members, alarms, consensus) = (&self.core.members, &self.core.alarms, &self.core.consensus);
        let raft = consensus.status();
        let mut errors = Vec::new();
        let leader = self.core.leader();
        if leader == 0 {
            errors.push(ApiError::NoLeader.to_string());
        }
        errors.extend(alarms.list().iter().map(alarm_text));
        let downgrade = members.downgrade();
        let local = members.local_id();
        let is_learner = members.get(local).is_some_and(|member| member.is_learner);
        Ok(pb::StatusResponse {
            header: self.core.current_header(),
            version: SERVER_VERSION.into(),
            db_size: wire_size(self.core.figures().db_size_bytes()),
            leader,
            raft_index: raft.committed,
            raft_term: raft.term,
            raft_applied_index: raft.applied,
            errors,
            db_size_in_use: wire_size(self.core.figures().db_size_in_use_bytes()),
            is_learner,
            storage_version: STORAGE_VERSION.into(),
            db_size_quota: self.core.settings.quota_backend_bytes,
            downgrade_info: Some(pb::DowngradeInfo {
                enabled: downgrade.enabled,
                target_version: downgrade.target_version,
            }),
        })
    }

    /// Lists, raises or disarms alarms. All three go through the log, as in etcd.
    pub(crate) async fn alarm(
        &self,
        caller: &Caller,
        request: pb::AlarmRequest,
    ) -> Result<pb::AlarmResponse, ApiError> {
        let applied = self.core.propose(caller, Request::Alarm(request)).await?.response;
        let Applied::Alarm(mut response) = applied else { return Err(wrong_outcome("alarm")) };
        self.core.complete(&mut response.header);
        Ok(response)
    }

    /// Defragments the backend file, which returns its unused space to the file system.
    pub(crate) async fn defragment(
        &self,
        caller: &Caller,
        _request: pb::DefragmentRequest,
    ) -> Result<pb::DefragmentResponse, ApiError> {
        self.core.require_admin(caller)?;
        let (sender, done) = oneshot::channel();
        self.core.admit(WorkKind::Defragment)?.store.defragment(Box::new(move |result| drop(sender.send(result))));
        done.await.map_err(|_| ApiError::Stopped)?.map_err(defragment_error)?;
        // etcd leaves the header out.
        Ok(pb::DefragmentResponse::default())
    }

    /// Returns a hash of the contents of the backend file.
    pub(crate) async fn hash(&self, caller: &Caller, _request: pb::HashRequest) -> Result<pb::HashResponse, ApiError> {
        self.core.require_admin(caller)?;
        self.core.flush().await?;
        let hash = self.hash_store(Store::hash_file).await?;
        Ok(pb::HashResponse { header: self.core.current_header(), hash })
    }

    /// Returns a hash of the key history up to a revision. It can be compared between members, and between revgate and
    /// etcd.
    pub(crate) async fn hash_kv(
        &self,
        caller: &Caller,
        request: pb::HashKvRequest,
    ) -> Result<pb::HashKvResponse, ApiError> {
        self.core.require_admin(caller)?;
        let KeysHash { hash, compact_revision, revision, store_revision } =
            self.hash_store(move |store| store.hash_keys(request.revision)).await?;
        let header = Some(self.core.header(store_revision));
        Ok(pb::HashKvResponse { header, hash, compact_revision, hash_revision: revision })
    }

    /// Returns a copy of the backend file. It contains all writes acknowledged before the call, unless this member
    /// has no leader: operators must be able to save the data of a cluster that has lost its quorum.
    pub(crate) async fn snapshot(
        &self,
        caller: &Caller,
        _request: pb::SnapshotRequest,
    ) -> Result<ResponseStream<pb::SnapshotResponse>, ApiError> {
        self.core.require_admin(caller)?;
        if self.core.leader() != 0 {
            self.core.ensure_linearizable().await?;
        }
        let file = self.core.snapshot(WorkKind::Snapshot).await?;
        // The permission may have been revoked in the entries that were applied in the meantime.
        self.core.require_admin(caller)?;
        snapshot::responses(file, self.core.clone())
    }

    /// Transfers the leadership to another voter. Only the leader accepts this request.
    pub(crate) async fn move_leader(
        &self,
        caller: &Caller,
        request: pb::MoveLeaderRequest,
    ) -> Result<pb::MoveLeaderResponse, ApiError> {
        self.core.require_admin(caller)?;
        if !self.core.consensus.status().is_leader {
            return Err(ApiError::NotLeader);
        }
        let members = &self.core.members;
        if !members.voters().contains(&request.target_id) {
            return Err(ApiError::BadLeaderTransferee);
        }
        if request.target_id != members.local_id() {
            self.core.consensus.transfer_leadership(request.target_id).await?;
        }
        // etcd leaves the header out.
        Ok(pb::MoveLeaderResponse::default())
    }

    /// Refuses a downgrade to another version of etcd, or cancels one that an earlier release has recorded.
    pub(crate) async fn downgrade(
        &self,
        caller: &Caller,
        request: pb::DowngradeRequest,
    ) -> Result<pb::DowngradeResponse, ApiError> {
        self.core.require_admin(caller)?;
        match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate | DowngradeAction::Enable) => {
                ClusterVersion::parse(&request.version)?.check_target_of(CLUSTER_VERSION)?;
                return Err(ApiError::MembershipRefused(NO_DOWNGRADE.into()));
            }
            Ok(DowngradeAction::Cancel) => {
                self.core.confirm(WorkKind::Control).await?;
                // As in etcd, it is no error if there is no downgrade to cancel.
                if self.core.members.downgrade().enabled {
                    self.core.propose(caller, Request::DowngradeInfoSet(DowngradeInfoSetRequest::default())).await?;
                }
            }
            Err(_) => return Err(ApiError::UnknownMethod),
        }
        Ok(pb::DowngradeResponse { header: self.core.current_header(), version: CLUSTER_VERSION.to_string() })
    }

    /// Computes a hash over the store on a separate thread.
    async fn hash_store<T: Send + 'static>(
        &self,
        hash: impl FnOnce(&Store) -> Result<T, MvccError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let permit = Arc::clone(&self.hashing).acquire_owned().await.map_err(|_| ApiError::Stopped)?;
        let store = self.core.admit(WorkKind::Hash)?.store.clone();
        run_blocking(permit, move || hash(&store).map_err(read_error)).await
    }

    /// Returns the version of the cluster, without the patch level.
    pub(crate) fn cluster_version(&self) -> String {
        CLUSTER_VERSION.to_string()
    }

    /// Returns the versions of this member.
    pub(crate) fn versions(&self) -> Versions {
        Versions {
            server: SERVER_VERSION.into(),
            cluster: format!("{CLUSTER_VERSION}.0"),
            storage: STORAGE_VERSION.into(),
        }
    }
}

fn defragment_error(error: MvccError) -> ApiError {
    match error {
        MvccError::Closed => ApiError::Stopped,
        MvccError::Busy => ApiError::BackendBusy,
        error => ApiError::DefragmentFailed(error.to_string()),
    }
}

/// Formats an alarm as in the status of etcd 3.7. Earlier versions add a space at the end.
fn alarm_text(alarm: &pb::AlarmMember) -> String {
    let kind = match alarm.alarm() {
        pb::AlarmType::None => return format!("memberID:{}", alarm.member_id),
        kind => kind.as_str_name(),
    };
    format!("memberID:{} alarm:{kind}", alarm.member_id)
}

fn wire_size(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_version_that_the_differential_tests_use() {
        let modules = include_str!("../../tests/etcd/go.mod");
        let compared = modules.lines().find_map(|line| line.trim().strip_prefix("go.etcd.io/etcd/server/v3 v"));
        assert_eq!(compared.and_then(|rest| rest.split_whitespace().next()), Some(SERVER_VERSION));
        assert_eq!(ClusterVersion::parse(SERVER_VERSION), Ok(CLUSTER_VERSION));
        assert_eq!(ClusterVersion::parse(STORAGE_VERSION), Ok(CLUSTER_VERSION));
        let example = format!("\"etcdserver\": \"{SERVER_VERSION}\"");
        assert!(include_str!("../../openapi/revgate.json").contains(&example), "update the examples in openapi/*.json");
    }

    #[test]
    fn alarms_have_the_format_of_etcd() {
        let nospace = pb::AlarmMember { member_id: 5, alarm: pb::AlarmType::Nospace as i32 };
        assert_eq!(alarm_text(&nospace), "memberID:5 alarm:NOSPACE");
        let corrupt = pb::AlarmMember { member_id: 7, alarm: pb::AlarmType::Corrupt as i32 };
        assert_eq!(alarm_text(&corrupt), "memberID:7 alarm:CORRUPT");
    }
}
