//! The list of what was checked, and the verdict. A check fails if and only if one of its findings is reported.

use serde::{Deserialize, Serialize};

use super::{
    findings::{ClusterFinding, names},
    view::{ClusterView, MemberView},
};
use crate::base::proto::profile::MemberCheck;

const PASSED: &str = "passed";
const FAILED: &str = "failed";
const NOT_CHECKED: &str = "not_checked";

/// Codes of the findings about the contact between the members.
const MEMBER_CODES: [&str; 6] =
    ["no_quorum", "no_leader", "follower_unreachable", "replication_behind", "receiving_snapshot", "joining"];

/// Codes of the findings about a lack of space.
pub(super) const SPACE_CODES: [&str; 5] = ["quota_full", "quota_low", "memory_low", "disk_full", "disk_low"];

/// Name of the check that a member adds if it cannot measure its free space. Otherwise, `pipeline` covers the space.
pub(super) const SPACE_CHECK: &str = "space";

/// A check of the whole cluster.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct ClusterCheck {
    pub(crate) name: String,
    /// `passed`, `failed` or `not_checked`.
    pub(crate) outcome: String,
    pub(crate) detail: String,
}

impl ClusterView {
    /// Returns each check once. It is done only if all members that make it have done so.
    fn merged_checks(&self, findings: &[ClusterFinding]) -> Vec<MemberCheck> {
        let done = |name, codes: &[&str], detail: &str| MemberCheck::new(name, codes, Ok(detail.into()));
        let mut codes = findings.iter().map(|finding| finding.code.trim_start_matches("peer_"));
        let lacks_space = codes.any(|code| SPACE_CODES.contains(&code) || code == "store_filling");
        let mut own_checks = self.members.iter().filter_map(MemberView::profile).flat_map(|profile| &profile.checks);
        let space = if lacks_space || own_checks.any(|check| check.name == SPACE_CHECK) {
            ""
        } else {
            ", and there is enough space"
        };
        // The first check takes the findings that no other one claims.
        let mut checks = vec![done("pipeline", &[], &format!("no step is stuck or slow{space}"))];
        if self.members.len() > 1 {
            checks.push(done("members", &MEMBER_CODES, "all respond, and follow the leader"));
            checks.push(done("settings", &["settings_differ", "backup_partial"], "the members agree"));
            checks.push(done("clocks", &["clock_differs"], "the members agree"));
        }
        for view in &self.members {
            for mut check in view.profile().into_iter().flat_map(|profile| profile.checks.clone()) {
                if !check.is_done && self.members.len() > 1 {
                    check.detail = format!("{}: {}", view.name, check.detail);
                }
                match checks.iter_mut().find(|known| known.name == check.name) {
                    Some(known) if known.is_done && !check.is_done => *known = check,
                    Some(_) => {}
                    None => checks.push(check),
                }
            }
        }
        checks
    }

    pub(crate) fn checks(&self, findings: &[ClusterFinding]) -> Vec<ClusterCheck> {
        let checks = self.merged_checks(findings);
        let owner = |finding: &ClusterFinding| {
            let code = finding.code.trim_start_matches("peer_");
            checks.iter().position(|check| check.codes.iter().any(|prefix| code.starts_with(prefix))).unwrap_or(0)
        };
        let silent = names(self.members.iter().filter(|view| view.profile().is_none()).collect());
        let waiting = names(self.members.iter().filter(|view| view.is_reachable() && !view.runs_raft()).collect());
        let judged = checks.iter().enumerate().map(|(index, check)| {
            let (outcome, detail) = match findings.iter().find(|finding| owner(finding) == index) {
                Some(finding) => (FAILED, finding.sentence.clone()),
                None if !check.is_done => (NOT_CHECKED, check.detail.clone()),
                None if !silent.is_empty() => (NOT_CHECKED, format!("{silent}: no response")),
                None if !waiting.is_empty() => (NOT_CHECKED, format!("{waiting}: the files are closed")),
                None => (PASSED, check.detail.clone()),
            };
            ClusterCheck { name: check.name.clone(), outcome: outcome.into(), detail }
        });
        judged.collect()
    }

    /// Returns a summary of the findings. "All is well" needs every check.
    pub(crate) fn verdict(&self, findings: &[ClusterFinding]) -> String {
        match findings {
            [only] => return only.sentence.clone(),
            [first, ..] => return format!("{} There are {} findings in all.", first.sentence, findings.len()),
            [] => {}
        }
        if let Some(ClusterCheck { detail, .. }) = self.checks(findings).iter().find(|check| check.outcome != PASSED) {
            return format!("No problem was found, but not everything was checked ({detail}).");
        }
        let count = self.members.len();
        let responding = if count == 1 { String::new() } else { format!("all {count} members respond, ") };
        format!("All is well: {responding}no step is stuck or slow, and there is enough space.")
    }
}
