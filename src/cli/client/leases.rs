//! Leases: requests that several commands use.

use futures_util::Stream;

use super::{Client, ClientError, CommandError, decode_line, encode};
use crate::base::{input::Id, proto::etcdserverpb as pb};

const STATUS_PATH: &str = "/v3/lease/timetolive";

/// Returns true if the lease exists. In its last second, its remaining lifetime is 0. After that, it is negative.
pub(in crate::cli) fn exists(status: &pb::LeaseTimeToLiveResponse) -> bool {
    status.ttl >= 0 && status.granted_ttl > 0
}

/// Returns the error for a lease that does not exist.
pub(in crate::cli) fn missing(client: &Client, id: i64) -> CommandError {
    let list = client.adviser.command("lease ls");
    CommandError::No(format!("the lease {id} does not exist. To list all leases, run: {list}"))
}

/// Returns the lease that an ID of the command line means. If it has two meanings, the decimal one has precedence.
pub(in crate::cli) async fn resolve(client: &Client, id: Id) -> Result<i64, CommandError> {
    let first = id.lease().map_err(CommandError::Failed)?;
    if first == 0 {
        // In a request, 0 means that a key never expires.
        return Err(missing(client, 0));
    }
    if let Some(other) = id.other_lease()
        && !exists(&status(client, first, false).await?)
        && exists(&status(client, other, false).await?)
    {
        return Ok(other);
    }
    Ok(first)
}

/// Creates a lease. The member may choose a longer lifetime.
pub(in crate::cli) async fn grant(client: &Client, seconds: i64) -> Result<pb::LeaseGrantResponse, ClientError> {
    // If `call` repeats the request, it may create two leases. The unused one expires.
    client.call("/v3/lease/grant", &pb::LeaseGrantRequest { ttl: seconds, id: 0 }).await
}

/// Ends a lease, which deletes its keys.
pub(in crate::cli) async fn revoke(client: &Client, id: i64) -> Result<(), ClientError> {
    client.change("/v3/lease/revoke", &pb::LeaseRevokeRequest { id }).await
}

/// Returns the IDs of all leases.
pub(in crate::cli) async fn list(client: &Client) -> Result<Vec<i64>, ClientError> {
    let response: pb::LeaseLeasesResponse = client.call("/v3/lease/leases", &pb::LeaseLeasesRequest {}).await?;
    Ok(response.leases.iter().map(|lease| lease.id).collect())
}

/// Returns the lifetime of a lease, and its keys on request.
pub(in crate::cli) async fn status(
    client: &Client,
    id: i64,
    keys: bool,
) -> Result<pb::LeaseTimeToLiveResponse, ClientError> {
    client.call(STATUS_PATH, &pb::LeaseTimeToLiveRequest { id, keys }).await
}

/// Like [`status`], for many leases, in the order of `ids`. etcd's API has no request for several.
pub(in crate::cli) fn statuses(
    client: &Client,
    ids: Vec<i64>,
    keys: bool,
) -> impl Stream<Item = Result<pb::LeaseTimeToLiveResponse, ClientError>> {
    client.call_each(STATUS_PATH, ids.into_iter().map(move |id| pb::LeaseTimeToLiveRequest { id, keys }))
}

/// Renews a lease. Returns its lifetime in seconds, or 0 if it does not exist.
pub(in crate::cli) async fn renew(client: &Client, id: i64) -> Result<i64, ClientError> {
    let stream = client.post("/v3/lease/keepalive", encode(&pb::LeaseKeepAliveRequest { id })).await?;
    match decode_line::<pb::LeaseKeepAliveResponse>(&client.read_body(stream).await?)? {
        (Some(lease), _) => Ok(lease.ttl),
        (None, Some(error)) => Err(ClientError::Refused { status: 500, message: error.message }),
        (None, None) => Err(ClientError::InvalidResponse("the renewal has no result".into())),
    }
}
