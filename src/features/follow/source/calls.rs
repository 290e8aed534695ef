//! The questions that a follower asks etcd. All of them work from etcd 3.4 on.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream, stream::BoxStream};

use super::{
    Session, SourceError,
    session::{AUTHENTICATE, WATCH},
};
use crate::base::{
    error::ApiError,
    proto::{
        authpb::{Role, User},
        etcdserverpb::{self as pb, alarm_request::AlarmAction, watch_request::RequestUnion},
    },
};

/// The upper half of the member id of each alarm that freezes etcd: "revg".
const FREEZE_MARK: u64 = 0x7265_7667;
/// Number of attempts whose alarms a member takes for those of its cluster. It may not have applied the last attempt.
const OWN_ATTEMPTS_MAX: u32 = 10_000;
/// The lowest key. As the end of a range, it means all keys.
const FIRST_KEY: Bytes = Bytes::from_static(&[0]);
/// Maximum number of concurrent calls for users and roles.
const CALLS_IN_FLIGHT_MAX: usize = 16;
const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";

/// Returns the alarm with which a cluster freezes etcd. Each attempt has its own, so that the late end of one attempt
/// cannot thaw etcd during the next.
pub(crate) fn freeze_alarm(base: u32, attempt: u32) -> pb::AlarmMember {
    let member_id = FREEZE_MARK << 32 | u64::from(base.wrapping_add(attempt));
    pb::AlarmMember { member_id, alarm: pb::AlarmType::Corrupt.into() }
}

/// Returns true if some cluster of revgate has raised this alarm.
pub(crate) fn is_freeze(alarm: &pb::AlarmMember) -> bool {
    alarm.alarm() == pb::AlarmType::Corrupt && alarm.member_id >> 32 == FREEZE_MARK
}

/// Returns true if etcd is frozen, but not by the cluster with this base. If both have frozen it, neither can take over.
pub(crate) fn is_frozen_by_another(alarms: &[pb::AlarmMember], base: Option<u32>) -> bool {
    let is_own = |id: u32| base.is_some_and(|base| id.wrapping_sub(base) <= OWN_ATTEMPTS_MAX);
    alarms.iter().any(is_freeze) && !alarms.iter().any(|alarm| is_freeze(alarm) && is_own(alarm.member_id as u32))
}

impl Session {
    pub(crate) async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, SourceError> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    /// Returns the number of keys at a revision.
    pub(crate) async fn count(&self, revision: i64) -> Result<i64, SourceError> {
        let (key, range_end) = (FIRST_KEY, FIRST_KEY);
        Ok(self
            .range(pb::RangeRequest { key, range_end, revision, count_only: true, ..Default::default() })
            .await?
            .count)
    }

    pub(crate) async fn status(&self) -> Result<pb::StatusResponse, SourceError> {
        self.call("/etcdserverpb.Maintenance/Status", pb::StatusRequest {}).await
    }

    /// Returns the header of a call that needs no login in this version of etcd, if there is such a call.
    pub(crate) async fn public_header(&self) -> Option<pb::ResponseHeader> {
        match self.call::<pb::AuthStatusResponse>(AUTH_STATUS, pb::AuthStatusRequest {}).await {
            Ok(status) => status.header,
            Err(_) => self.status().await.ok()?.header,
        }
    }

    /// Returns true if a CORRUPT alarm is in effect, which the list of alarms does not show before etcd 3.6.
    pub(crate) async fn refuses_writes(&self) -> Result<bool, SourceError> {
        // No lease has this id, so the write changes nothing.
        let revoke = pb::LeaseRevokeRequest { id: 0 };
        match self.call::<pb::LeaseRevokeResponse>("/etcdserverpb.Lease/LeaseRevoke", revoke).await {
            Err(SourceError::Refused(ApiError::Corrupt)) => Ok(true),
            Ok(_) | Err(SourceError::Refused(ApiError::LeaseNotFound)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns the header of a linearizable read.
    pub(crate) async fn header(&self) -> Result<pb::ResponseHeader, SourceError> {
        let request = pb::RangeRequest { key: FIRST_KEY, count_only: true, ..Default::default() };
        self.range(request).await?.header.ok_or_else(|| malformed("it has no header"))
    }

    /// Returns the compact revision if it is above `known`.
    pub(crate) async fn compaction_after(&self, known: i64) -> Result<Option<i64>, SourceError> {
        let revision = known.max(1);
        // grpc-proxy would answer a serializable read from its cache.
        let read = pb::RangeRequest { key: FIRST_KEY, count_only: true, revision, ..Default::default() };
        match self.range(read).await {
            // Only the end of a watch names the revision. A watch that is not compacted would scan the whole history.
            Err(SourceError::Refused(ApiError::Compacted)) => {}
            other => return other.map(|_| None),
        }
        let mut responses = self.watch(revision).await?;
        while let Some(response) = responses.try_next().await? {
            if response.canceled {
                return Ok(Some(response.compact_revision).filter(|revision| *revision > known));
            }
        }
        Err(malformed("the watch has ended early"))
    }

    /// Watches all keys. Large responses arrive in fragments.
    pub(crate) async fn watch(
        &self,
        start_revision: i64,
    ) -> Result<BoxStream<'static, Result<pb::WatchResponse, SourceError>>, SourceError> {
        let (key, range_end) = (FIRST_KEY, FIRST_KEY);
        let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        self.open(WATCH, vec![request], true).await
    }

    pub(crate) async fn alarms(&self) -> Result<Vec<pb::AlarmMember>, SourceError> {
        self.alarm(AlarmAction::Get, pb::AlarmMember::default()).await
    }

    /// Lists, raises or disarms alarms.
    pub(crate) async fn alarm(
        &self,
        action: AlarmAction,
        pb::AlarmMember { member_id, alarm }: pb::AlarmMember,
    ) -> Result<Vec<pb::AlarmMember>, SourceError> {
        let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
        Ok(self.call::<pb::AlarmResponse>("/etcdserverpb.Maintenance/Alarm", request).await?.alarms)
    }

    /// Returns the ids of all leases that were granted before the call, and have not ended.
    pub(crate) async fn lease_ids(&self) -> Result<Vec<i64>, SourceError> {
        // A member lists its own leases, without asking the leader.
        self.header().await?;
        let response: pb::LeaseLeasesResponse =
            self.call("/etcdserverpb.Lease/LeaseLeases", pb::LeaseLeasesRequest {}).await?;
        Ok(response.leases.into_iter().map(|lease| lease.id).collect())
    }

    pub(crate) async fn time_to_live(&self, id: i64) -> Result<pb::LeaseTimeToLiveResponse, SourceError> {
        self.call("/etcdserverpb.Lease/LeaseTimeToLive", pb::LeaseTimeToLiveRequest { id, keys: false }).await
    }

    /// Renews leases. Returns the TTL of each, or 0 if it has ended.
    pub(crate) async fn renew(&self, ids: &[i64]) -> Result<Vec<i64>, SourceError> {
        // grpc-proxy responds in any order, answers a repeated id late, and ends the stream with its requests.
        let mut ttls = BTreeMap::from_iter(ids.iter().map(|&id| (id, None)));
        if !ttls.is_empty() {
            let requests = ttls.keys().map(|&id| pb::LeaseKeepAliveRequest { id }).collect();
            let responses =
                self.open::<pb::LeaseKeepAliveResponse>("/etcdserverpb.Lease/LeaseKeepAlive", requests, true);
            let mut responses = responses.await?.take(ttls.len());
            while let Some(response) = responses.try_next().await? {
                ttls.insert(response.id, Some(response.ttl.max(0)));
            }
        }
        ids.iter().map(|id| ttls[id].ok_or_else(|| malformed("renewals are missing"))).collect()
    }

    /// Returns the state of authentication, or `None` for etcd 3.4, which has no such call.
    pub(crate) async fn auth_status(&self) -> Result<Option<pb::AuthStatusResponse>, SourceError> {
        match self.call::<pb::AuthStatusResponse>(AUTH_STATUS, pb::AuthStatusRequest {}).await {
            Ok(status) => Ok(Some(pb::AuthStatusResponse { header: None, ..status })),
            Err(SourceError::Refused(ApiError::Unimplemented(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn is_auth_enabled(&self) -> Result<bool, SourceError> {
        if let Some(status) = self.auth_status().await? {
            return Ok(status.enabled);
        }
        // No user has an empty name, so this login fails in one of two ways.
        match self.unary::<pb::AuthenticateResponse>(AUTHENTICATE, pb::AuthenticateRequest::default(), None).await {
            Err(SourceError::Refused(ApiError::AuthNotEnabled)) => Ok(false),
            Ok(_) | Err(SourceError::Refused(ApiError::AuthFailed)) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Returns all users, without passwords, and all roles. Fails if one is deleted meanwhile.
    pub(crate) async fn users(&self) -> Result<(Vec<User>, Vec<Role>), SourceError> {
        let users: pb::AuthUserListResponse =
            self.call("/etcdserverpb.Auth/UserList", pb::AuthUserListRequest {}).await?;
        let roles: pb::AuthRoleListResponse =
            self.call("/etcdserverpb.Auth/RoleList", pb::AuthRoleListRequest {}).await?;
        let users = stream::iter(users.users).map(|name| self.user(name)).buffered(CALLS_IN_FLIGHT_MAX);
        let roles = stream::iter(roles.roles).map(|name| self.role(name)).buffered(CALLS_IN_FLIGHT_MAX);
        Ok((users.try_collect().await?, roles.try_collect().await?))
    }

    async fn user(&self, name: String) -> Result<User, SourceError> {
        let request = pb::AuthUserGetRequest { name: name.clone() };
        let response: pb::AuthUserGetResponse = self.call("/etcdserverpb.Auth/UserGet", request).await?;
        Ok(User { name: name.into(), roles: response.roles, ..User::default() })
    }

    async fn role(&self, name: String) -> Result<Role, SourceError> {
        let request = pb::AuthRoleGetRequest { role: name.clone() };
        let response: pb::AuthRoleGetResponse = self.call("/etcdserverpb.Auth/RoleGet", request).await?;
        Ok(Role { name: name.into(), key_permission: response.perm })
    }
}

fn malformed(what: &str) -> SourceError {
    SourceError::Unknown(format!("unexpected response: {what}"))
}
