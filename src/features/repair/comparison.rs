//! Compares the state of this member with that of the voters, at the same position of the log.

use futures_util::{StreamExt as _, stream::FuturesUnordered};

use crate::{
    apply::ReplicatedState,
    member::{Core, WorkKind},
    mvcc::LogPosition,
    proto::peerpb::{StateResponse, control_request::Request, control_response::Response},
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
    /// A majority has another state, or is intact while this member is damaged. Contains the reason.
    Outvoted(String),
    /// This member is damaged or differs from another one, and no majority agrees. Contains the reason.
    Disputed(String),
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
    let mut calls: FuturesUnordered<_> = voters.iter().map(&ask).collect();
    let (mut replies, mut verdict) = (Vec::new(), Verdict::Unknown);
    while !matches!(verdict, Verdict::Agreed | Verdict::Outvoted(_))
        && let Some(reply) = calls.next().await
    {
        replies.push(reply);
        verdict = judge(&own, index, &replies, voters.len() / 2 + 1);
    }
    verdict
}

/// Returns the verdict on a member with the digest or the damage `own`.
fn judge(own: &Result<u64, String>, index: u64, replies: &[Reply], quorum: usize) -> Verdict {
    let count = |wanted: Reply| replies.iter().filter(|reply| **reply == wanted).count();
    let is_other = |reply: &&Reply| matches!(reply, Reply::Digest(digest) if own.as_ref() != Ok(digest));
    let others = replies.iter().filter(is_other).map(|reply| count(*reply)).max().unwrap_or(0);
    let differs = |whom: &str| format!("after log entry {index}, the data of this member differs from that of {whom}");
    match own {
        _ if count(Reply::OtherPast) >= quorum => {
            Verdict::Outvoted("this member and the majority have different pasts, for example after a restore".into())
        }
        Err(damage) if others + count(Reply::Intact) + count(Reply::Older) >= quorum => {
            Verdict::Outvoted(damage.clone())
        }
        Err(damage) => Verdict::Disputed(damage.clone()),
        Ok(digest) if count(Reply::Digest(*digest)) >= quorum => Verdict::Agreed,
        Ok(_) if others >= quorum => Verdict::Outvoted(differs("the majority")),
        // The upgrade of the remaining members will decide. A quarantine would stop that upgrade.
        Ok(_) if others > 0 && count(Reply::Older) == 0 => Verdict::Disputed(differs("another one")),
        Ok(_) => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::{Reply::*, *};

    fn kind(own: &Result<u64, String>, replies: &[Reply]) -> &'static str {
        match judge(own, 9, replies, replies.len() / 2 + 1) {
            Verdict::Agreed => "agreed",
            Verdict::Outvoted(_) => "outvoted",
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
            (&[Digest(2), Digest(3)], "disputed"),
            (&[Digest(2), Intact], "disputed"),
            (&[Digest(2), Digest(2), Digest(1), Unreachable], "disputed"),
            (&[Digest(2)], "disputed"),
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
            ([Digest(2), Digest(3)], "disputed"),
            ([Digest(2), Damaged], "disputed"),
            ([Digest(2), Unreachable], "disputed"),
        ] {
            assert_eq!(kind(&Err("damage".into()), &[&[Damaged], &others[..]].concat()), expected, "{others:?}");
        }
    }
}
