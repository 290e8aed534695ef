//! Identity of the member: its id, the id of its cluster, and its record in the member list.
//!
//! The flags of the first start determine the ids, unless the member joins a running cluster. Later starts read the ids
//! from the log.
//!
//! The data file contains only data that is the same on all members: the id of the cluster, and the records of all
//! members in the bucket `members`, as in etcd.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message as _;

use crate::{
    base::{
        config::{InitialCluster, Settings},
        proto::etcdserverpb::AlarmMember,
    },
    cluster::consensus::{Identity, restored_voters},
    store::{
        bolt::{BoltError, Db, ReadTx},
        members::{self, FEATURE_LEVEL, Member, Members},
        mvcc::{BucketWrite, LogPosition, buckets, reset_log_position, stored_position, verify_small_buckets},
    },
};

use super::error::MemberError;

const CLUSTER_ID_KEY: &[u8] = b"revgateClusterID";

/// Returns the stored members. Stores the initial members if the file is new. `in_log` is the identity in the log, or
/// `None` before the first start.
pub(super) fn load_or_create(db: &Db, in_log: Option<Identity>, config: &Settings) -> Result<Members, MemberError> {
    let read = db.read()?;
    let mut stored = Members::new(0, 0, Vec::new());
    let damaged = |what| MemberError::damaged_bucket(buckets::MEMBERS, what);
    stored.restore(&pairs(&read, buckets::MEMBERS)?).map_err(damaged)?;
    let stored_cluster_id = stored_cluster_id(&read)?;
    let configured = configured(config);
    // Until the first entry or snapshot arrives, the file lists the members from the flags of an earlier start.
    if stored.list().len() > 1 && stored_cluster_id.is_some() && stored_position(&read)? == LogPosition::default() {
        match in_log {
            Some(identity) if stored.get(identity.member_id).is_none() => return Ok(joined(identity, config)),
            None if config.initial_cluster.len() > 1 => stored = Members::new(0, 0, Vec::new()),
            _ => {}
        }
    }
    let (local_id, cluster_id) = match (in_log, &stored.list()[..]) {
        (Some(Identity { member_id, cluster_id }), _) => (member_id, cluster_id),
        (None, []) => (configured.local_id(), configured.cluster_id()),
        // The file was restored, or etcd wrote it.
        (None, [only]) => (only.id, stored_cluster_id.unwrap_or_else(|| members::cluster_id(&[only.id]))),
        (None, several) => {
            let local = several.iter().find(|member| member.name == config.name).map(|member| member.id);
            local.zip(stored_cluster_id).ok_or(MemberError::SeveralMembers { count: several.len() })?
        }
    };
    if config.initial_cluster.len() > 1 && cluster_id != configured.cluster_id() {
        // One member may be restored alone, and the others then join it.
        let is_seed = matches!(&stored.list()[..], [only] if only.name == config.name && config.initial_cluster.get(&only.name) == Some(&only.peer_urls));
        let urls =
            |members: &Members| members.list().into_iter().flat_map(|member| member.peer_urls).collect::<BTreeSet<_>>();
        // With equal URLs, only the token differs. As in etcd, the token of a restore need not be that of the start.
        if urls(&stored) != urls(&configured) {
            // kubeadm lists only the members that have joined before this one.
            if in_log.is_none() && !is_seed && !urls(&configured).is_subset(&urls(&stored)) {
                return Err(MemberError::OtherCluster);
            }
            tracing::warn!("ignoring --initial-cluster: the data dir lists other members");
        }
    }

    let is_new = stored.list().is_empty();
    if is_new && cluster_id != configured.cluster_id() {
        return Err(MemberError::OtherCluster);
    }
    let all = Members::new(cluster_id, local_id, if is_new { configured.list() } else { Vec::new() });
    if !is_new {
        all.restore(&pairs(&read, buckets::MEMBERS)?).map_err(damaged)?;
    }
    restore_cluster(&all, &read)?;
    if all.feature_level() > FEATURE_LEVEL {
        return Err(MemberError::NewerCluster { level: all.feature_level() });
    }
    let is_of_etcd = is_of_etcd(&read)?;
    all.set_opened_index(if is_of_etcd { LogPosition::RESTORED } else { stored_position(&read)? }.index);
    drop(read);
    if is_new || stored_cluster_id.is_none() {
        write(db, &all, is_of_etcd)?;
    }
    Ok(all)
}

/// Returns the members in a data file that may be damaged, if they can be read and include this member.
pub(super) fn stored(read: &ReadTx, config: &Settings) -> Option<Members> {
    verify_small_buckets(read).ok()?;
    let all = Members::new(0, 0, Vec::new());
    all.restore(&pairs(read, buckets::MEMBERS).ok()?).ok()?;
    let all = all.list();
    let local = all.iter().find(|member| member.name == config.name || all.len() == 1)?.id;
    Some(Members::new(stored_cluster_id(read).ok()??, local, all))
}

/// Returns the number of members in a data file of revgate or etcd, or 0 if they cannot be read.
pub(super) fn member_count(read: &ReadTx) -> usize {
    pairs(read, buckets::MEMBERS).map_or(0, |members| members.len())
}

/// Returns the member list of a member that has joined a cluster, and still waits for its first snapshot.
/// The list has no voters. It contains the configured members, so that they can report if this member is removed.
pub(super) fn joined(Identity { member_id, cluster_id }: Identity, config: &Settings) -> Members {
    let others = configured(config).list().into_iter().filter(|member| member.name != config.name);
    let all = others.chain([Member { id: member_id, ..Member::default() }]);
    Members::new(cluster_id, member_id, all.map(|member| Member { is_learner: true, ..member }).collect())
}

/// Returns the members of the cluster that the flags would create.
pub(super) fn configured(config: &Settings) -> Members {
    new_cluster(&config.name, &config.initial_cluster, &config.initial_cluster_token)
}

/// Returns true if the file contains data, but no member of revgate has used it.
fn is_of_etcd(read: &ReadTx) -> Result<bool, MemberError> {
    Ok(read.bucket(buckets::META)?.is_some() && stored_cluster_id(read)?.is_none())
}

/// Loads the replicated cluster state except the members: removed ids, the downgrade and the key of page tokens.
fn restore_cluster(all: &Members, read: &ReadTx) -> Result<(), MemberError> {
    let damaged = |bucket: &'static [u8]| move |what| MemberError::damaged_bucket(bucket, what);
    all.restore_removed(&pairs(read, buckets::MEMBERS_REMOVED)?).map_err(damaged(buckets::MEMBERS_REMOVED))?;
    all.restore_cluster(&pairs(read, buckets::CLUSTER)?).map_err(damaged(buckets::CLUSTER))
}

/// Checks the records that [`load_or_create`] reads when a restored member starts.
pub(super) fn check_records(db: &Db) -> Result<(), MemberError> {
    restore_cluster(&Members::new(0, 0, Vec::new()), &db.read()?)
}

/// Stores a new cluster in a restored file. Returns the ids of the member `name` and of the cluster. Existing members
/// must already be removed.
pub(super) fn create(
    db: &Db,
    name: &str,
    initial: &InitialCluster,
    cluster_token: &str,
) -> Result<(u64, u64), BoltError> {
    let members = new_cluster(name, initial, cluster_token);
    write(db, &members, true)?;
    Ok((members.local_id(), members.cluster_id()))
}

/// Returns the members of a new cluster. Each member sets its client URLs through the log after its start.
pub(super) fn new_cluster(local_name: &str, initial: &InitialCluster, cluster_token: &str) -> Members {
    let member = |(name, peer_urls): (&String, &Vec<String>)| Member {
        id: members::member_id(peer_urls, cluster_token),
        name: name.clone(),
        peer_urls: peer_urls.clone(),
        client_urls: Vec::new(),
        is_learner: false,
    };
    let all: Vec<Member> = initial.iter().map(member).collect();
    let local_id = all.iter().find(|member| member.name == local_name).map_or(0, |member| member.id);
    Members::new(members::cluster_id(&all.iter().map(|member| member.id).collect::<Vec<_>>()), local_id, all)
}

fn pairs(read: &ReadTx, bucket: &[u8]) -> Result<Vec<(Bytes, Bytes)>, BoltError> {
    let mut pairs = Vec::new();
    if let Some(bucket) = read.bucket(bucket)? {
        let mut cursor = bucket.cursor();
        while let Some((key, value)) = cursor.next()? {
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
    }
    Ok(pairs)
}

/// Returns the id of the cluster, which every file that revgate has used contains.
pub(super) fn stored_cluster_id(read: &ReadTx) -> Result<Option<u64>, MemberError> {
    let Some(bucket) = read.bucket(buckets::CLUSTER)? else { return Ok(None) };
    let Some(value) = bucket.get(CLUSTER_ID_KEY)? else { return Ok(None) };
    let id = std::str::from_utf8(value).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
    let damaged = || MemberError::damaged_bucket(buckets::CLUSTER, "the id of the cluster is not a number");
    id.map(Some).ok_or_else(damaged)
}

/// Stores the id of the cluster and the records of its members. If `is_restored`, also prepares the file for a new log,
/// which begins after the data in the file.
fn write(db: &Db, members: &Members, is_restored: bool) -> Result<(), BoltError> {
    let former = pairs(&db.read()?, buckets::MEMBERS)?;
    let alarms = pairs(&db.read()?, buckets::ALARM)?;
    let mut txn = db.write()?;
    // Each member disarms only its own alarms.
    for (key, _) in alarms {
        if AlarmMember::decode(key.clone()).is_ok_and(|alarm| members.get(alarm.member_id).is_none()) {
            txn.delete(buckets::ALARM, &key)?;
        }
    }
    for (key, _) in former {
        txn.delete(buckets::MEMBERS, &key)?;
    }
    txn.create_bucket_if_missing(buckets::CLUSTER)?;
    txn.put(buckets::CLUSTER, CLUSTER_ID_KEY, format!("{:x}", members.cluster_id()).as_bytes())?;
    let records = members.list().into_iter().map(|member| members.set(member));
    for BucketWrite { bucket, key, value } in records.chain(is_restored.then(|| restored_voters(members.voters()))) {
        txn.create_bucket_if_missing(bucket)?;
        txn.put(bucket, &key, &value.unwrap_or_default())?;
    }
    if is_restored {
        reset_log_position(&mut txn)?;
    }
    txn.commit().map(drop)
}
