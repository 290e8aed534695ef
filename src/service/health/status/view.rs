//! Combines the reports of the members into one view: the leader, the lag and the state of each member, and the number
//! of failures that the cluster survives. All functions depend only on their arguments.

use std::{collections::BTreeMap, time::Duration};

use super::text::one_line;
use crate::{
    base::{
        input::format_bytes,
        proto::{
            etcdserverpb::AlarmType,
            peerpb::{MemberReport, member_report as part},
            profile::{Profile, WAITING_MODE},
        },
        sort,
    },
    features::upgrade::UpgradeStatus,
    service::health::diagnosis::APPLY_LAG_ENTRIES_MIN,
    store::members::Member,
};

/// Codes of the findings of a member that cannot store log entries.
const NOT_STORING: [&str; 3] = ["disk_full", "log_stuck", "file_missing"];

/// Result of asking a member for its report.
#[derive(Clone, Debug, Default)]
pub(crate) enum Answer {
    /// The report. That of the local member has no round trip.
    Report {
        report: Box<MemberReport>,
        round_trip: Option<Duration>,
        profile: Profile,
        /// Local time at which the profile arrived, in milliseconds since the Unix epoch.
        arrived_millis: u64,
    },
    /// The member refuses calls, because it has another past. Contains a description of its data.
    OtherPast(String),
    /// The member did not respond in time.
    #[default]
    Missing,
}

/// State of a member. If several apply, the first one counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberState {
    Unreachable,
    Repairing,
    Quarantined,
    Damaged,
    ReceivingSnapshot,
    /// A learner that will be promoted.
    Joining,
    /// The member responds, but follows no leader.
    NoLeader,
    Lagging,
    /// The member has an alarm, an expired certificate, or a critical finding of its own.
    Impaired,
    Healthy,
}

impl MemberState {
    /// Returns the stable name of the state, for programs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            MemberState::Unreachable => "unreachable",
            MemberState::Repairing => "repairing",
            MemberState::Quarantined => "quarantined",
            MemberState::Damaged => "damaged",
            MemberState::ReceivingSnapshot => "receiving_snapshot",
            MemberState::Joining => "joining",
            MemberState::NoLeader => "no_leader",
            MemberState::Lagging => "lagging",
            MemberState::Impaired => "impaired",
            MemberState::Healthy => "healthy",
        }
    }
}

/// A member, as seen from the local one.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberView {
    pub(crate) member: Member,
    /// Name for people. A member without any known name has its peer URL or its id here.
    pub(crate) name: String,
    pub(crate) answer: Answer,
    pub(crate) is_local: bool,
    pub(crate) is_leader: bool,
    pub(crate) is_auto_promoted: bool,
    pub(crate) alarms: Vec<AlarmType>,
    /// True if the leader gets responses from the member; `None` without a report of the leader.
    pub(crate) follows_leader: Option<bool>,
    /// Committed log entries that the member has not received; `None` if that is not known.
    pub(crate) missing_entries: Option<u64>,
}

impl MemberView {
    /// Creates the view of a member. `listed` has the peer URLs of `--initial-cluster`, by name.
    pub(super) fn new(member: Member, answer: Answer, listed: &BTreeMap<String, Vec<String>>) -> MemberView {
        let reported = if let Answer::Report { report, .. } = &answer { Some(&report.name) } else { None };
        let listed = listed.iter().find(|(_, urls)| urls.iter().any(|url| member.peer_urls.contains(url)));
        let names = [Some(&member.name), reported, listed.map(|(name, _)| name), member.peer_urls.first()];
        let name = names.into_iter().flatten().find(|name| !name.is_empty());
        let name = name.map_or_else(|| format!("{:x}", member.id), |name| one_line(name));
        MemberView { name, member, answer, ..MemberView::default() }
    }

    pub(crate) fn report(&self) -> Option<&MemberReport> {
        if let Answer::Report { report, .. } = &self.answer { Some(report) } else { None }
    }

    /// Returns the report if it has figures. A member that has closed its files reports only its name and its damage.
    pub(crate) fn figures(&self) -> Option<&MemberReport> {
        self.report().filter(|_| self.runs_raft())
    }

    /// Removes the texts that can name a key.
    pub(crate) fn hide_names(&mut self) {
        const HIDDEN: &str = "the role root can see the details";
        let Answer::Report { report, profile, .. } = &mut self.answer else { return };
        for finding in &mut report.findings {
            let sentence = match finding.code.as_str() {
                "store_filling" => "A prefix fills the store.",
                "quota_exceeded" => "Writes exceed the quota of a prefix.",
                "writes_failing" | "limit_near" | "tokens_refused" => &finding.sentence,
                _ => continue,
            };
            (finding.sentence, finding.evidence) = (sentence.into(), vec![HIDDEN.into()]);
        }
        if let Some(damage) = &mut report.damage {
            (damage.what, damage.keys) = (HIDDEN.into(), Vec::new());
            profile.checks.iter_mut().filter(|check| !check.is_done).for_each(|check| check.detail = HIDDEN.into());
        }
    }

    pub(crate) fn profile(&self) -> Option<&Profile> {
        if let Answer::Report { profile, .. } = &self.answer { Some(profile) } else { None }
    }

    /// Returns how far the member's clock is ahead of the local one, and the largest error, in milliseconds.
    pub(crate) fn clock_offset(&self) -> Option<(i64, u64)> {
        let Answer::Report { profile, arrived_millis, round_trip, .. } = &self.answer else { return None };
        let error = round_trip.unwrap_or_default().as_millis() as u64 / 2;
        Some((profile.unix_millis.wrapping_add(error).wrapping_sub(*arrived_millis).cast_signed(), error))
    }

    pub(crate) fn is_reachable(&self) -> bool {
        self.report().is_some()
    }

    /// Returns a description of the member's data if it has another past.
    pub(super) fn other_past(&self) -> Option<&str> {
        if let Answer::OtherPast(contents) = &self.answer { Some(contents) } else { None }
    }

    /// Returns true if the member responds, and has not closed its files.
    pub(super) fn runs_raft(&self) -> bool {
        self.profile().is_some_and(|profile| profile.mode != WAITING_MODE)
    }

    pub(crate) fn round_trip(&self) -> Option<Duration> {
        match self.answer {
            Answer::Report { round_trip, .. } => round_trip,
            Answer::Missing | Answer::OtherPast(_) => None,
        }
    }

    pub(crate) fn role(&self) -> &'static str {
        let is_following =
            self.follows_leader.unwrap_or_else(|| self.report().is_some_and(|report| report.leader != 0));
        match () {
            () if self.is_leader => "leader",
            () if self.member.is_learner => "learner",
            () if is_following => "follower",
            () => "voter",
        }
    }

    /// Returns the number of committed log entries that the member has not received or not applied.
    pub(crate) fn lag_entries(&self) -> Option<u64> {
        let unapplied = self.report().map_or(0, |report| report.committed.saturating_sub(report.applied));
        Some(self.missing_entries?.saturating_add(unapplied))
    }

    pub(crate) fn state(&self) -> MemberState {
        let Some(report) = self.report() else { return MemberState::Unreachable };
        match &report.damage {
            _ if report.is_repairing => MemberState::Repairing,
            Some(damage) if damage.is_quarantined => MemberState::Quarantined,
            Some(_) => MemberState::Damaged,
            None if report.snapshot.is_some() => MemberState::ReceivingSnapshot,
            None if self.member.is_learner && self.is_auto_promoted => MemberState::Joining,
            None if report.leader == 0 || self.follows_leader == Some(false) => MemberState::NoLeader,
            None if self.lag_entries() >= Some(APPLY_LAG_ENTRIES_MIN) => MemberState::Lagging,
            None if !self.alarms.is_empty() || report.findings.iter().any(|finding| finding.is_critical) => {
                MemberState::Impaired
            }
            None if report.certificates.iter().any(|certificate| certificate.remaining_secs < 0) => {
                MemberState::Impaired
            }
            None => MemberState::Healthy,
        }
    }

    /// Describes the state for people. The text is empty if the name of the state says everything.
    pub(crate) fn detail(&self) -> String {
        let snapshot = self.report().and_then(|report| report.snapshot).map(snapshot_progress);
        match self.state() {
            MemberState::Unreachable if self.other_past().is_some() => "has another past".into(),
            MemberState::Unreachable if self.member.name.is_empty() => "added, but not started yet".into(),
            MemberState::Repairing => match snapshot {
                Some(progress) => format!("receiving a snapshot, {progress}"),
                None if self.report().is_some_and(|report| report.damage.is_some()) => "leaving the cluster".into(),
                None if self.member.name.is_empty() => "waiting for a snapshot".into(),
                None => "catching up, then votes again".into(),
            },
            MemberState::Quarantined if !self.runs_raft() => "waits for its repair, and does not vote".into(),
            MemberState::Quarantined => "refuses all keys".into(),
            MemberState::ReceivingSnapshot => snapshot.unwrap_or_default(),
            MemberState::Joining => "catching up, then votes".into(),
            _ => String::new(),
        }
    }

    /// Returns true if the member can vote and store entries, as far as that is known.
    pub(super) fn is_dependable(&self) -> bool {
        let is_impaired = self.report().is_some_and(|report| {
            let is_storing = !report.findings.iter().any(|finding| NOT_STORING.contains(&&*finding.code));
            let has_data = report.damage.is_none() && !report.is_repairing && report.snapshot.is_none();
            report.leader == 0 || !has_data || !is_storing
        });
        self.is_reachable() && self.follows_leader != Some(false) && !is_impaired
    }
}

pub(super) fn snapshot_progress(part::Snapshot { received_bytes, total_bytes }: part::Snapshot) -> String {
    format!("{} of {}", format_bytes(received_bytes), format_bytes(total_bytes))
}

/// The cluster, as seen from the local member.
#[derive(Clone, Debug)]
pub(crate) struct ClusterView {
    pub(crate) cluster_id: u64,
    /// All members, sorted by name.
    pub(crate) members: Vec<MemberView>,
    /// A sentence about the state and the lag, if the local member follows etcd.
    pub(crate) following: Option<String>,
    pub(crate) upgrade: Option<UpgradeStatus>,
    /// A description of the local member's data.
    pub(super) contents: String,
}

impl ClusterView {
    pub(super) fn new(cluster_id: u64, mut members: Vec<MemberView>) -> ClusterView {
        sort::by(&mut members, |a, b| (&a.name, a.member.id).cmp(&(&b.name, b.member.id)));
        let leader_id = leader_id(&members);
        let leader = members.iter().find(|view| Some(view.member.id) == leader_id);
        let leader = leader.and_then(MemberView::report).cloned();
        let committed = members.iter().filter_map(|view| Some(view.report()?.committed)).max().unwrap_or(0);
        for view in &mut members {
            view.is_leader = Some(view.member.id) == leader_id;
            let follower = leader.iter().flat_map(|leader| &leader.followers).find(|each| each.id == view.member.id);
            view.follows_leader = follower.map(|follower| follower.is_reachable);
            // The reports are from different moments, so the figures of the leader alone are more exact.
            view.missing_entries = match (leader.as_ref().zip(follower), view.figures()) {
                _ if view.is_leader => view.is_reachable().then_some(0),
                _ if leader_id.is_none() => None,
                (Some((leader, follower)), _) if follower.matched > 0 => {
                    Some(leader.committed.saturating_sub(follower.matched))
                }
                (_, Some(report)) => Some(committed.saturating_sub(report.committed).max(report.missing_entries)),
                (_, None) => None,
            };
        }
        let mut view = ClusterView { cluster_id, members, following: None, upgrade: None, contents: String::new() };
        if !view.has_quorum() {
            // The reports may still name a leader, but its role and its figures are outdated.
            for member in &mut view.members {
                (member.is_leader, member.follows_leader, member.missing_entries) = (false, None, None);
            }
        }
        view
    }

    pub(crate) fn local(&self) -> Option<&MemberView> {
        self.members.iter().find(|view| view.is_local)
    }

    pub(crate) fn leader(&self) -> Option<&MemberView> {
        self.members.iter().find(|view| view.is_leader)
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberView> {
        self.members.iter().filter(|view| !view.member.is_learner)
    }

    pub(crate) fn majority(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Returns true if a majority of the voters responds to this member, or to a leader that does.
    pub(crate) fn has_quorum(&self) -> bool {
        // A leader counts a follower as reachable for a moment after its failure, so its own request has precedence.
        let is_asked_by_leader = self.leader().is_some_and(|leader| leader.is_local);
        let responds =
            |view: &&MemberView| view.runs_raft() || (!is_asked_by_leader && view.follows_leader == Some(true));
        self.voters().filter(responds).count() >= self.majority()
    }

    pub(crate) fn healthy_voters(&self) -> usize {
        self.voters().filter(|view| view.is_dependable()).count()
    }

    /// Returns the number of further voters that may fail without a loss of the quorum.
    pub(crate) fn failures_tolerated(&self) -> usize {
        self.healthy_voters().saturating_sub(self.majority())
    }
}

/// Returns the leader of the highest term that a member reports. A leader that sends a report must confirm its role.
fn leader_id(members: &[MemberView]) -> Option<u64> {
    let is_confirmed = |id: u64| {
        let leader = members.iter().find(|view| view.member.id == id);
        leader.is_some_and(|leader| leader.report().is_none_or(|report| report.leader == id))
    };
    let reports = members.iter().filter_map(MemberView::report).filter(|report| is_confirmed(report.leader));
    reports.max_by_key(|report| report.term).map(|report| report.leader)
}
