//! Compares the settings and the clocks of the members.

use std::collections::BTreeMap;

use super::{
    findings::{ClusterFinding, names},
    view::{ClusterView, MemberView},
};
use crate::base::{input::format_age, sort};

/// Largest difference between two clocks that is not reported, in milliseconds. etcd has the same limit.
const CLOCK_OFFSET_MILLIS_MAX: u64 = 1_000;

impl ClusterView {
    pub(super) fn differing_settings(&self) -> Vec<ClusterFinding> {
        let mut flags: BTreeMap<&str, BTreeMap<&str, Vec<&MemberView>>> = BTreeMap::new();
        for view in &self.members {
            for (flag, value) in view.profile().iter().flat_map(|profile| &profile.settings) {
                let value = if value.is_empty() { "not set" } else { value };
                flags.entry(flag).or_default().entry(value).or_default().push(view);
            }
        }
        let findings = flags.into_iter().filter(|(_, values)| values.len() > 1).map(|(flag, values)| {
            ClusterFinding::warning(
                "settings_differ",
                format!("The members have different values of --{flag}."),
                values.into_iter().map(|(value, views)| format!("{}: {value}", names(views))).collect(),
                "Give all members the same value, one at a time. Until then, results depend on the member or on the \
                 leader.",
            )
        });
        findings.collect()
    }

    /// Reports each clock that certainly differs from the median.
    pub(super) fn differing_clocks(&self) -> Vec<ClusterFinding> {
        let mut clocks = Vec::from_iter(self.members.iter().filter_map(|view| Some((view.clock_offset()?, view))));
        sort::by_key(&mut clocks, |((offset, _), _)| *offset);
        let Some(&((median, median_error), reference)) = clocks.get(clocks.len().saturating_sub(1) / 2) else {
            return Vec::new();
        };
        clocks.retain(|((offset, error), _)| offset.abs_diff(median) > CLOCK_OFFSET_MILLIS_MAX + error + median_error);
        let findings = clocks.into_iter().map(|((offset, error), view)| {
            let (millis, side) = (offset.abs_diff(median), if offset > median { "ahead of" } else { "behind" });
            let time = format_age(millis.saturating_add(500) / 1_000);
            let finding = ClusterFinding::warning(
                "clock_differs",
                format!("The clock of {} is {time} {side} that of {}.", view.name, reference.name),
                vec![format!("{millis} ms, measured to within {} ms", error + median_error)],
                "Synchronize the clocks, for example with NTP. The times of changes and of backups come from the \
                 leader.",
            );
            ClusterFinding { member: Some(view.name.clone()), ..finding }
        });
        findings.collect()
    }
}
