//! Finds out if the other members could repair this one, while it still votes. The leader checks again before it acts.

use futures_util::future::join_all;

use crate::{
    base::proto::peerpb::{Empty, control_request::Request, control_response::Response},
    cluster::node::Core,
};

/// Returns the size of the leader's data file, or the reason why the others cannot replace this member now.
pub(super) async fn find(core: &Core) -> Result<u64, String> {
    let (consensus, local) = (&core.consensus, core.members.local_id());
    let no_majority = || {
        "the other members are no intact majority with a leader; if that lasts, \
         see \"No intact majority\" in docs/damage.md"
            .to_owned()
    };
    if core.members.may_be_copy() {
        return Err("no member reaches this process, and its data dir lists another peer URL for it".into());
    }
    // A member that has just started does not know the leader yet.
    if consensus.status().leader == 0 {
        drop(consensus.catch_up().await);
    }
    let Some(Response::Report(report)) = consensus.ask_leader(Request::Report(Empty {})).await else {
        return Err(no_majority());
    };
    let (leader, current) = (consensus.status().leader, consensus.membership().ok_or_else(no_majority)?);
    let follows = |id: u64| report.followers.iter().any(|each| each.id == id && each.is_reachable);
    let mut learners =
        current.members.iter().filter(|(id, added)| added.is_auto_promoted && !current.voters.contains(id));
    if learners.any(|(id, _)| *id != local && follows(*id)) {
        return Err("another member is still receiving its data".into());
    }
    let others =
        Vec::from_iter(current.voters.iter().copied().filter(|id| *id != local && (*id == leader || follows(*id))));
    let replies = join_all(others.into_iter().map(|id| consensus.ask(id, Request::CanLead(Empty {})))).await;
    // Silence is no evidence against a member that the leader reaches.
    let intact = replies.iter().filter(|reply| !matches!(reply, Some(Response::Refusal(_)))).count();
    if intact <= current.voters.len() / 2 {
        return Err(no_majority());
    }
    Ok(report.size_bytes)
}
