//! Paths and metadata of the calls between members.

use hyper::HeaderMap;
use tonic::{Status, metadata::MetadataMap};

use crate::members::Members;

pub(super) const CONTROL_PATH: &str = "/peerpb.PeerControl/Call";
pub(super) const LOG_PATH: &str = "/peerpb.PeerLog/Append";
pub(super) const SNAPSHOT_PATH: &str = "/peerpb.PeerSnapshot/Send";

/// Version of the protocol. Increase it if an older member would misinterpret a message.
const VERSION: u64 = 1;
/// Names of the metadata. All values are decimal numbers.
const NAMES: [&str; 4] = ["revgate-protocol", "revgate-cluster", "revgate-from", "revgate-to"];

/// Adds the metadata for a call to the member with the id `to`.
pub(super) fn identify(metadata: &mut MetadataMap, members: &Members, to: u64) {
    for (name, value) in NAMES.into_iter().zip([VERSION, members.cluster_id(), members.local_id(), to]) {
        metadata.insert(name, value.into());
    }
}

/// Checks the metadata of a call, and returns the id of the sender.
pub(super) fn check(headers: &HeaderMap, members: &Members) -> Result<u64, Status> {
    let number = |name| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
    let [version, cluster_id, from, to] = NAMES.map(|name| number(name).unwrap_or(0));
    let problem = if version != VERSION {
        format!("the receiver uses version {VERSION} of the protocol, the sender version {version}")
    } else if cluster_id != members.cluster_id() {
        format!(
            "the receiver belongs to cluster {:x}, not {cluster_id:x}: compare --initial-cluster and --initial-cluster-token",
            members.cluster_id()
        )
    } else if to != members.local_id() {
        format!("the address belongs to member {:x}, not {to:x}", members.local_id())
    } else if members.get(from).is_none() {
        format!("the sender {from:x} is not a member of the cluster")
    } else {
        return Ok(from);
    };
    Err(Status::failed_precondition(problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::Member;

    #[test]
    fn accepts_only_calls_of_known_members_for_this_member() {
        let known = Member { id: 2, name: String::new(), peer_urls: vec![], client_urls: vec![], is_learner: false };
        let receiver = Members::new(7, 1, vec![known]);
        let call = |cluster_id, from, to| {
            let mut metadata = MetadataMap::new();
            identify(&mut metadata, &Members::new(cluster_id, from, vec![]), to);
            check(&metadata.into_headers(), &receiver).ok()
        };
        assert_eq!([call(7, 2, 1), call(8, 2, 1), call(7, 3, 1), call(7, 2, 3)], [Some(2), None, None, None]);
        assert!(check(&HeaderMap::new(), &receiver).is_err());
    }
}
