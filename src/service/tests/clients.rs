//! Simulated clients.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    cluster::{Cluster, Defect, ELECTION_TIMEOUT, Member},
    history::{Operation, Outcome},
};
use crate::{
    base::{
        error::ApiError,
        proto::etcdserverpb::{self as pb, compare, request_op},
    },
    service::Caller,
};

const LEASE_TTL: Duration = Duration::from_secs(2);
/// Lowest limit of a member for the size of a request. Only some writes of [`use_key`] exceed it.
pub(super) const REQUEST_BYTES_MIN: usize = 200;

impl Member {
    /// Returns the revision of the store and the value of a key.
    pub(super) async fn get(&self, key: &str, serializable: bool) -> Result<(i64, String), ApiError> {
        let request = pb::RangeRequest { key: key.to_owned().into(), serializable, ..Default::default() };
        let mut read = self.call(self.services.kv.range(&Caller::default(), &request)).await?;
        let mut value = String::new();
        read.cursor.next_chunk(1, &mut |kv| value = String::from_utf8_lossy(kv.value).into()).unwrap();
        Ok((read.header.revision, value))
    }

    /// Writes a key if it has the expected value.
    pub(super) async fn put_if(
        &self,
        key: &str,
        value: &str,
        expected: Option<&str>,
        lease: i64,
    ) -> Result<pb::TxnResponse, ApiError> {
        let put =
            pb::PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), lease, ..Default::default() };
        let compare = expected.map(|expected| pb::Compare {
            key: put.key.clone(),
            target: compare::CompareTarget::Value.into(),
            target_union: Some(compare::TargetUnion::Value(expected.to_owned().into())),
            ..Default::default()
        });
        let success = vec![pb::RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let txn = pb::TxnRequest { compare: compare.into_iter().collect(), success, failure: Vec::new() };
        Ok(self.call(self.services.kv.txn(&Caller::default(), txn)).await?.response)
    }

    /// Writes a key, and returns the new revision.
    pub(super) async fn put(&self, key: &str, value: &str) -> Result<i64, ApiError> {
        Ok(self.put_if(key, value, None, 0).await?.header.unwrap().revision)
    }

    /// Grants a lease without keys.
    pub(super) async fn grant_for(&self, ttl: Duration) -> Result<i64, ApiError> {
        let request = pb::LeaseGrantRequest { id: 0, ttl: ttl.as_secs() as i64 };
        Ok(self.call(self.services.lease.grant(&Caller::default(), request)).await?.id)
    }

    pub(super) async fn revoke(&self, id: i64) -> Result<(), ApiError> {
        self.call(self.services.lease.revoke(&Caller::default(), pb::LeaseRevokeRequest { id })).await.map(drop)
    }

    /// Grants a lease, and attaches a key whose name is the id of the lease.
    pub(super) async fn grant(&self) -> Result<i64, ApiError> {
        let id = self.grant_for(LEASE_TTL).await?;
        self.put_if(&id.to_string(), &id.to_string(), None, id).await.map(|_| id)
    }

    /// Renews a lease. Returns false if it has expired.
    pub(super) async fn renew(&self, id: i64) -> Result<bool, ApiError> {
        Ok(self.call(self.services.lease.keep_alive(&Caller::default(), pb::LeaseKeepAliveRequest { id })).await?.ttl
            > 0)
    }
}

/// Waits for up to `millis_max` milliseconds, and returns a random running member. Returns `None` at the end of the
/// run.
pub(super) async fn next_member(cluster: &Cluster, millis_max: u64, stop: &CancellationToken) -> Option<Arc<Member>> {
    loop {
        stop.run_until_cancelled(sleep(Duration::from_millis(fastrand::u64(1..millis_max)))).await?;
        if let Some(member) = cluster.member(cluster.random_id()) {
            return Some(member);
        }
    }
}

/// Reads and writes one key, and records the operations.
pub(super) async fn use_key(cluster: Arc<Cluster>, key: &str, stop: CancellationToken) {
    let mut last_seen = String::new();
    while let Some(member) = next_member(&cluster, 400, &stop).await {
        // An operation ends at the time of its index in the list.
        let began = cluster.history.lock().operations.len() as u64;
        let (mut value, mut expected) = (format!("{:x}", fastrand::u64(..)), None);
        let (outcome, revision) = if fastrand::bool() {
            let Ok(read) = member.get(key, cluster.defect == Some(Defect::ReadsWithoutReadIndex)).await else {
                continue;
            };
            value = read.1;
            (Outcome::Read, read.0)
        } else {
            let is_long = fastrand::u8(..8) == 0;
            value += &"x".repeat(if is_long { REQUEST_BYTES_MIN } else { 0 });
            expected = Some(last_seen).filter(|seen| (1..REQUEST_BYTES_MIN).contains(&seen.len()) && fastrand::bool());
            match member.put_if(key, &value, expected.as_deref(), 0).await {
                Ok(txn) => {
                    (if txn.succeeded { Outcome::Written } else { Outcome::Conflict }, txn.header.unwrap().revision)
                }
                Err(ApiError::Timeout | ApiError::LeaderChanged | ApiError::Stopped) => (Outcome::Unknown, 0),
                Err(ApiError::RequestTooLarge) if !is_long => panic!("I16: a write has failed because of another one"),
                Err(_) => (Outcome::Refused, 0),
            }
        };
        last_seen = value.clone();
        let operations = &mut cluster.history.lock().operations;
        operations.push(Operation {
            began,
            ended: operations.len() as u64,
            key: key.into(),
            value,
            expected,
            outcome,
            revision,
        });
    }
}

/// Holds one lease at a time, and sometimes renews it too late. Returns the time until which each key must exist.
pub(super) async fn hold_leases(cluster: Arc<Cluster>, stop: CancellationToken) -> BTreeMap<String, Instant> {
    let (mut lease, mut promises) = (None::<i64>, BTreeMap::new());
    while let Some(member) =
        next_member(&cluster, if lease.is_some() && fastrand::u8(..4) == 0 { 4_000 } else { 600 }, &stop).await
    {
        let began = Instant::now();
        let confirmed = match lease {
            None => member.grant().await.map(Some),
            Some(id) => member.renew(id).await.map(|is_alive| is_alive.then_some(id)),
        };
        match (confirmed, lease) {
            (Ok(Some(id)), _) => {
                promises.insert(id.to_string(), began + LEASE_TTL);
                lease = Some(id);
            }
            (Ok(None), Some(id)) => {
                assert!(Instant::now() >= promises[&id.to_string()], "I7: a lease has expired early");
                lease = None;
            }
            _ => {}
        }
    }
    promises
}

/// Renews a lease in time, as etcd's client does: it keeps its stream on one member for as long as that member has a
/// leader. `current` holds the id of that member.
pub(super) async fn keep_lease(cluster: Arc<Cluster>, lease: i64, current: Arc<AtomicU64>, stop: CancellationToken) {
    while stop.run_until_cancelled(sleep(Duration::from_millis(100))).await.is_some() {
        let Some(member) = cluster.member(current.load(Relaxed)).filter(|member| member.services.has_leader()) else {
            current.store(cluster.random_id(), Relaxed);
            continue;
        };
        let renew = async {
            while let Ok(is_alive) = member.renew(lease).await {
                assert!(is_alive, "I11: a lease has expired although its client renews it");
                member.call(sleep(LEASE_TTL).map(Ok)).await.unwrap_or_default();
            }
        };
        tokio::select! {
            () = renew => {}
            () = member.consensus.leaderless(3 * ELECTION_TIMEOUT) => {}
            () = stop.cancelled() => {}
        }
    }
}
