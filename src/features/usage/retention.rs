//! The age of the history, and the report when a limit cuts it below the retention.

use std::time::Duration;

use tokio::time::Instant;

use crate::{
    base::{config::AutoCompaction, input::format_age, proto::peerpb::member_report::Finding, sync::Mutex},
    cluster::node::{Core, space_rule::Limit},
    store::mvcc::RevisionAt,
};

pub(super) const RETENTION_CODE: &str = "retention_cut";
/// Age up to which history is recent if no retention is set, and time for which a cut is reported.
const RECENT: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default)]
pub(crate) struct Retention {
    /// The limit for which this member has last deleted recent history, and the time.
    last_cut: Mutex<Option<(Limit, Instant)>>,
    /// A compact revision, and the first known time from it on, in milliseconds since the Unix epoch.
    oldest: Mutex<Option<(i64, u64)>>,
}

/// Returns `now - kept`, rounded down to a tenth of `kept`. Otherwise each check would find a little more old history.
fn cutoff(now: u64, kept: u64) -> u64 {
    let exact = now.saturating_sub(kept);
    exact - exact % (kept / 10).max(1)
}

fn count_label(is_recent: bool) -> &'static str {
    if is_recent { "recent" } else { "old" }
}

impl Retention {
    /// Returns the highest revision whose compaction deletes no recent history. Revisions of unknown age are recent.
    pub(crate) fn last_old_revision(core: &Core) -> i64 {
        let kept = match core.settings.auto_compaction {
            AutoCompaction::Off => RECENT,
            AutoCompaction::Periodic(time) => time,
            AutoCompaction::Revision(count) => {
                let old = cutoff(core.figures().revision().unsigned_abs(), count.unsigned_abs()).cast_signed();
                // The revisions inside a jump do not count, so the history before it may be recent.
                return if core.figures().jump_over(old).is_some() { 0 } else { old };
            }
        };
        let millis = cutoff(core.unix_millis(), u64::try_from(kept.as_millis()).unwrap_or(u64::MAX));
        match core.figures().stamps().revision_at(millis) {
            Ok(RevisionAt::Known(revision) | RevisionAt::Uncertain(revision, _)) => revision,
            Ok(RevisionAt::Compacted | RevisionAt::Unknown(_)) | Err(_) => 0,
        }
    }

    pub(crate) fn record_compaction(&self, core: &Core, limit: Limit, is_recent: bool) {
        core.metrics.limit_compactions.with_label_values(&[limit.name(), count_label(is_recent)]).inc();
        if is_recent {
            *self.last_cut.lock() = Some((limit, Instant::now()));
        }
        self.publish(core);
    }

    /// Returns the age of the oldest revision that has a time, in seconds. Reads the data file after a compaction.
    fn history_age_secs(&self, core: &Core) -> u64 {
        let store = core.figures();
        let compacted = store.compact_revision();
        let mut oldest = self.oldest.lock();
        if oldest.is_none_or(|(known_for, _)| known_for != compacted) && store.revision() > 1 {
            *oldest = store.stamps().oldest_millis().map(|millis| (compacted, millis));
        }
        oldest.map_or(0, |(_, millis)| core.unix_millis().saturating_sub(millis) / 1_000)
    }

    pub(super) fn publish(&self, core: &Core) {
        core.metrics.history_age.set(self.history_age_secs(core).cast_signed());
        // `increase` misses the first count of a series that did not exist before.
        for limit in [Limit::Quota, Limit::Memory, Limit::Disk].iter().filter(|_| core.is_set_to_compact()) {
            for is_recent in [false, true] {
                core.metrics.limit_compactions.with_label_values(&[limit.name(), count_label(is_recent)]);
            }
        }
    }

    pub(super) fn finding(&self, core: &Core) -> Option<Finding> {
        let (limit, at) = self.last_cut.lock().filter(|(_, at)| at.elapsed() < RECENT)?;
        let remedy = match limit {
            Limit::Quota => "raise --quota-backend-bytes",
            Limit::Memory => "raise the memory limit of the member (chart: resources.limits.memory)",
            Limit::Disk => "enlarge the volume, or remove other files from it",
        };
        let wanted = match core.settings.auto_compaction {
            AutoCompaction::Off => "an hour".into(),
            AutoCompaction::Periodic(time) => format!("its retention of {}", format_age(time.as_secs())),
            AutoCompaction::Revision(count) => format!("its retention of {count} revisions"),
        };
        let age = format_age(core.metrics.history_age.get().unsigned_abs());
        Some(Finding {
            is_critical: false,
            code: RETENTION_CODE.into(),
            sentence: format!("The {} was full, so the history was cut to less than {wanted}.", limit.name()),
            evidence: vec![
                format!("the oldest revision is {age} old"),
                format!("the last such compaction was {} ago", format_age(at.elapsed().as_secs())),
            ],
            advice: format!(
                "To keep more history, {remedy}. If you need less, set a shorter --auto-compaction-retention. See \
                 docs/usage.md#compact-before-the-store-is-full."
            ),
        })
    }
}
