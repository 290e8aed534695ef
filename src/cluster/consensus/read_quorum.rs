//! Confirms a leader of three voters in one round trip, outside the Raft library and without a clock.
//!
//! The leader and one other voter both have the leader's term at some time after a read has begun. Each member
//! publishes a new term before it votes in it, so neither had voted in a later term when the read began. Each majority
//! contains one of the two. No later leader existed then, and this leader knows every acknowledged write.
//!
//! | condition | without it |
//! | --- | --- |
//! | The other member has the leader's term. | It may have elected another leader. |
//! | This member still leads when it learns that term. | It may have elected another leader itself. |
//! | The other member is one of exactly three voters. | A majority can avoid both. |
//! | The newest membership is applied. | A later leader may have counted other voters. |
//! | An entry of the term is applied. | The commit index may lack writes of the previous leader. |
//! | The index covers each commit and each sync that was sent. | A follower may acknowledge a write before this member does. |
//!
//! `no_read_misses_an_acknowledged_write` finds a stale read without any one of the first three conditions. The others
//! rest on the reasons above. `early_commit` explains the syncs in the last one.

use tokio::time::{sleep, timeout};

use super::{leadership::Leadership, member_status::MemberStatus};
use crate::store::mvcc::LogPosition;

/// Returns the term that this member names to confirm reads. No leader has the term 0.
pub(super) fn own_term(status: &MemberStatus) -> u64 {
    if status.has_stopped() { 0 } else { status.term() }
}

/// Returns the index for reads that began before the member `other` had the term `term`, or `None` in any doubt.
pub(super) fn index(status: &MemberStatus, other: u64, term: u64) -> Option<u64> {
    let (led_term, other_voters) = status.leads_three()?;
    let is_confirmed = term == led_term && other_voters.contains(&other) && status.applied_position().term == led_term;
    is_confirmed.then(|| LogPosition { term, index: status.committed() }.max(status.released()).index)
}

/// Returns the index for the leader's own reads. Asks the follower `preferred`, and also the other if that one is slow.
pub(super) async fn ask_follower(leadership: &Leadership, preferred: &mut u64) -> Option<u64> {
    let (led_term, [one, other]) = leadership.status.leads_three()?;
    // The reads have begun, so this index suffices. A later one would make them wait for later writes.
    let candidate = index(&leadership.status, one, led_term)?;
    let (first, second) = if *preferred == other { (other, one) } else { (one, other) };
    let ask = async |id| (id, leadership.peers.transport.term(id).await);
    let ask_later = async {
        sleep(leadership.heartbeat_interval / 20).await;
        ask(second).await
    };
    let either = async {
        tokio::select! {
            biased;
            answer = ask(first) => answer,
            answer @ (_, Ok(_)) = ask_later => answer,
        }
    };
    let (id, term) = timeout(leadership.election_timeout, either).await.ok()?;
    let is_confirmed = term.is_ok_and(|term| term == led_term && index(&leadership.status, id, term).is_some());
    *preferred = if is_confirmed { id } else { second };
    is_confirmed.then_some(candidate)
}
