//! `revgate locks`: lists locks.
//!
//! The store has no list of locks. This command finds them through the names of all keys that the user may read.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt as _;

use crate::{
    api::{entry_json, json_write},
    base::{
        proto::{
            authpb::permission::Type,
            etcdserverpb::{self as pb, RangeRequest},
            mvccpb::KeyValue,
        },
        sort,
    },
    cli::{
        client::{
            Client, ClientError, ClientFlags, CommandError,
            locks::{are_locks, proof},
            steps::V3_STEPS_MAX,
        },
        keys::{Pages, Target, columns, shown, write_object},
        output::write,
    },
    service::lock_key::LockKey,
};

/// Flags of `revgate locks`.
#[derive(Args, Clone, Debug)]
pub(in crate::cli) struct LocksFlags<const LAZY: bool = true> {
    /// Print each lock as JSON.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    pub(super) client: ClientFlags,
}

pub(super) async fn run(client: Client, flags: &LocksFlags) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    for (name, mut queue) in queues(&client, candidates(&client).await?).await? {
        sort::by_key(&mut queue, |entry| entry.create_revision);
        let Some((holder, waiting)) = queue.split_first() else { continue };
        let holder_name = if holder.value.is_empty() { "-".to_owned() } else { shown(&holder.value) };
        if flags.json {
            write_object(|lock| {
                entry_json::write_key(lock, &name);
                entry_json::data(lock, ["lock_key", "lock_key64"], &holder.key);
                lock.string("holder", &holder_name);
                json_write::quoted_number(lock.name("lease"), holder.lease);
                json_write::number(lock.name("revision"), holder.create_revision);
                json_write::number(lock.name("waiting"), waiting.len());
            })?;
        } else {
            let (revision, waiting) = (holder.create_revision.to_string(), waiting.len().to_string());
            rows.push([revision, waiting, holder.lease.to_string(), holder_name, shown(&name)]);
        }
    }
    write(columns(["REVISION", "WAITING", "LEASE", "HOLDER", "LOCK"], rows).as_bytes())?;
    Ok(())
}

/// Returns the keys that may belong to locks. This read cannot decide, because etcd 3.7 omits the leases.
async fn candidates(client: &Client) -> Result<BTreeSet<Bytes>, ClientError> {
    let mut keys = BTreeSet::new();
    for range in readable_ranges(client).await? {
        let mut pages = Pages::of(client, range, 0, true);
        while let Some(page) = pages.next().await? {
            for entry in page {
                if LockKey::parse(&entry.key).is_some_and(|key| entry.lease != 0 || key.may_be_detached()) {
                    keys.insert(entry.key);
                }
            }
        }
    }
    Ok(keys)
}

/// Returns all keys, or else the ranges that the roles of the user may read.
async fn readable_ranges(client: &Client) -> Result<Vec<RangeRequest>, ClientError> {
    let all = Target::all().request();
    match client.range(&RangeRequest { count_only: true, ..all.clone() }).await {
        Err(ClientError::Refused { status: 403, .. }) => {}
        counted => return counted.map(|_| vec![all]),
    }
    let mut ranges = Vec::new();
    let own: pb::AuthUserGetResponse = client.call("/v3/auth/user/get", &pb::AuthUserGetRequest::default()).await?;
    for role in own.roles {
        let role: pb::AuthRoleGetResponse = client.call("/v3/auth/role/get", &pb::AuthRoleGetRequest { role }).await?;
        let readable = role.perm.into_iter().filter(|permission| permission.perm_type() != Type::Write);
        ranges.extend(readable.map(|it| RangeRequest { key: it.key, range_end: it.range_end, ..Default::default() }));
    }
    Ok(ranges)
}

/// Returns the entries of the keys that belong to locks, by the name of the lock.
async fn queues(client: &Client, keys: BTreeSet<Bytes>) -> Result<BTreeMap<Vec<u8>, Vec<KeyValue>>, ClientError> {
    let mut queues: BTreeMap<Vec<u8>, Vec<KeyValue>> = BTreeMap::new();
    // Keys that only look like locks can have large values, so few are in memory at a time.
    for batch in Vec::from_iter(keys).chunks(V3_STEPS_MAX) {
        for entry in read_lock_keys(client, batch).await? {
            let Some(key) = LockKey::parse(&entry.key) else { continue };
            queues.entry(key.lock.to_vec()).or_default().push(entry);
        }
    }
    Ok(queues)
}

/// Returns the current entry of each given key that belongs to a lock. Skips deleted keys.
async fn read_lock_keys(client: &Client, keys: &[Bytes]) -> Result<Vec<KeyValue>, ClientError> {
    let reads = Vec::from_iter(keys.iter().map(|key| RangeRequest { key: key.clone(), ..Default::default() }));
    let (mut responses, mut entries) = (client.read_each(&reads), Vec::new());
    while let Some(response) = responses.try_next().await? {
        entries.extend(response.kvs.into_iter().filter(|entry| proof(entry).is_some()));
    }
    let are_locks = are_locks(client, &Vec::from_iter(entries.iter().map(|entry| (entry, 0)))).await?;
    Ok(entries.into_iter().zip(are_locks).filter_map(|(entry, is_lock)| is_lock.then_some(entry)).collect())
}
