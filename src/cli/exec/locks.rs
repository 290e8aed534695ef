//! `revgate locks`: lists locks.
//!
//! The store has no list of locks. This command finds them through the names of all keys that the user may read.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;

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
            locks::{is_lock, read},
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
    for (name, keys) in candidates(&client).await? {
        let queue = queue(&client, keys).await?;
        // The lock may have been released in the meantime.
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

/// Returns the keys that may belong to locks, by the name of the lock.
async fn candidates(client: &Client) -> Result<BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>, ClientError> {
    let mut locks: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>> = BTreeMap::new();
    for range in readable_ranges(client).await? {
        let mut pages = Pages::of(client, range, 0, true);
        while let Some(page) = pages.next().await? {
            for entry in &page {
                if let Some(key) = LockKey::parse(&entry.key).filter(|key| entry.lease != 0 || key.may_be_detached()) {
                    locks.entry(key.lock.to_vec()).or_default().insert(entry.key.to_vec());
                }
            }
        }
    }
    Ok(locks)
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

/// Returns the entries of the keys that belong to a lock. The first one belongs to the holder.
async fn queue(client: &Client, keys: BTreeSet<Vec<u8>>) -> Result<Vec<KeyValue>, ClientError> {
    let mut queue = Vec::new();
    for key in keys {
        if let Some(entry) = read(client, &key, 0).await?
            && is_lock(client, &entry, 0).await?
        {
            queue.push(entry);
        }
    }
    sort::by_key(&mut queue, |entry| entry.create_revision);
    Ok(queue)
}
