//! `revgate lease`.

use std::pin::pin;

use clap::Subcommand;
use futures_util::TryStreamExt as _;
use serde_json::json;

use crate::{
    base::input::{Id, parse_ttl},
    cli::{
        client::{Client, CommandError, leases},
        keys::{columns, shown, write_json, write_name},
        output::write,
    },
};

#[derive(Clone, Debug, Subcommand)]
pub(in crate::cli) enum LeaseAction<const LAZY: bool = true> {
    /// List leases with their remaining and full TTL in seconds and number of keys. With an ID, list its keys.
    Ls { id: Option<Id> },
    /// Create a lease, and print its ID.
    Add {
        #[arg(value_parser = parse_ttl)]
        ttl: i64,
    },
    /// Renew a lease, and print its remaining lifetime in seconds.
    Renew { id: Id },
    /// End a lease, which deletes its keys.
    Del { id: Id },
}

pub(super) async fn run(client: &Client, action: LeaseAction, is_json: bool) -> Result<(), CommandError> {
    match action {
        LeaseAction::Ls { id: Some(id) } => {
            let id = leases::resolve(client, id).await?;
            let status = leases::status(client, id, true).await?;
            if !leases::exists(&status) {
                return Err(leases::missing(client, id));
            }
            for key in &status.keys {
                if is_json { write_name(key) } else { write((shown(key) + "\n").as_bytes()) }?;
            }
        }
        LeaseAction::Ls { id: None } => list(client, is_json).await?,
        LeaseAction::Add { ttl } => {
            let lease = leases::grant(client, ttl).await?;
            write(format!("{}\n", lease.id).as_bytes())?;
        }
        LeaseAction::Renew { id } => {
            let id = leases::resolve(client, id).await?;
            match leases::renew(client, id).await? {
                0 => return Err(leases::missing(client, id)),
                ttl => write(format!("{ttl}\n").as_bytes())?,
            }
        }
        LeaseAction::Del { id } => leases::revoke(client, leases::resolve(client, id).await?).await?,
    }
    Ok(())
}

async fn list(client: &Client, is_json: bool) -> Result<(), CommandError> {
    let mut rows = Vec::new();
    let mut statuses = pin!(leases::statuses(client, leases::list(client).await?, true));
    while let Some(status) = statuses.try_next().await? {
        let (id, ttl, full_ttl, keys) = (status.id, status.ttl, status.granted_ttl, status.keys.len());
        if is_json {
            write_json(&json!({ "lease": id.to_string(), "ttl": ttl, "granted_ttl": full_ttl, "keys": keys }))?;
        } else {
            rows.push([id.to_string(), ttl.to_string(), full_ttl.to_string(), keys.to_string()]);
        }
    }
    Ok(write(columns(["LEASE", "TTL", "FULL TTL", "KEYS"], rows).as_bytes())?)
}
