//! Paths and metadata of the calls between members.

use hyper::HeaderMap;
use tonic::{Status, metadata::MetadataMap};

pub(super) use crate::base::proto::peerpb::Envelope;
use crate::store::members::{FEATURE_LEVEL, FEATURE_LEVEL_MIN, Lineage, Members};

pub(super) const CONTROL_PATH: &str = "/peerpb.PeerControl/Call";
pub(super) const JOIN_PATH: &str = "/peerpb.PeerControl/Join";
pub(super) const PROFILE_PATH: &str = "/peerpb.PeerControl/Profile";
pub(super) const CLOCK_PATH: &str = "/peerpb.PeerControl/Clock";
pub(super) const CLAIM_PATH: &str = "/peerpb.PeerControl/Claim";
pub(super) const PAST_PATH: &str = "/peerpb.PeerControl/Past";
pub(super) const LOG_PATH: &str = "/peerpb.PeerLog/Append";
pub(super) const SNAPSHOT_PATH: &str = "/peerpb.PeerSnapshot/Send";

/// Names of the metadata. All values are decimal numbers.
const USED_LEVEL: &str = "revgate-protocol";
const SUPPORTED_LEVEL: &str = "revgate-protocol-max";
const IDS: [&str; 3] = ["revgate-cluster", "revgate-from", "revgate-to"];
const LINEAGE_HEADERS: [&str; 2] = ["revgate-lineage", "revgate-lineage-index"];

/// Status message for a sender whose lineage contradicts that of the receiver.
pub(super) const OTHER_PAST: &str = "the members have different pasts: one data dir is from before a restore";
/// Status message that tells a member to stop.
pub(super) const REMOVED: &str = "the sender was removed from the cluster";

impl Envelope {
    pub(super) fn new(members: &Members, to: u64) -> Envelope {
        let Lineage { id: lineage, index: lineage_index } = members.peer_lineage();
        let (used_level, cluster_id, from) = (used_level(members), members.cluster_id(), members.local_id());
        Envelope { used_level, supported_level: FEATURE_LEVEL, cluster_id, from, to, lineage, lineage_index }
    }

    fn read(headers: &HeaderMap) -> Envelope {
        let number = |name: &str| headers.get(name)?.to_str().ok()?.parse().ok();
        let [used_level, supported_level] = [USED_LEVEL, SUPPORTED_LEVEL].map(|name| number(name).unwrap_or(1));
        let [cluster_id, from, to] = IDS.map(|name| number(name).unwrap_or(0));
        let [lineage, lineage_index] = LINEAGE_HEADERS.map(|name| number(name).unwrap_or(0));
        Envelope { used_level, supported_level, cluster_id, from, to, lineage, lineage_index }
    }
}

/// Returns the feature level that a peer must support. Older releases refuse a call that names a level above their own,
/// so they neither vote for this member nor get an entry from it.
fn used_level(members: &Members) -> u64 {
    members.feature_level().max(FEATURE_LEVEL_MIN)
}

/// Adds the metadata for a call to the member with the id `to`.
pub(super) fn identify(metadata: &mut MetadataMap, members: &Members, to: u64) {
    let Envelope { used_level, supported_level, cluster_id, from, to, lineage, lineage_index } =
        Envelope::new(members, to);
    let names = [USED_LEVEL, SUPPORTED_LEVEL].into_iter().chain(IDS).chain(LINEAGE_HEADERS);
    for (name, value) in names.zip([used_level, supported_level, cluster_id, from, to, lineage, lineage_index]) {
        metadata.insert(name, value.into());
    }
}

/// Checks that the sender and the receiver both support the feature level of the cluster.
pub(super) fn check_feature_level(headers: &HeaderMap, members: &Members) -> Result<(), Status> {
    check_levels(Envelope::read(headers), members)
}

fn check_levels(envelope: Envelope, members: &Members) -> Result<(), Status> {
    let needed = envelope.used_level.max(used_level(members));
    let (older, supported) = match envelope.supported_level {
        level @ ..FEATURE_LEVEL => (envelope.from, level),
        _ => (members.local_id(), FEATURE_LEVEL),
    };
    if needed <= supported {
        return Ok(());
    }
    let problem = format!(
        "member {} runs a release with feature level {supported}, and its peers need level {needed}: restart it with the \
         newest release in the cluster; see docs/cluster.md#upgrade",
        members.name_of(older)
    );
    if members.note_outdated(older) {
        tracing::warn!(problem, "refused the calls between two members");
    }
    Err(Status::failed_precondition(problem))
}

/// Checks the metadata of a call, and returns the id of the sender. Accepts unknown senders, because the receiver may
/// not have the entry that added the current leader.
pub(super) fn check(headers: &HeaderMap, members: &Members) -> Result<u64, Status> {
    check_envelope(Envelope::read(headers), members)
}

/// Like [`check`], for a frame.
pub(super) fn check_envelope(envelope: Envelope, members: &Members) -> Result<u64, Status> {
    check_levels(envelope, members)?;
    let Envelope { cluster_id, from, to, lineage: id, lineage_index: index, .. } = envelope;
    // A removal in another past says nothing about the sender, which may have got the same id from a restore.
    let is_other_past = members.peer_lineage().contradicts(Lineage { id, index });
    let problem = if cluster_id != members.cluster_id() {
        format!(
            "the receiver belongs to cluster {:x}, not {cluster_id:x}: compare --initial-cluster and --initial-cluster-token",
            members.cluster_id()
        )
    } else if members.is_removed(from) && (id == 0 || !is_other_past) {
        REMOVED.to_owned()
    } else if is_other_past {
        OTHER_PAST.to_owned()
    } else if to != members.local_id() {
        format!("the address belongs to member {:x}, not {to:x}", members.local_id())
    } else if members.is_alone() {
        "the receiver is the only member of its cluster".to_owned()
    } else {
        members.note_lineage_of(from, Lineage { id, index });
        return Ok(from);
    };
    // A member has no lineage at its first start.
    if id != 0 {
        members.note_refused_cluster();
    }
    Err(Status::failed_precondition(problem))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::members::Member;

    #[test]
    fn refuses_a_call_if_either_member_is_too_old() {
        let accepts = |used: u64, receiver: &Members| {
            let mut headers = HeaderMap::new();
            headers.insert(USED_LEVEL, used.into());
            headers.insert(SUPPORTED_LEVEL, used.into());
            check_feature_level(&headers, receiver).is_ok()
        };
        let receiver = Members::new(7, 1, vec![]);
        let levels = [1, FEATURE_LEVEL_MIN - 1, FEATURE_LEVEL_MIN, FEATURE_LEVEL, FEATURE_LEVEL + 1];
        assert_eq!(levels.map(|level| accepts(level, &receiver)), [false, false, true, true, false]);
        receiver.raise_feature_level(FEATURE_LEVEL);
        assert_eq!(levels.map(|level| accepts(level, &receiver)), [false, false, false, true, false]);
    }

    #[test]
    fn a_store_below_the_minimum_level_refuses_an_older_peer_by_name_and_is_refused_by_it() {
        let named = |id| Member { id, name: format!("m{id}"), ..Member::default() };
        let members = Members::new(7, 1, vec![named(1), named(2)]);
        members.raise_feature_level(FEATURE_LEVEL_MIN - 1);
        assert_eq!(Envelope::new(&members, 2).used_level, FEATURE_LEVEL_MIN);
        let refusal = |level| {
            let envelope = Envelope {
                used_level: level,
                supported_level: level,
                cluster_id: 7,
                from: 2,
                to: 1,
                ..Envelope::default()
            };
            check_envelope(envelope, &members).err().map(|status| status.message().to_owned())
        };
        assert_eq!(refusal(FEATURE_LEVEL_MIN), None);
        let expected = "member m2 runs a release with feature level 9, and its peers need level 10: restart it";
        assert!(refusal(9).is_some_and(|text| text.starts_with(expected)));
        assert!(refusal(FEATURE_LEVEL + 1).is_some_and(|text| text.starts_with("member m1 runs")));
    }

    #[test]
    fn a_removal_in_another_past_does_not_stop_the_sender() {
        let member = |id, lineage| {
            let members = Members::new(7, id, vec![]);
            members.raise_feature_level(FEATURE_LEVEL);
            members.set_lineage(Lineage { id: lineage, index: 5 });
            members
        };
        let receiver = member(1, 100);
        assert_eq!(receiver.restore_removed(&[("3".into(), "removed".into())]), Ok(()));
        let refusal = |sender| {
            let mut metadata = MetadataMap::new();
            identify(&mut metadata, &sender, 1);
            check(&metadata.into_headers(), &receiver).err().map(|status| status.message().to_owned())
        };
        let refusals = [member(2, 100), member(2, 200), member(3, 100), member(3, 200)].map(refusal);
        assert_eq!(
            refusals,
            [None, Some(OTHER_PAST), Some(REMOVED), Some(OTHER_PAST)].map(|text| text.map(Into::into))
        );
    }

    #[test]
    fn refuses_other_clusters_removed_senders_and_wrong_receivers() {
        let receiver = Members::new(7, 1, vec![]);
        assert_eq!(receiver.restore_removed(&[("3".into(), "removed".into())]), Ok(()));
        let call = |cluster_id, from, to| {
            let mut metadata = MetadataMap::new();
            identify(&mut metadata, &Members::new(cluster_id, from, vec![]), to);
            check(&metadata.into_headers(), &receiver).ok()
        };
        assert_eq!([call(7, 2, 1), call(8, 2, 1), call(7, 3, 1), call(7, 2, 3)], [Some(2), None, None, None]);
        receiver.set(Member { id: 1, ..Default::default() });
        assert_eq!(call(7, 2, 1), None);
        assert!(check(&HeaderMap::new(), &receiver).is_err());
    }
}
