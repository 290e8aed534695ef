//! The findings about the files of this member, and the advice for its operator.

use bytes::Bytes;
use prometheus::IntGauge;

use super::{REPAIRS_MAX, Repair};
use crate::{
    base::{
        input::format_age,
        proto::{peerpb::member_report::Finding, profile::MemberCheck},
    },
    cluster::node::Mode,
    features::Health,
    store::mvcc::DamageExtent,
};

const COPY_KEYS: &str = "do not write and do not restart, because the member would not start again: copy the keys that \
                         you need now, then restore a backup; see \"Damage on a single member\" in docs/damage.md";
const AWAIT_SEARCH: &str = "the member is searching for the affected keys: ask again in a moment, before you act";
const REPLACE_VALUES: &str = "write or delete these keys again, and compact; or restore a backup: see \"Damage on a \
                              single member\" in docs/damage.md";
const SAVE_SNAPSHOT: &str = "the data is intact, but the next start may fail: run `revgate snapshot save FILE` now, \
                             and restore that snapshot on another disk";
const AWAIT_REPAIR: &str = "the member repairs itself as soon as the intact members are a majority, and reachable; \
                            otherwise, see \"No intact majority\" in docs/damage.md";
const ALLOW_REPAIR: &str = "restart the member without --auto-repair=false, so that it replaces its files as soon as \
                            the intact members are a majority; otherwise, see \"No intact majority\" in docs/damage.md";

/// A fault in the stored data of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DamageReport {
    /// Description and place of the fault.
    pub(crate) what: String,
    /// The next step, of the member or of the operator.
    pub(crate) advice: String,
    /// The first keys whose current values are refused.
    pub(crate) keys: Vec<Bytes>,
    /// Number of all such keys.
    pub(crate) keys_total: u64,
    /// True if the member refuses all keys.
    pub(crate) is_quarantined: bool,
}

impl Repair {
    /// Returns the fault that this member has found in its data, if any.
    pub(crate) fn damage(&self) -> Option<DamageReport> {
        let (faults, is_quarantined) = (self.core.figures().faults(), self.core.mode() == Mode::Quarantined);
        let damage = faults.damage();
        let what = damage.as_ref().map(|damage| damage.what.clone()).or_else(|| faults.difference())?;
        let keys = damage.and_then(|damage| damage.keys);
        let obstacle = self.obstacle();
        let advice = match keys.as_ref().map(|keys| keys.extent) {
            _ if is_quarantined && (self.core.settings.integrity.repairs || obstacle.is_some()) => {
                obstacle.as_deref().unwrap_or(AWAIT_REPAIR)
            }
            _ if is_quarantined => ALLOW_REPAIR,
            None => AWAIT_SEARCH,
            Some(DamageExtent::Copies) => SAVE_SNAPSHOT,
            Some(DamageExtent::Values) => REPLACE_VALUES,
            Some(DamageExtent::Structure) => COPY_KEYS,
        };
        let keys = keys.unwrap_or_default();
        Some(DamageReport { what, advice: advice.into(), keys: keys.first, keys_total: keys.total, is_quarantined })
    }

    pub(in crate::features) fn check(&self, health: &mut Health) {
        let metrics = &self.core.metrics;
        let now_secs = self.core.clock().unix_time().as_secs();
        let age = |at: &IntGauge| (at.get() > 0).then(|| format_age(now_secs.saturating_sub(at.get().cast_unsigned())));
        let no_scrub = match self.core.settings.integrity.scrub_interval {
            Some(_) => "no scrub has ended yet",
            None => "scrubs are turned off",
        };
        let verified = match age(&metrics.scrub_completed) {
            Some(age) => Ok(format!("verified by a scrub {age} ago, and at each read")),
            None if self.core.figures().faults().is_verified_at_start => {
                Ok(format!("verified at the start and at each read; {no_scrub}"))
            }
            None => Err(format!("only the values that were read since the start are verified; {no_scrub}")),
        };
        let codes = ["damaged", "corrupt", "no_intact_majority", "other_past", "repair", "scrub_", "file_"];
        health.findings.extend(self.unverified().into_iter().chain(self.repeated()));
        health.checks.push(MemberCheck::new("files", &codes, verified));
        if self.core.has_other_voters() {
            let compared = match age(&metrics.state_agreed) {
                _ if self.core.mode() == Mode::Quarantined => Err("the member is quarantined".into()),
                _ if self.core.consensus.status().leader == 0 => Err("the member has no leader".into()),
                None => Err("no comparison of the data has ended yet".into()),
                Some(age) => Ok(format!("a majority had the same data {age} ago")),
            };
            health.checks.push(MemberCheck::new("comparison", &["not_compared"], compared));
        }
    }

    fn unverified(&self) -> Option<Finding> {
        let faults = self.core.figures().faults();
        let (error, is_missing) = (faults.error()?, faults.is_missing());
        let (code, sentence) = if is_missing {
            ("file_missing", "A file is missing, so writes wait.")
        } else {
            ("file_unreadable", "The disk fails to read a file.")
        };
        Some(Finding {
            is_critical: is_missing || faults.lasting_error().is_some(),
            code: code.into(),
            sentence: sentence.into(),
            evidence: [error].into_iter().chain(self.obstacle()).collect(),
            advice: "Check the disk and its mounts, and run `revgate snapshot save FILE`. An error that ends needs \
                     no restart. See docs/damage.md#errors-of-the-disk."
                .into(),
        })
    }

    fn repeated(&self) -> Option<Finding> {
        let count = Some(self.core.metrics.recent_repairs.get()).filter(|count| *count > 1)?;
        Some(Finding {
            is_critical: count >= REPAIRS_MAX.into(),
            code: "repairs_repeated".into(),
            sentence: format!("The member has needed {count} repairs in a row: replace this disk."),
            evidence: vec![format!("a member stops repairing itself after {REPAIRS_MAX} repairs")],
            advice:
                "Start the member with an empty data directory on another disk, --initial-cluster-state existing, and \
                     all members in --initial-cluster. If the cause was elsewhere, delete member/repairs.json in its \
                     data directory. See docs/damage.md#repeated-repairs."
                    .into(),
        })
    }
}
