//! Tells apart two logs that have different entries at the same position.
//!
//! Raft assumes that a term and an index identify an entry. A member that starts from an older copy has forgotten its
//! vote, so a term can occur twice. The random ids of the batches still differ.

use super::{
    handle::{Consensus, Inner},
    log::entry_cache::EntryCache,
    types::{Entry, Payload, position_of},
};
use crate::{
    base::proto::peerpb::EntrySample,
    store::{apply::is_unused, members::Feature, mvcc::LogPosition},
};

/// Number of consecutive entries that stand for one place in the log. Only entries with commands have an id.
const SAMPLED_ENTRIES: u64 = 4;
/// Number of samples of one log: before an index, after it, and at the end.
const SAMPLES_MAX: usize = 3 * SAMPLED_ENTRIES as usize;

fn sample_of(entry: &Entry) -> EntrySample {
    let LogPosition { term, index } = position_of(&entry.log_id);
    let batch_id = match &entry.payload {
        Payload::Normal(batch) => batch.id(),
        Payload::Blank | Payload::Membership(_) => 0,
    };
    EntrySample { term, index, batch_id }
}

impl EntryCache {
    /// Returns samples of the entries around an index of the log, and of those at its end.
    pub(super) fn samples(&self, index: u64) -> Vec<EntrySample> {
        let last = self.last_log_id().map_or(0, |last| position_of(&last).index);
        let after_index = index.saturating_add(SAMPLED_ENTRIES);
        let at_index = self.slice(index.saturating_sub(SAMPLED_ENTRIES), after_index);
        let at_end = self.slice(last.saturating_sub(SAMPLED_ENTRIES).max(after_index), last);
        at_index.chain(at_end).map(sample_of).collect()
    }

    /// Returns true if the entry at the position of a sample is the same, or `None` if that position is not in memory.
    fn matches(&self, sample: &EntrySample) -> Option<bool> {
        let own = sample_of(self.slice(sample.index.checked_sub(1)?, sample.index).next()?);
        (own.term == sample.term).then_some(own == *sample)
    }

    /// Returns true if this log has the sampled entry at `index`, and no sample before it differs.
    fn has_sampled(&self, index: u64, samples: &[EntrySample]) -> bool {
        let mut compared = samples.iter().take(SAMPLES_MAX).filter(|sample| sample.index <= index);
        compared.clone().any(|sample| sample.index == index && self.matches(sample) == Some(true))
            && compared.all(|sample| self.matches(sample) != Some(false))
    }
}

impl Consensus {
    /// Returns samples from the terms of which this member has applied entries.
    pub(crate) fn samples(&self) -> Vec<EntrySample> {
        let applied = self.inner.member.status.applied_position();
        let mut samples = self.inner.member.log.cache().samples(applied.index);
        samples.retain(|sample| sample.term <= applied.term);
        samples
    }

    /// Returns true if the applied entries match the samples of another member, or `None` if none can be compared.
    pub(crate) fn matches_samples(&self, samples: &[EntrySample]) -> Option<bool> {
        let (applied, cache) = (self.inner.member.status.applied(), self.inner.member.log.cache());
        let comparable = samples.iter().take(SAMPLES_MAX).filter(|sample| sample.index <= applied);
        comparable.filter_map(|sample| cache.matches(sample)).reduce(|all, next| all && next)
    }

    /// Returns true if the log has the entry of another member at `index`, whether it is applied or not.
    pub(crate) fn has_logged(&self, index: u64, samples: &[EntrySample]) -> bool {
        self.inner.member.log.cache().has_sampled(index, samples)
    }

    /// Stops the member and returns false if its log differs from the samples or the entries of the leader of `term`.
    pub(super) fn check_entries(&self, term: u64, samples: &[EntrySample], entries: &[Entry]) -> bool {
        let Inner { member, members, store, state, .. } = &*self.inner;
        let auth = &state.auth;
        let last = member.status.last_log();
        let repeated = entries.iter().map(sample_of).take_while(|sample| sample.index <= last);
        let differs = |sample: &EntrySample| member.log.cache().matches(sample) == Some(false);
        let Some(other) = samples.iter().take(SAMPLES_MAX).copied().chain(repeated).find(differs) else { return true };
        // The library refuses a former leader, and `check_lineage` handles a cluster that has formed twice.
        // If a client has created only root, the comparison of pasts finds the difference.
        let is_new = !members.allows(Feature::Lineage) && is_unused(store, auth, members, true);
        if term < member.status.term() || is_new {
            return true;
        }
        let reason = format!(
            "the leader has another entry {} of term {} than this member: a member has started from an older copy, \
             or its disk has lost writes",
            other.index, other.term
        );
        if member.status.applied_position().term >= other.term {
            self.diverge(reason);
        } else {
            // Raft would replace entries that are not known to be committed. A repair does so, and keeps the files.
            store.faults().set_difference(Some(reason.clone()));
            self.condemn(reason);
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::consensus::{batch::ProposalBatch, types::log_id_of};

    fn log(term: u64, indexes: std::ops::RangeInclusive<u64>) -> EntryCache {
        let mut cache = EntryCache::default();
        for index in indexes {
            let payload = Payload::Normal(ProposalBatch::new(&[], Vec::new(), None));
            cache.push(Entry { log_id: log_id_of(LogPosition { term, index }).expect("indexes begin at 1"), payload });
        }
        cache
    }

    #[test]
    fn samples_cover_the_index_and_the_end() {
        let indexes = |index| Vec::from_iter(log(3, 10..=20).samples(index).iter().map(|sample| sample.index));
        assert_eq!(indexes(11), [10, 11, 12, 13, 14, 15, 17, 18, 19, 20]);
        assert_eq!(indexes(19), [16, 17, 18, 19, 20]);
        assert_eq!(indexes(0), [17, 18, 19, 20]);
    }

    #[test]
    fn a_log_has_an_entry_only_if_its_sample_and_those_before_it_agree() {
        let own = log(3, 10..=20);
        let samples = own.samples(15);
        let with_other_id_at = |index| {
            let change = |sample: &EntrySample| sample.batch_id ^ u64::from(sample.index == index);
            Vec::from_iter(samples.iter().map(|sample| EntrySample { batch_id: change(sample), ..*sample }))
        };
        assert_eq!([14, 15, 16].map(|index| own.has_sampled(15, &with_other_id_at(index))), [false, false, true]);
        assert!(!own.has_sampled(15, &[]) && !own.has_sampled(21, &samples));
        assert!(!log(3, 10..=20).has_sampled(15, &samples) && !log(4, 10..=20).has_sampled(15, &samples));
    }

    #[test]
    fn only_an_entry_with_the_same_term_and_index_can_differ() {
        let own = log(3, 10..=20);
        let sample = own.samples(10)[0];
        assert_eq!(own.matches(&sample), Some(true));
        assert_eq!(log(3, 1..=10).matches(&sample), Some(false));
        for other in [log(4, 1..=20), log(3, 1..=9), log(3, 11..=20), EntryCache::default()] {
            assert_eq!(other.matches(&sample), None);
        }
        assert_eq!([0, u64::MAX].map(|index| own.matches(&EntrySample { index, ..sample })), [None; 2]);
    }
}
