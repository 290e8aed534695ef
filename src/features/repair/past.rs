//! Compares the past of this member with that of others: their lineages, and their log entries.
//!
//! The result tells damage from intact data with another past, and proves that files hold no write that the cluster
//! lacks.

use std::{fmt::Debug, slice, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::{
    base::{
        input::format_time,
        proto::peerpb::{EntrySample, LastChanges, PastRequest, PastResponse, Position},
    },
    cluster::{
        consensus::{PeerCall, contradicts},
        node::Core,
    },
    store::{
        members::Lineage,
        mvcc::{KeyRange, LogPosition},
    },
};

/// Time for a new connection and a response, in election timeouts.
const RESPONSE_ELECTION_TIMEOUTS: u32 = 3;

/// Reaches a process by its peer URLs, whatever its ids are.
pub(crate) trait PastTransport: Debug + Send + Sync {
    fn past(&self, peer_urls: Vec<String>, request: PastRequest) -> PeerCall<PastResponse>;
}

/// The past of this member's data.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    pub(crate) member_id: u64,
    pub(crate) lineage: Lineage,
    pub(crate) applied: LogPosition,
    /// The last entry of the log; `None` if it is unknown.
    pub(crate) last: Option<LogPosition>,
    /// Entries of the log; empty if it has not been opened.
    pub(crate) samples: Vec<EntrySample>,
    /// The newest changes in a closed data file.
    pub(crate) last_changes: Option<LastChanges>,
    /// True if no client has ever stored a key, a user, a role or a quota.
    pub(crate) is_unused: bool,
    /// True if the store has no key, but the log has writes that may have been acknowledged.
    pub(crate) is_in_log: bool,
    pub(crate) contents: String,
}

/// Describes data for an operator who must choose between two sides.
pub(crate) fn describe_contents(keys: u64, revision: i64, changed_millis: Option<u64>) -> String {
    let changed = match changed_millis {
        _ if revision <= 1 => "no change".into(),
        Some(millis) => format!("last change {}", format_time(millis)),
        None => "last change at an unknown time".into(),
    };
    format!("{keys} key{}, revision {}, {changed}", if keys == 1 { "" } else { "s" }, revision.max(1))
}

/// Returns the commands with which an operator decides about a member that has another past than the majority.
pub(crate) fn describe_choices(name: &str) -> String {
    let member = crate::base::shell::operands(&[name.as_bytes()]).unwrap_or_else(|| " ID".into());
    format!(
        "If a volume is missing, mount it. To keep the data of the majority, run `revgate member del{member}` there, and \
         restart {name} with --rejoin. To keep the data of {name}, stop all members, move the data dirs of the others \
         away, and start {name} with --force-new-cluster; if its files are damaged, restore its member/snap/db on all \
         members instead, with --skip-log-check. See docs/damage.md#different-pasts."
    )
}

/// Answers another member.
pub(crate) fn describe_past(core: &Core, request: &PastRequest) -> PastResponse {
    let own = Past::of(core);
    let may_yield = own.may_yield();
    let Past { lineage, contents, applied, .. } = own;
    let matches_samples = core.consensus.matches_samples(&request.samples);
    let lacks_changes = applied.index >= request.applied_index
        && request.last_changes.is_some_and(|changes| core.figures().lacks_changes(changes));
    let near = |index| {
        let LogPosition { term, index } = core.consensus.applied_near(index);
        Some(Position { term, index })
    };
    PastResponse {
        name: core.settings.name.clone(),
        contents,
        lineage: lineage.id,
        lineage_index: lineage.index,
        near_applied: near(request.applied_index),
        near_last: near(request.last_index),
        peer_urls: core.members.list().into_iter().flat_map(|member| member.peer_urls).collect(),
        is_removed: core.members.is_removed(request.member_id),
        may_yield,
        has_other_entries: matches_samples == Some(false) || lacks_changes,
        lacks_samples: matches_samples.is_none() && !request.samples.is_empty(),
        has_logged_applied: core.consensus.has_logged(request.applied_index, &request.samples),
    }
}

/// Returns true if a log with the entry `found` has the entry `own` too, because one leader has written both.
fn includes(found: Option<Position>, own: LogPosition) -> bool {
    found.is_some_and(|found| found.term == own.term && found.index >= own.index)
}

impl Past {
    pub(crate) fn of(core: &Core) -> Past {
        // The log is read first, so that a write that is being applied shows in at least one place.
        let is_in_log = core.figures().revision() <= 1 && core.consensus.has_unapplied_writes();
        let (figures, revision) = (core.figures(), core.figures().revision());
        // The record of a jump has an empty key, which does not count.
        let (_, keys) = figures.known_and_live_keys(&KeyRange::From(Bytes::from_static(&[0])));
        // A read of a failed file can end the process. A file that has only lost its name is intact.
        let is_readable = !core.consensus.has_failed() || figures.file_absence().is_some();
        let stamp = is_readable.then(|| figures.stamps().of(revision)).flatten();
        Past {
            member_id: core.members.local_id(),
            lineage: core.members.lineage(),
            applied: core.consensus.applied_near(u64::MAX),
            last: Some(core.consensus.log_end()),
            samples: core.consensus.samples(),
            last_changes: None,
            is_in_log,
            is_unused: core.is_unused(),
            contents: describe_contents(keys, revision, stamp.map(|stamp| stamp.millis))
                + if is_in_log { " except in its log" } else { "" },
        }
    }

    /// Returns true if the files can give way to another past, because they have nothing to lose.
    pub(crate) fn may_yield(&self) -> bool {
        self.is_unused && !self.is_in_log
    }

    /// Returns the responses that arrive in time. Earlier releases send none.
    pub(crate) async fn ask(
        &self,
        transport: &dyn PastTransport,
        addresses: Vec<Vec<String>>,
        election_timeout: Duration,
    ) -> Vec<PastResponse> {
        let limit = RESPONSE_ELECTION_TIMEOUTS * election_timeout;
        let request = PastRequest {
            member_id: self.member_id,
            applied_index: self.applied.index,
            last_index: self.last.unwrap_or_default().index,
            samples: self.samples.clone(),
            last_changes: self.last_changes,
        };
        let calls =
            Vec::from_iter(addresses.into_iter().map(|urls| timeout(limit, transport.past(urls, request.clone()))));
        join_all(calls).await.into_iter().flatten().flatten().collect()
    }

    pub(crate) fn has_lineage_of(&self, other: &PastResponse) -> bool {
        self.lineage.id != 0 && self.lineage.id == other.lineage
    }

    /// Returns true if the two members cannot have applied the same log.
    pub(crate) fn contradicts(&self, other: &PastResponse) -> bool {
        self.lineage.contradicts(Lineage { id: other.lineage, index: other.lineage_index })
            || other.near_applied.is_some_and(|found| contradicts(self.applied, found))
            || self.has_other_entries_than(other)
    }

    /// Returns true if the two members have different entries at the same position.
    pub(super) fn has_other_entries_than(&self, other: &PastResponse) -> bool {
        // The first entries of a cluster that has formed twice differ too, and hold nothing of value.
        other.has_other_entries && (self.has_lineage_of(other) || !self.is_unused)
    }

    /// Returns true if a majority of the voters has the applied entries, and every other response continues them.
    ///
    /// A log that begins in a later term, as after a snapshot, cannot show these entries. `ask` then looks for a witness
    /// that has both them and the start of that log.
    pub(super) async fn is_shared<F>(&self, others: &[PastResponse], voters: usize, ask: impl Fn(Past) -> F) -> bool
    where
        F: Future<Output = Vec<PastResponse>>,
    {
        let comparable = Vec::from_iter(others.iter().filter(|other| self.later_start(other).is_none()).cloned());
        if comparable.len() < voters / 2 || !self.is_held_by(&comparable) {
            return false;
        }
        for other in others {
            let Some(start) = self.later_start(other) else { continue };
            let extended = Past { last: Some(start), ..self.clone() };
            let witnesses = ask(extended.clone()).await;
            let has_both = |witness| self.is_held_by(slice::from_ref(witness)) && extended.is_contained_in(witness);
            if !witnesses.iter().any(has_both) {
                return false;
            }
        }
        true
    }

    /// Returns the first entry that the other member knows, if it could follow the applied entries in a later term.
    fn later_start(&self, other: &PastResponse) -> Option<LogPosition> {
        let Position { term, index } = other.near_applied?;
        let is_later = term > self.applied.term && self.has_lineage_of(other) && !self.contradicts(other);
        is_later.then_some(LogPosition { term, index })
    }

    /// Returns true if the other members have every entry that this one has applied. An entry in a log suffices, because
    /// its member may learn of the commit only from this one.
    fn is_held_by(&self, others: &[PastResponse]) -> bool {
        // A position alone proves nothing in a repeated term. A member that has got a snapshot has only positions.
        let is_compared = |other: &PastResponse| other.has_logged_applied || !other.lacks_samples;
        let has_entries = |other: &PastResponse| other.has_logged_applied || includes(other.near_applied, self.applied);
        (others.is_empty() || others.iter().any(is_compared))
            && others.iter().all(|other| !self.contradicts(other) && has_entries(other))
    }

    /// Returns true if the other member has applied fewer entries of the same term. It is slow, or has lost them.
    pub(crate) fn is_ahead_of(&self, other: &PastResponse) -> bool {
        let is_earlier = |found: Position| found.term == self.applied.term && found.index < self.applied.index;
        self.lineage.id == other.lineage && other.near_applied.is_some_and(is_earlier)
    }

    /// Returns true if the other member has applied every entry of these files.
    pub(crate) fn is_contained_in(&self, other: &PastResponse) -> bool {
        self.has_lineage_of(other)
            && !self.contradicts(other)
            && self.last.is_some_and(|last| includes(other.near_last, last))
    }

    /// Describes both sides, and the choices of the operator.
    pub(crate) fn describe_conflict(&self, name: &str, others: &[PastResponse]) -> String {
        let sides = String::from_iter(others.iter().map(|other| format!("; {} has {}", other.name, other.contents)));
        format!(
            "this member has another past, and stays out: it has {}{sides}. {}",
            self.contents,
            describe_choices(name)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_of_the_same_leader_and_lineage_proves_that_files_are_dispensable() {
        let (applied, last) = (LogPosition { term: 3, index: 10 }, Some(LogPosition { term: 3, index: 12 }));
        let own = Past { lineage: Lineage { id: 7, index: 5 }, applied, last, ..Past::default() };
        for (lineage, near_applied, near_last, is_contained, is_other) in [
            (7, (3, 10), (3, 12), true, false),
            (7, (3, 900), (3, 900), true, false),
            // The other member is behind, has purged these entries, or has replaced those that were not committed.
            (7, (3, 10), (3, 11), false, false),
            (7, (4, 900), (4, 900), false, false),
            (7, (3, 10), (4, 12), false, false),
            (7, (4, 10), (4, 12), false, true),
            (8, (3, 10), (3, 12), false, true),
        ] {
            let [near_applied, near_last] =
                [near_applied, near_last].map(|(term, index)| Some(Position { term, index }));
            let other = PastResponse { lineage, lineage_index: 5, near_applied, near_last, ..PastResponse::default() };
            assert_eq!((own.is_contained_in(&other), own.contradicts(&other)), (is_contained, is_other), "{other:?}");
            assert!(!Past { last: None, ..own.clone() }.is_contained_in(&other));
            let both = [PastResponse { lacks_samples: true, ..other.clone() }, other.clone()];
            assert!(!own.is_held_by(&both[..1]) && !own.is_ahead_of(&other));
            assert_eq!(own.is_held_by(&both), !is_other && near_applied.is_some_and(|found| found.term == 3));
            assert!(!own.is_contained_in(&PastResponse { has_other_entries: true, ..other }));
        }
    }

    /// Compares the applied entry 5 of term 2 with logs, which are lists of terms and indexes.
    async fn is_shared_with(logs: &[&[(u64, u64)]], voters: usize, change: fn(&mut [PastResponse])) -> bool {
        let applied = LogPosition { term: 2, index: 5 };
        let own = Past { lineage: Lineage { id: 7, index: 3 }, applied, last: Some(applied), ..Past::default() };
        let ask = |past: Past| {
            let mut responses = Vec::from_iter(logs.iter().map(|log| {
                let near = |wanted: LogPosition| {
                    let found = log.iter().find(|(_, index)| *index >= wanted.index).or(log.last());
                    found.map(|&(term, index)| Position { term, index })
                };
                PastResponse {
                    lineage: 7,
                    lineage_index: 3,
                    near_applied: near(past.applied),
                    near_last: past.last.and_then(near),
                    lacks_samples: !log.contains(&(2, 5)),
                    ..PastResponse::default()
                }
            }));
            change(&mut responses);
            std::future::ready(responses)
        };
        own.is_shared(&ask(own.clone()).await, voters, ask).await
    }

    #[tokio::test]
    async fn a_log_that_begins_in_a_later_term_needs_a_witness() {
        let whole: &[_] = &[(2, 5), (3, 6), (3, 7), (4, 8)];
        let snapshot: &[_] = &[(3, 7), (4, 8)];
        assert!(is_shared_with(&[], 1, |_| ()).await);
        assert!(is_shared_with(&[whole], 3, |_| ()).await);
        assert!(is_shared_with(&[whole, snapshot], 3, |_| ()).await);
        assert!(is_shared_with(&[whole, whole, snapshot, &[(4, 8)]], 5, |_| ()).await);

        // No majority has the applied entries.
        assert!(!is_shared_with(&[snapshot, snapshot], 3, |_| ()).await);
        assert!(!is_shared_with(&[whole, snapshot, snapshot, snapshot], 5, |_| ()).await);
        // No member has both the applied entries and the start of the later log.
        assert!(!is_shared_with(&[&[(2, 5)], snapshot], 3, |_| ()).await);
        assert!(!is_shared_with(&[whole, &[(4, 7)]], 3, |_| ()).await);
        assert!(!is_shared_with(&[whole, whole, snapshot, &[(5, 9)]], 5, |_| ()).await);
        // One member lacks the applied entries, or contradicts them.
        assert!(!is_shared_with(&[whole, &[(2, 4)]], 3, |_| ()).await);
        assert!(!is_shared_with(&[whole, &[(3, 5)]], 3, |_| ()).await);
        assert!(!is_shared_with(&[whole, snapshot], 3, |others| others[1].lineage = 8).await);
        assert!(!is_shared_with(&[whole, snapshot], 3, |others| others[0].has_other_entries = true).await);
    }

    #[tokio::test]
    async fn a_member_that_has_the_entries_only_in_its_log_counts() {
        let behind: &[_] = &[(2, 4)];
        let log_first = |others: &mut [PastResponse]| others[0].has_logged_applied = true;
        assert!(is_shared_with(&[behind], 3, log_first).await);

        assert!(!is_shared_with(&[behind], 3, |_| ()).await);
        assert!(!is_shared_with(&[behind], 5, log_first).await);
        assert!(!is_shared_with(&[behind, &[(3, 5)]], 3, log_first).await);
    }

    #[test]
    fn without_a_lineage_other_entries_contradict_only_a_used_store() {
        let other = PastResponse { has_other_entries: true, ..PastResponse::default() };
        for is_unused in [false, true] {
            assert_eq!(Past { is_unused, ..Past::default() }.contradicts(&other), !is_unused);
        }
    }
}
