//! Reads the facts for `revgate migrate check` from etcd. No call changes etcd, or reads values.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::timeout;

use crate::{
    base::proto::{authpb, etcdserverpb as pb},
    features::follow::source::{Session, Source, SourceError},
};

/// Number of keys from which the usual length of a name is estimated.
const SAMPLED_KEYS: i64 = 1_000;

/// The status of one member of etcd.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Member {
    pub(super) version: String,
    pub(super) cluster_id: String,
    pub(super) is_learner: bool,
    pub(super) file_bytes: u64,
    pub(super) used_bytes: u64,
    /// etcd's own quota. It is unknown before etcd 3.6.
    pub(super) quota_bytes: Option<u64>,
}

/// The contents of etcd.
#[derive(Clone, Debug, Default)]
pub(super) struct Store {
    pub(super) revision: i64,
    pub(super) keys: u64,
    /// Average length of the names of the first keys.
    pub(super) key_bytes: u64,
    pub(super) leases: usize,
    pub(super) alarms: Vec<pb::AlarmMember>,
    pub(super) is_auth_enabled: bool,
    pub(super) users: Vec<authpb::User>,
    pub(super) roles: Vec<authpb::Role>,
}

/// All facts. An error is the text of the call that failed.
#[derive(Clone, Debug)]
pub(super) struct Survey {
    pub(super) endpoints: Vec<(String, Result<Member, String>)>,
    /// `None` if no voter responds.
    pub(super) store: Option<Result<Store, String>>,
}

/// Asks all endpoints for their status, and the first voter for the contents. `limit` applies to each step.
pub(super) async fn read(source: &Source, urls: &[String], limit: Duration) -> Survey {
    let members = join_all(urls.iter().map(|url| within(limit, member(source, url)))).await;
    let store = match members.iter().flatten().find(|(_, member)| !member.is_learner) {
        Some((session, _)) => Some(store(session, limit).await),
        None => None,
    };
    let members = members.into_iter().map(|result| result.map(|(_, member)| member));
    Survey { endpoints: urls.iter().cloned().zip(members).collect(), store }
}

async fn member(source: &Source, url: &str) -> Result<(Session, Member), SourceError> {
    let session = source.connect(url).await?;
    let status = session.status().await?;
    let member = Member {
        cluster_id: format!("{:x}", status.header.map_or(0, |header| header.cluster_id)),
        version: status.version,
        is_learner: status.is_learner,
        file_bytes: status.db_size.try_into().unwrap_or(0),
        used_bytes: status.db_size_in_use.try_into().unwrap_or(0),
        quota_bytes: status.db_size_quota.try_into().ok().filter(|bytes| *bytes > 0),
    };
    Ok((session, member))
}

async fn store(session: &Session, limit: Duration) -> Result<Store, String> {
    // Only root may list the users, so this call also checks the role.
    let (users, roles) = within(limit, session.users()).await?;
    let all = Bytes::from_static(b"\0");
    let names = pb::RangeRequest {
        key: all.clone(),
        range_end: all,
        limit: SAMPLED_KEYS,
        keys_only: true,
        ..Default::default()
    };
    let names = within(limit, session.range(names)).await?;
    let name_bytes: usize = names.kvs.iter().map(|entry| entry.key.len()).sum();
    Ok(Store {
        revision: names.header.map_or(0, |header| header.revision),
        keys: names.count.try_into().unwrap_or(0),
        key_bytes: name_bytes.div_ceil(names.kvs.len().max(1)) as u64,
        leases: within(limit, session.lease_ids()).await?.len(),
        alarms: within(limit, session.alarms()).await?,
        is_auth_enabled: within(limit, session.is_auth_enabled()).await?,
        users,
        roles,
    })
}

async fn within<T>(limit: Duration, call: impl Future<Output = Result<T, SourceError>>) -> Result<T, String> {
    let late = |_| format!("no response for {limit:?}; --command-timeout sets this limit");
    timeout(limit, call).await.map_err(late)?.map_err(|error| error.to_string())
}
