//! Compares the state of this member with that of the voters, at the same position of the log.

use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};

use crate::{
    base::proto::peerpb::{StateResponse, control_request::Request, control_response::Response},
    cluster::node::{Core, WorkKind},
    store::{apply::ReplicatedState, mvcc::LogPosition},
};

/// The reply of a voter to a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Digest(u64),
    /// The voter knows no damage, but has no digest for the position.
    Intact,
    /// The voter runs a version that cannot compare.
    Older,
    Damaged,
    OtherPast,
    Unreachable,
}

/// Result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority has the state of this member.
    Agreed,
    /// The leader and most of the responding members have the state of this member.
    Plurality,
    /// A majority has another state, or is intact while this member is damaged. Contains the reason.
    Outvoted(String),
    /// A majority refuses the calls of this member, because its lineage differs.
    OtherPast,
    /// This member is damaged or differs from another one. The missing replies could still complete a majority.
    Disputed(String),
    /// Like `Disputed`, but the replies prove that no majority agrees.
    NoMajority(String),
    /// Too few members have responded with a digest.
    Unknown,
}

/// Asks the voters for their state after the last entry that this member has applied.
pub(super) async fn compare(core: &Core) -> Verdict {
    let Ok(ReplicatedState { store, members, .. }) = core.admit(WorkKind::Verify) else { return Verdict::Unknown };
    let ((index, digest), voters) = (store.newest_digest(), members.voters());
    let own = store.faults().damage().map_or(Ok(digest), |damage| Err(damage.what));
    let ask = async |id: &u64| match id {
        _ if *id == members.local_id() => own.as_ref().map_or(Reply::Damaged, |digest| Reply::Digest(*digest)),
        _ => match core.consensus.ask(*id, Request::State(index)).await {
            Some(Response::State(StateResponse { is_damaged: true, .. })) => Reply::Damaged,
            // Until then, the members have only their own files and flags.
            Some(Response::State(StateResponse { digest: Some(digest), .. }))
                if index > LogPosition::RESTORED.index =>
            {
                Reply::Digest(digest)
            }
            Some(Response::State(_)) => Reply::Intact,
            Some(_) => Reply::Older,
            None if members.has_other_past(*id) => Reply::OtherPast,
            None => Reply::Unreachable,
        },
    };
    let mut calls: FuturesUnordered<_> = voters.iter().map(|id| ask(id).map(move |reply| (*id, reply))).collect();
    let (mut replies, mut verdict, mut is_with_leader) = (Vec::new(), Verdict::Unknown, false);
    while !matches!(verdict, Verdict::Agreed | Verdict::Outvoted(_) | Verdict::OtherPast)
        && let Some((id, reply)) = calls.next().await
    {
        replies.push(reply);
        is_with_leader |= id == core.consensus.status().leader && reply == Reply::Digest(digest);
        verdict = judge(&own, index, &replies, voters.len() / 2 + 1, is_with_leader);
    }
    verdict
}

/// Returns the verdict on a member with the digest or the damage `own`.
fn judge(own: &Result<u64, String>, index: u64, replies: &[Reply], quorum: usize, is_with_leader: bool) -> Verdict {
    let count = |wanted: Reply| replies.iter().filter(|reply| **reply == wanted).count();
    let is_other = |reply: &&Reply| matches!(reply, Reply::Digest(digest) if own.as_ref() != Ok(digest));
    let others = replies.iter().filter(is_other).map(|reply| count(*reply)).max().unwrap_or(0);
    let differs = |whom: &str| format!("after log entry {index}, the data of this member differs from that of {whom}");
    let same = own.as_ref().map_or(0, |digest| count(Reply::Digest(*digest)));
    let undecided = count(Reply::Intact) + count(Reply::Older) + count(Reply::Unreachable);
    let disputed = if same.max(others) + undecided < quorum { Verdict::NoMajority } else { Verdict::Disputed };
    match own {
        _ if count(Reply::OtherPast) >= quorum => Verdict::OtherPast,
        Err(damage) if others + count(Reply::Intact) + count(Reply::Older) >= quorum => {
            Verdict::Outvoted(damage.clone())
        }
        Err(damage) => disputed(damage.clone()),
        Ok(_) if same >= quorum => Verdict::Agreed,
        Ok(_) if others >= quorum => Verdict::Outvoted(differs("the majority")),
        Ok(_) if is_with_leader && others > 0 && same > others && same + undecided >= quorum => Verdict::Plurality,
        // The upgrade of the remaining members will decide. A quarantine would stop that upgrade.
        Ok(_) if others > 0 && count(Reply::Older) == 0 => disputed(differs("another one")),
        Ok(_) => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::{Reply::*, *};

    /// The first reply is that of this member, and the second that of the leader.
    fn kind(own: &Result<u64, String>, replies: &[Reply]) -> &'static str {
        match judge(own, 9, replies, replies.len() / 2 + 1, replies[1] == replies[0]) {
            Verdict::Agreed => "agreed",
            Verdict::Outvoted(_) | Verdict::OtherPast => "outvoted",
            Verdict::Plurality => "plurality",
            Verdict::NoMajority(_) => "no majority",
            Verdict::Disputed(_) => "disputed",
            Verdict::Unknown => "unknown",
        }
    }

    #[test]
    fn only_a_majority_that_agrees_outvotes_a_member() {
        for (others, expected) in [
            (&[Digest(1), Digest(2)][..], "agreed"),
            (&[Digest(2), Digest(2)], "outvoted"),
            (&[OtherPast, OtherPast], "outvoted"),
            (&[Digest(2), Digest(3)], "no majority"),
            (&[Digest(2), Intact], "disputed"),
            (&[Digest(2), Digest(2), Digest(1), Unreachable], "disputed"),
            (&[Digest(2)], "no majority"),
            (&[Digest(2), Unreachable], "disputed"),
            (&[Digest(1), Digest(2), Unreachable, Unreachable], "plurality"),
            (&[Digest(2), Digest(1), Unreachable, Unreachable], "disputed"),
            (&[Digest(2), Older], "unknown"),
            (&[OtherPast, Damaged], "unknown"),
            (&[Intact, Unreachable], "unknown"),
        ] {
            assert_eq!(kind(&Ok(1), &[&[Digest(1)], others].concat()), expected, "{others:?}");
        }
    }

    #[test]
    fn a_damaged_member_needs_an_intact_majority() {
        for (others, expected) in [
            ([Digest(2), Digest(2)], "outvoted"),
            ([Digest(2), Intact], "outvoted"),
            ([Older, Older], "outvoted"),
            ([Digest(2), Digest(3)], "no majority"),
            ([Digest(2), Damaged], "no majority"),
            ([Digest(2), Unreachable], "disputed"),
        ] {
            assert_eq!(kind(&Err("damage".into()), &[&[Damaged], &others[..]].concat()), expected, "{others:?}");
        }
    }
}
