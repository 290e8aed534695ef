//! Leases: requests that several commands use.

use serde::Deserialize;
use serde_json::json;

use super::client::{Bytes, Client, ClientError, CommandError, Empty, LeaseResponse, StatusBody, number};
use crate::input::Id;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LeaseList {
    leases: Vec<LeaseResponse>,
}

/// State of a lease.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct LeaseStatus {
    /// Remaining lifetime, in seconds. It is negative if the lease does not exist.
    #[serde(rename = "TTL", deserialize_with = "number")]
    pub(super) ttl: i64,
    /// Lifetime after a renewal, in seconds.
    #[serde(rename = "grantedTTL", deserialize_with = "number")]
    pub(super) granted_ttl: i64,
    pub(super) keys: Vec<Bytes>,
}

impl LeaseStatus {
    /// Returns true if the lease exists. In its last second, its remaining lifetime is 0.
    pub(super) fn exists(&self) -> bool {
        self.ttl >= 0 && self.granted_ttl > 0
    }
}

/// The only message in the stream that answers a renewal.
#[derive(Deserialize)]
struct KeepAlive {
    result: Option<LeaseResponse>,
    error: Option<StatusBody>,
}

/// Returns the lease that an ID of the command line means. If it has two meanings, the decimal one has precedence.
pub(super) async fn resolve(client: &Client, id: Id) -> Result<i64, CommandError> {
    let first = id.lease().map_err(CommandError::Failed)?;
    if first == 0 {
        // In a request, 0 means that a key never expires.
        return Err(CommandError::No("the lease 0 does not exist. To list all leases, run: revgate lease ls".into()));
    }
    if let Some(other) = id.other_lease()
        && !status(client, first, false).await?.exists()
        && status(client, other, false).await?.exists()
    {
        return Ok(other);
    }
    Ok(first)
}

/// Creates a lease. The member may choose a longer lifetime.
pub(super) async fn grant(client: &Client, seconds: i64) -> Result<LeaseResponse, ClientError> {
    // If `call` repeats the request, it may create two leases. The unused one expires.
    client.call("/v3/lease/grant", &json!({ "TTL": seconds.to_string() })).await
}

/// Ends a lease, which deletes its keys.
pub(super) async fn revoke(client: &Client, id: i64) -> Result<(), ClientError> {
    let Empty {} = client.call_once("/v3/lease/revoke", &json!({ "ID": id.to_string() })).await?;
    Ok(())
}

/// Returns the IDs of all leases.
pub(super) async fn list(client: &Client) -> Result<Vec<i64>, ClientError> {
    let response: LeaseList = client.call("/v3/lease/leases", &json!({})).await?;
    Ok(response.leases.iter().map(|lease| lease.id).collect())
}

/// Returns the lifetime of a lease, and its keys on request.
pub(super) async fn status(client: &Client, id: i64, with_keys: bool) -> Result<LeaseStatus, ClientError> {
    client.call("/v3/lease/timetolive", &json!({ "ID": id.to_string(), "keys": with_keys })).await
}

/// Renews a lease. Returns its lifetime in seconds, or 0 if it does not exist.
pub(super) async fn renew(client: &Client, id: i64) -> Result<i64, ClientError> {
    let response: KeepAlive = client.call_once("/v3/lease/keepalive", &json!({ "ID": id.to_string() })).await?;
    match (response.result, response.error) {
        (Some(lease), _) => Ok(lease.ttl),
        (None, Some(error)) => Err(ClientError::Refused { status: 500, message: error.message }),
        (None, None) => Err(ClientError::InvalidResponse("the renewal has no result".into())),
    }
}
