//! The summary and the findings of a member that follows etcd. Other members have neither.

use super::{Migration, MigrationState, MigrationStatus, migration::STALLED_TIME_MIN, source::is_freeze};
use crate::{
    base::{
        input::format_age,
        proto::{peerpb::member_report::Finding, profile::MemberCheck},
    },
    features::Health,
};

/// A copy that lacks at least this many revisions is reported. Linearizable reads and writes wait for them.
const LAG_REVISIONS_MIN: i64 = 10_000;
/// Age up to which an equal hash counts, in seconds. The leader compares once an hour.
const HASH_AGE_SECS_MAX: u64 = 3 * 3_600;

impl Migration {
    pub(crate) fn check(&self, health: &mut Health) {
        if !self.is_active() {
            if let Some(evidence) = self.link.as_ref().and_then(|link| link.ended_freeze.lock().clone()) {
                health.checks.push(MemberCheck::new("following", &["follow_"], Err(evidence.clone())));
                health.findings.push(Finding {
                    is_critical: true,
                    code: "follow_unfrozen".into(),
                    sentence: "etcd is no longer frozen: writes to it succeed, and never reach this cluster.".into(),
                    evidence: vec![evidence],
                    advice: "Stop all members of etcd. See docs/moving-from-etcd.md#5-stop-etcd.".into(),
                });
            }
            return;
        }
        let status = self.report();
        health.findings.extend(status.finding().into_iter().chain(self.alarm()));
        health.settings.extend(self.link.iter().map(|link| ("follow-read-only", link.is_read_only.to_string())));
        let result = match (status.problem, status.equal_hash.map(|equal| equal.age_seconds)) {
            (Some(problem), _) => Err(problem),
            _ if status.state == MigrationState::Finishing => Err("a takeover is in progress".into()),
            (None, Some(age @ ..=HASH_AGE_SECS_MAX)) => {
                Ok(format!("etcd responds, has no alarm, and had the same hash {} ago", format_age(age)))
            }
            (None, _) => Err("the copy has no recent comparison with etcd: read the log of the leader".into()),
        };
        health.checks.push(MemberCheck::new("following", &["follow_"], result));
    }

    fn alarm(&self) -> Option<Finding> {
        let alarm = self.link.as_ref()?.alarms.lock().iter().copied().find(|alarm| !is_freeze(alarm))?;
        Some(Finding {
            is_critical: true,
            code: "follow_alarm".into(),
            sentence: format!("The followed etcd has the alarm {}: it refuses writes.", alarm.alarm().as_str_name()),
            evidence: vec![format!("raised for its member {:x}", alarm.member_id)],
            advice: "Remove the cause on etcd, and run `etcdctl alarm disarm` there.".into(),
        })
    }
}

impl MigrationStatus {
    /// Returns a sentence about the state and the lag.
    pub(crate) fn summary(&self) -> Option<String> {
        let state = match (self.state, self.lag_revisions) {
            (MigrationState::None | MigrationState::Finished, _) => return None,
            _ if self.endpoints.is_empty() => {
                return Some("The cluster follows etcd, but this member lacks --follow.".into());
            }
            (MigrationState::Stopped, _) => "stopped".to_owned(),
            _ if !self.is_reachable => "etcd is unreachable".to_owned(),
            (MigrationState::Copying, _) => "copying".to_owned(),
            (MigrationState::Finishing, _) => "taking over".to_owned(),
            (MigrationState::Following, None) => "lag unknown".to_owned(),
            (MigrationState::Following, Some(lag)) => format!("lag {lag}"),
        };
        let mode = if self.is_read_only { ", read-only" } else { "" };
        let (endpoints, revision) = (self.endpoints.join(", "), self.revision);
        Some(format!("Follows etcd at {endpoints}{mode}: revision {revision}, {state}."))
    }

    /// Returns the most severe problem of the copy.
    fn finding(&self) -> Option<Finding> {
        let lag = self.lag_revisions.unwrap_or(0);
        let (is_critical, code, sentence, advice) = match self.state {
            MigrationState::None | MigrationState::Finished => return None,
            MigrationState::Stopped => (
                true,
                "follow_stopped",
                "Following etcd has stopped: only serializable reads work, and their data is outdated.".to_owned(),
                "If --follow names another cluster, correct it. If another cluster has taken over, use that one. If etcd \
                 was emptied, restored or replaced, save a snapshot of this copy first: it may be the last one.",
            ),
            _ if self.endpoints.is_empty() => (
                true,
                "follow_unreachable",
                "This member lacks --follow: writes and linearizable reads fail.".to_owned(),
                "Start it with the same --follow as the other members.",
            ),
            _ if !self.is_reachable => (
                true,
                "follow_unreachable",
                "The followed etcd cannot be reached: writes and linearizable reads fail.".to_owned(),
                "Check that etcd runs and has a leader. `revgate migrate check` tests its URLs, the certificates and the \
             user. The member continues as soon as etcd responds.",
            ),
            MigrationState::Copying => (
                false,
                "follow_copying",
                "The copy of etcd is not complete: requests fail until it is.".to_owned(),
                "Wait. If the copy begins again and again, read the log of the leader, check its free disk space, and let \
             etcd keep more history.",
            ),
            _ if self.stalled_seconds >= STALLED_TIME_MIN.as_secs() => (
                true,
                "follow_stalled",
                "The copy makes no progress: writes and linearizable reads fail.".to_owned(),
                "A large revision may be on its way. Otherwise, read the log of the leader, and check its link to etcd.",
            ),
            _ if lag >= LAG_REVISIONS_MIN => (
                false,
                "follow_behind",
                format!("The copy is {lag} revisions behind etcd: writes and linearizable reads wait for it."),
                "After a restart or a copy, wait until the member has caught up. Otherwise, check its disk and the network \
             to etcd. If etcd compacts these revisions, the member must copy everything again.",
            ),
            MigrationState::Following | MigrationState::Finishing => return None,
        };
        let known = self.source_revision.map(|revision| format!(", last known revision of etcd {revision}"));
        let revisions = format!("revision {}{}", self.revision, known.unwrap_or_default());
        let evidence = self.problem.iter().cloned().chain([revisions]).collect();
        let advice = format!("{advice} See docs/moving-from-etcd.md#if-following-stops.");
        Some(Finding { is_critical, code: code.into(), sentence, evidence, advice })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(state: MigrationState, is_reachable: bool, lag: i64) -> MigrationStatus {
        MigrationStatus {
            state,
            endpoints: vec!["http://a:1".into()],
            source_cluster_id: None,
            is_reachable,
            is_read_only: false,
            revision: 7,
            source_revision: Some(7 + lag),
            lag_revisions: Some(lag),
            equal_hash: None,
            problem: Some("the reason".into()),
            source_alarms: Default::default(),
            stalled_seconds: 0,
            abort_index: 0,
        }
    }

    #[test]
    fn reports_the_most_severe_problem() {
        for (state, is_reachable, lag, expected) in [
            (MigrationState::None, false, 0, None),
            (MigrationState::Finished, false, 0, None),
            (MigrationState::Following, true, LAG_REVISIONS_MIN - 1, None),
            (MigrationState::Following, true, LAG_REVISIONS_MIN, Some("follow_behind")),
            (MigrationState::Following, false, LAG_REVISIONS_MIN, Some("follow_unreachable")),
            (MigrationState::Copying, true, LAG_REVISIONS_MIN, Some("follow_copying")),
            (MigrationState::Copying, false, 0, Some("follow_unreachable")),
            (MigrationState::Stopped, false, 0, Some("follow_stopped")),
        ] {
            let finding = status(state, is_reachable, lag).finding();
            assert_eq!(finding.as_ref().map(|finding| &*finding.code), expected, "{state:?} {is_reachable} {lag}");
            assert!(finding.is_none_or(|finding| finding.evidence[0] == "the reason"));
        }
    }

    #[test]
    fn only_a_member_that_follows_has_a_summary() {
        let of = |state| status(state, true, 2).summary();
        assert_eq!(of(MigrationState::Following).as_deref(), Some("Follows etcd at http://a:1: revision 7, lag 2."));
        assert_eq!([of(MigrationState::None), of(MigrationState::Finished)], [None, None]);
    }
}
