//! Diagnosis of the cluster: derives findings from the view, and names the members that they concern.
//!
//! A member that could not be checked is a finding. Advice for a member of a cluster never contains a step that would
//! create a second cluster, such as restoring a snapshot on one member while the others run.

use serde::{Deserialize, Serialize};

use super::{
    disk::DISK_FULL_CODE,
    view::{ClusterView, MemberState, MemberView, snapshot_progress},
};
use crate::{
    base::{
        input::format_age,
        proto::{
            etcdserverpb::AlarmType,
            peerpb::{MemberReport, member_report as part},
        },
        sort,
    },
    features::repair::describe_choices,
    service::{Severity, health::diagnosis::APPLY_LAG_ENTRIES_MIN},
};

const DAY_SECS: u64 = 86_400;
/// A certificate is reported if it expires within this time, in seconds. Common tools renew 30 days before the expiry.
const CERTIFICATE_LEFT_SECS_MIN: i64 = 28 * DAY_SECS as i64;
/// A scrub is overdue after two intervals and this time, in seconds. The time allows for the duration of a pass.
const SCRUB_GRACE_SECS: u64 = 3_600;
/// A member is reported if it has not agreed with a majority for this time, in seconds. Members compare every 5 s.
const AGREEMENT_AGE_SECS_MAX: u64 = 300;

/// A problem of the cluster or of one member. In JSON, `S` is text, because a later release may have more severities.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq, Eq)]
pub(crate) struct ClusterFinding<S = Severity> {
    pub(crate) severity: S,
    /// Stable name of the problem. A finding of another member about its own pipeline has the prefix `peer_`.
    pub(crate) code: String,
    /// Name of the member; `None` for a problem of the whole cluster.
    pub(crate) member: Option<String>,
    pub(crate) sentence: String,
    pub(crate) evidence: Vec<String>,
    pub(crate) advice: String,
}

impl ClusterFinding {
    pub(super) fn warning(code: &str, sentence: String, evidence: Vec<String>, advice: &str) -> ClusterFinding {
        let (code, advice) = (code.to_owned(), advice.to_owned());
        ClusterFinding { severity: Severity::Warning, code, member: None, sentence, evidence, advice }
    }

    /// Returns the finding as it appears in JSON.
    pub(crate) fn to_json(&self) -> ClusterFinding<String> {
        let ClusterFinding { severity, code, member, sentence, evidence, advice } = self.clone();
        ClusterFinding { severity: severity.name().into(), code, member, sentence, evidence, advice }
    }

    fn critical_if(self, is_critical: bool) -> ClusterFinding {
        if is_critical { ClusterFinding { severity: Severity::Critical, ..self } } else { self }
    }
}

impl ClusterView {
    /// Returns all findings, the most severe ones first. With `names_local`, the findings of the local member about its
    /// pipeline begin with its name, like those of the others.
    pub(crate) fn findings(&self, names_local: bool) -> Vec<ClusterFinding> {
        if let Some(only) = self.other_past().filter(|_| self.stays_out()) {
            // Everything else that this member could report follows from that.
            return vec![only];
        }
        let mut findings =
            Vec::from_iter([self.other_past(), self.no_quorum(), self.no_intact_majority()].into_iter().flatten());
        for view in &self.members {
            let mut own = Vec::from_iter(self.unreachable(view));
            own.extend(behind(view));
            if let Some(report) = view.report() {
                own.extend(damaged(view, report).into_iter().chain(refilling(view, report)));
                own.extend(self.reported(view, report, names_local));
                own.extend(report.certificates.iter().filter_map(|certificate| expiring(view, certificate)));
                own.extend(scrub_overdue(view, report).into_iter().chain(self.not_compared(view, report)));
            }
            findings
                .extend(own.into_iter().map(|finding| ClusterFinding { member: Some(view.name.clone()), ..finding }));
        }
        findings.extend(self.corrupt().into_iter().chain(self.partial_backup()));
        findings.extend(self.differing_settings().into_iter().chain(self.differing_clocks()));
        // Damage and the loss of the quorum explain other critical findings, so one of them becomes the verdict.
        let is_cause =
            |code: &str| ["other_past", "no_quorum", "no_intact_majority", "damaged", "corrupt"].contains(&code);
        sort::by_key(&mut findings, |finding| (finding.severity, !is_cause(&finding.code)));
        findings
    }

    fn local_name(&self) -> &str {
        self.local().map_or("this member", |local| &local.name)
    }

    /// Returns true if a majority has another past than the local member.
    fn stays_out(&self) -> bool {
        self.voters().filter(|view| view.other_past().is_some()).count() >= self.majority()
    }

    fn other_past(&self) -> Option<ClusterFinding> {
        let (local, others) =
            (self.local_name(), Vec::from_iter(self.members.iter().filter(|v| v.other_past().is_some())));
        let advice = match others.first()? {
            _ if self.stays_out() => describe_choices(local),
            first if self.has_quorum() => describe_choices(&first.name),
            _ => "If a volume is missing, mount it. Keep all data directories. See docs/damage.md#different-pasts."
                .into(),
        };
        let sides = others.iter().filter_map(|view| Some((&*view.name, view.other_past()?)));
        let evidence =
            [(local, &*self.contents)].into_iter().chain(sides).map(|(name, has)| format!("{name} has {has}"));
        let evidence = evidence.collect();
        let sentence = format!("The data of {local} has another past than that of {}.", names(others));
        Some(ClusterFinding::warning("other_past", sentence, evidence, &advice).critical_if(true))
    }

    fn no_quorum(&self) -> Option<ClusterFinding> {
        let (voters, silent) = (self.voters().count(), Vec::from_iter(self.voters().filter(|view| !view.runs_raft())));
        let evidence = format!(
            "{} reaches {} of {voters} voters, a quorum needs {}",
            self.local_name(),
            voters - silent.len(),
            self.majority()
        );
        let finding = ClusterFinding::warning(
            "no_quorum",
            format!("There is no quorum without {}: writes and linearizable reads fail.", names(silent)),
            vec![evidence],
            "Start these members with their data directories, or repair the network. If they run, ask one of them: this \
             member may be the one that is cut off. Keep all data directories. Only if a majority is lost for good, see \
             docs/membership.md.",
        );
        (!self.has_quorum()).then(|| finding.critical_if(true))
    }

    fn no_intact_majority(&self) -> Option<ClusterFinding> {
        let is_damaged = |view: &&MemberView| view.report().is_some_and(|report| report.damage.is_some());
        let damaged: Vec<_> = self.voters().filter(is_damaged).collect();
        let intact = self.voters().filter(|view| view.is_reachable() && !is_damaged(view)).count();
        (self.voters().count() > 1 && !damaged.is_empty() && intact < self.majority()).then(|| {
            ClusterFinding::warning(
                "no_intact_majority",
                format!("No majority of the voters is intact, so the cluster cannot repair {}.", names(damaged)),
                vec![format!(
                    "{intact} of {} voters respond, and are neither damaged nor different",
                    self.voters().count()
                )],
                "Start every voter that is stopped, and keep all data directories. Then see \
                 docs/damage.md#no-intact-majority.",
            )
            .critical_if(true)
        })
    }

    fn partial_backup(&self) -> Option<ClusterFinding> {
        let has = |view: &&MemberView, wanted| view.report().is_some_and(|report| report.has_backup == wanted);
        let [with, without] =
            [true, false].map(|wanted| Vec::from_iter(self.members.iter().filter(|v| has(v, wanted))));
        (!with.is_empty() && !without.is_empty()).then(|| {
            ClusterFinding::warning(
                "backup_partial",
                format!("The backup stops under the leadership of {}.", names(without)),
                vec![format!("--backup-url is set only on {}", names(with))],
                "Give all members the same flags for the backup. See docs/backups.md.",
            )
        })
    }

    fn corrupt(&self) -> Option<ClusterFinding> {
        let mut findings = self.members.iter().filter_map(MemberView::report).flat_map(|report| &report.findings);
        let mut finding = from_report(findings.find(|finding| finding.code == "corrupt")?);
        finding.evidence.extend(self.raised_by(AlarmType::Corrupt));
        if self.members.len() == 1 {
            finding.advice =
                "Stop the member, and run `revgate check` on its data file. If the file is intact, start the \
                              member and run `revgate alarm del corrupt`. Otherwise, see \
                              docs/damage.md#damage-on-a-single-member."
                    .into();
        }
        Some(finding)
    }

    fn raised_by(&self, alarm: AlarmType) -> Option<String> {
        let views: Vec<_> = self.members.iter().filter(|view| view.alarms.contains(&alarm)).collect();
        (self.members.len() > 1 && !views.is_empty()).then(|| format!("raised for {}", names(views)))
    }

    fn unreachable(&self, view: &MemberView) -> Option<ClusterFinding> {
        let (name, local) = (&view.name, self.local_name());
        let leader = self.leader().map_or("", |leader| &leader.name);
        let mut evidence =
            vec![format!("no response from {:x} at {}", view.member.id, view.member.peer_urls.join(", "))];
        let mut advice = "Check that the member runs, that its disk works, and that its peer URL can be reached. Start it \
                          with its own data directory. A member that repairs itself is unreachable for a moment. Do not stop \
                          another member in the meantime.";
        let sentence = match (view.is_reachable(), view.follows_leader) {
            (true, Some(false)) if self.has_quorum() && view.runs_raft() && !is_refilling(view) => {
                advice = "Check the disk of the member, and the network between it and the leader. Do not stop another \
                          member in the meantime.";
                format!("Member {name} runs, but the leader {leader} gets no response from it.")
            }
            (true, _) => return None,
            (false, _) if view.other_past().is_some() => return None,
            (false, _) if view.member.name.is_empty() => {
                advice = "Start the member with an empty data directory, --initial-cluster-state existing, and all members \
                          in --initial-cluster. A member that repairs itself does this on its own. If the member is not \
                          needed, remove it with `revgate member del`.";
                format!("Member {name} was added, but has not started yet.")
            }
            (false, Some(true)) if leader != local => {
                evidence.push(format!("the leader {leader} has just had a response from it"));
                format!("Member {name} does not respond to {local}.")
            }
            (false, _) => format!("Member {name} does not respond."),
        };
        if self.has_quorum() {
            evidence.push(format!("further failures that the cluster survives: {}", self.failures_tolerated()));
        }
        Some(ClusterFinding::warning("follower_unreachable", sentence, evidence, advice))
    }

    /// Returns the findings of a member, unless a finding about the cluster already covers them.
    fn reported(&self, view: &MemberView, report: &MemberReport, names_local: bool) -> Vec<ClusterFinding> {
        let has_local = |code: &str| {
            let local = self.local().and_then(MemberView::report);
            local.is_some_and(|local| local.findings.iter().any(|finding| finding.code == code))
        };
        let is_explained = |code: &str| match code {
            "corrupt" | "follower_unreachable" | "replication_behind" => true,
            "no_leader" if view.is_local => false,
            "no_leader" => is_refilling(view) || (self.leader().is_none() && has_local(code)),
            "quota_full" | "store_filling" | "quota_exceeded" | "follow_stopped" | "follow_copying"
            | "follow_alarm" | "follow_stalled" | "follow_unfrozen" => !view.is_local && has_local(code),
            _ => false,
        };
        let findings = report.findings.iter().filter(|finding| !is_explained(&finding.code)).map(|finding| {
            let mut finding = from_report(finding);
            if finding.code == "quota_full" {
                // The alarm applies to all members, so the sentence names none.
                finding.evidence.extend(self.raised_by(AlarmType::Nospace));
            } else if !view.is_local || (names_local && self.members.len() > 1) {
                finding.sentence = format!("{}: {}", view.name, finding.sentence);
            }
            if !view.is_local {
                finding.code.insert_str(0, "peer_");
            }
            finding
        });
        findings.collect()
    }

    fn not_compared(&self, view: &MemberView, report: &MemberReport) -> Option<ClusterFinding> {
        // Other findings explain why members that are missing or older take no part in a comparison.
        let can_compare = self.voters().count() > 1
            && self.leader().is_some()
            && self.voters().filter(|view| view.state() == MemberState::Healthy).count() >= self.majority()
            && view.state() == MemberState::Healthy;
        let age = report.agreement_age_secs.unwrap_or(report.uptime_secs);
        (can_compare && age > AGREEMENT_AGE_SECS_MAX).then(|| {
            ClusterFinding::warning(
                "not_compared",
                format!("The data of {} has not been confirmed by a majority for {}.", view.name, format_age(age)),
                vec![last("agreement with a majority", report.agreement_age_secs)],
                "Read the log of the member, and check that it reaches all other members. See docs/damage.md#checks.",
            )
        })
    }
}

fn from_report(finding: &part::Finding) -> ClusterFinding {
    let part::Finding { is_critical, code, sentence, evidence, advice } = finding;
    ClusterFinding::warning(code, sentence.clone(), evidence.clone(), advice).critical_if(*is_critical)
}

/// Returns true if the member is getting its data from the others, so that it is expected to be behind.
fn is_refilling(view: &MemberView) -> bool {
    matches!(view.state(), MemberState::Repairing | MemberState::ReceivingSnapshot | MemberState::Joining)
}

fn behind(view: &MemberView) -> Option<ClusterFinding> {
    let missing = view.missing_entries.filter(|missing| *missing >= APPLY_LAG_ENTRIES_MIN)?;
    (view.is_reachable() && !is_refilling(view)).then(|| {
        ClusterFinding::warning(
            "replication_behind",
            format!("Replication is behind: member {} has not received {missing} committed log entries.", view.name),
            vec![format!("{:x} lacks {missing} entries", view.member.id)],
            "After a restart, wait until the member has caught up. Otherwise, check its disk and its network.",
        )
    })
}

fn damaged(view: &MemberView, report: &MemberReport) -> Option<ClusterFinding> {
    let damage = report.damage.as_ref()?;
    let effect = match damage.keys_total {
        _ if !view.runs_raft() => ": it waits for its files or its repair, and does not vote".to_owned(),
        _ if damage.is_quarantined => " and quarantined: it refuses all keys".to_owned(),
        0 => String::new(),
        1 => ": it refuses 1 key".to_owned(),
        keys => format!(": it refuses {keys} keys"),
    };
    let mut evidence = vec![damage.what.clone()];
    evidence.extend(damage.keys.iter().map(|key| format!("key \"{key}\"")));
    let unlisted = damage.keys_total.saturating_sub(damage.keys.len() as u64);
    evidence.extend((unlisted > 0).then(|| format!("and {unlisted} more")));
    let sentence = format!("Member {} is damaged{effect}.", view.name);
    // The advice is also a part of error messages, so it is not a whole sentence.
    let mut letters = damage.advice.trim_end_matches('.').chars();
    let advice: String = letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect();
    Some(ClusterFinding::warning("damaged", sentence, evidence, &advice).critical_if(true))
}

fn refilling(view: &MemberView, report: &MemberReport) -> Option<ClusterFinding> {
    let name = &view.name;
    let (code, sentence, advice) = match view.state() {
        // Waiting does not help.
        _ if report.findings.iter().any(|finding| finding.code == DISK_FULL_CODE) => return None,
        MemberState::Repairing => (
            "repairing",
            format!("Member {name} was damaged, and is repairing itself from the others."),
            "Wait, and do not stop another member. It votes again when it has caught up. Then check its disk: see \
             docs/damage.md#repair-in-a-cluster.",
        ),
        MemberState::ReceivingSnapshot => (
            "receiving_snapshot",
            format!("Member {name} is receiving a snapshot from the leader."),
            "Wait, and do not stop another member. If the transfer does not advance, check the network and the free disk \
             space of the member.",
        ),
        MemberState::Joining => (
            "joining",
            format!("Member {name} is joining the cluster, and does not vote yet."),
            "Wait until it has caught up: the leader then promotes it. If it stays behind, check its disk and its network.",
        ),
        _ => return None,
    };
    let started = report.repair_age_secs.filter(|_| report.is_repairing);
    let evidence = [
        started.map(|age| format!("the repair began {} ago", format_age(age))),
        report.snapshot.map(|snapshot| format!("snapshot: {} received", snapshot_progress(snapshot))),
        Some(format!("{} {:x}, applied {}", view.role(), view.member.id, report.applied)),
    ];
    Some(ClusterFinding::warning(code, sentence, evidence.into_iter().flatten().collect(), advice))
}

fn expiring(view: &MemberView, certificate: &part::Certificate) -> Option<ClusterFinding> {
    let left = Some(certificate.remaining_secs).filter(|left| *left < CERTIFICATE_LEFT_SECS_MIN)?;
    let (kind, flag) = match &*certificate.name {
        "client" => ("certificate for clients", "--cert-file"),
        "client_ca" => ("CA for clients", "--trusted-ca-file"),
        "peer" => ("certificate for peers", "--peer-cert-file"),
        "peer_client" => ("certificate for calls to peers", "--peer-client-cert-file"),
        "peer_ca" => ("CA for peers", "--peer-trusted-ca-file"),
        other => (other, "a certificate"),
    };
    let time = format_age(left.unsigned_abs());
    let (code, when) = match left {
        ..0 => ("certificate_expired", format!("expired {time} ago: new connections can fail")),
        _ => ("certificate_expiring", format!("expires in {time}")),
    };
    let finding = ClusterFinding::warning(
        code,
        format!("The {kind} of {} {when}.", view.name),
        vec![format!("the file of {flag}, or a CA that has signed it")],
        "Replace the files with renewed ones. The member loads them without a restart. With --auto-tls or \
         --peer-auto-tls, delete the files below `fixtures` in the data directory, and restart the member. See docs/tls.md.",
    );
    Some(finding.critical_if(left < 0))
}

fn scrub_overdue(view: &MemberView, report: &MemberReport) -> Option<ClusterFinding> {
    let (interval, age) = (report.scrub_interval_secs, report.scrub_age_secs.unwrap_or(report.uptime_secs));
    (interval > 0 && age > interval.saturating_mul(2).saturating_add(SCRUB_GRACE_SECS)).then(|| {
        ClusterFinding::warning(
            "scrub_overdue",
            format!("The files of {} have not been checked completely for {}.", view.name, format_age(age)),
            vec![
                last("complete scrub", report.scrub_age_secs),
                format!("interval {}, progress {:.0} %", format_age(interval), report.scrub_progress * 100.0),
            ],
            "If the scrub advances, raise --scrub-rate. Otherwise, read the log of the member and check its disk. See \
             docs/damage.md#checks.",
        )
    })
}

fn last(event: &str, age_secs: Option<u64>) -> String {
    age_secs
        .map_or_else(|| format!("no {event} since the start"), |age| format!("last {event} {} ago", format_age(age)))
}

pub(super) fn names(views: Vec<&MemberView>) -> String {
    let names: Vec<&str> = views.into_iter().map(|view| &*view.name).collect();
    match names.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}
