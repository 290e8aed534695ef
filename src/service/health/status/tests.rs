//! Tests of the view of the cluster and of its findings.

use bytes::Bytes;

use super::{view::MemberState, *};
use crate::{
    base::proto::{
        etcdserverpb::AlarmType,
        peerpb::member_report as part,
        profile::{MemberCheck, WAITING_MODE},
    },
    features::repair::DamageReport,
    service::Severity,
};

const DAY_SECS: i64 = 86_400;

/// Three healthy members. `m1` is the leader, and `m2` is the local member.
struct Fixture(Vec<MemberView>);

impl Fixture {
    fn new() -> Fixture {
        let view = |id: u64| {
            let follower = |id| part::Follower { id, matched: 5_000, is_reachable: true };
            let report = pb::MemberReport {
                name: format!("m{id}"),
                leader: 1,
                term: 2,
                committed: 5_000,
                applied: 5_000,
                followers: if id == 1 { vec![follower(2), follower(3)] } else { Vec::new() },
                scrub_interval_secs: 86_400,
                scrub_age_secs: Some(60),
                agreement_age_secs: Some(1),
                ..pb::MemberReport::default()
            };
            let member = Member { id, name: format!("m{id}"), ..Member::default() };
            let answer = Answer::Report {
                report: Box::new(report),
                round_trip: None,
                profile: Profile::default(),
                arrived_millis: 0,
            };
            MemberView { is_local: id == 2, ..MemberView::new(member, answer, &BTreeMap::new()) }
        };
        Fixture((1..=3).map(view).collect())
    }

    fn with(mut self, id: usize, change: impl FnOnce(&mut pb::MemberReport)) -> Fixture {
        let Answer::Report { report, .. } = &mut self.0[id - 1].answer else { panic!("no report") };
        change(report);
        self
    }

    fn answering(mut self, id: usize, answer: Answer) -> Fixture {
        self.0[id - 1].answer = answer;
        self
    }

    fn view(self) -> ClusterView {
        ClusterView::new(7, self.0)
    }
}

fn codes(view: &ClusterView) -> Vec<String> {
    view.findings(false).into_iter().map(|finding| finding.code).collect()
}

fn verdict(view: &ClusterView) -> String {
    view.verdict(&view.findings(false))
}

fn finding(code: &str) -> part::Finding {
    part::Finding { is_critical: true, code: code.into(), sentence: "It fails.".into(), ..part::Finding::default() }
}

fn quarantine(report: &mut pb::MemberReport) {
    report.damage = Some(part::Damage { is_quarantined: true, ..part::Damage::default() });
}

#[test]
fn a_healthy_cluster_survives_one_failure_and_names_checks_that_have_not_ended() {
    let view = Fixture::new().view();
    assert_eq!((view.failures_tolerated(), view.members[0].role()), (1, "leader"));
    assert!(view.members.iter().all(|member| member.state() == MemberState::Healthy));
    assert!(verdict(&view).starts_with("All is well: all 3 members") && !verdict(&view).contains("yet"));
    let mut view = view;
    let Answer::Report { profile, .. } = &mut view.members[2].answer else { panic!("no profile") };
    profile.checks.push(MemberCheck::new("backup", &[], Err("no snapshot".into())));
    assert_eq!(verdict(&view), "No problem was found, but not everything was checked (m3: no snapshot).");
}

#[test]
fn a_follower_names_a_member_that_it_or_the_leader_cannot_reach() {
    let unseen = || Fixture::new().with(1, |leader| leader.followers[1].is_reachable = false);
    for (fixture, sentence) in [
        (unseen().answering(3, Answer::Missing), "Member m3 does not respond."),
        (Fixture::new().answering(3, Answer::Missing), "Member m3 does not respond to m2."),
        (unseen(), "Member m3 runs, but the leader m1 gets no response from it."),
    ] {
        let view = fixture.view();
        assert_eq!((&*verdict(&view), view.has_quorum(), view.failures_tolerated()), (sentence, true, 0));
    }
}

#[test]
fn without_a_quorum_there_is_no_leader() {
    let view = Fixture::new().answering(1, Answer::Missing).answering(3, Answer::Missing).view();
    assert!(verdict(&view).starts_with("There is no quorum without m1 and m3"));
    assert!(view.leader().is_none() && !view.has_quorum());
    assert_eq!((view.members[0].role(), view.members[2].lag_entries()), ("voter", None));

    // The leader has not noticed yet that its followers have failed.
    let mut fixture = Fixture::new().answering(2, Answer::Missing).answering(3, Answer::Missing);
    fixture.0.iter_mut().for_each(|view| view.is_local = view.member.id == 1);
    assert_eq!(codes(&fixture.view())[0], "no_quorum");
}

#[test]
fn a_lag_that_nobody_has_measured_is_unknown() {
    let lags = |fixture: Fixture| Vec::from_iter(fixture.view().members.iter().map(MemberView::lag_entries));
    let matched = |index| Fixture::new().with(1, |leader| leader.followers[1].matched = index);
    assert_eq!(lags(matched(4_000).answering(3, Answer::Missing)), [Some(0), Some(0), Some(1_000)]);
    assert_eq!(lags(matched(0).answering(3, Answer::Missing)), [Some(0), Some(0), None]);
    assert_eq!(lags(Fixture::new().answering(1, Answer::Missing)), [None, Some(0), Some(0)]);
}

#[test]
fn a_member_with_closed_files_has_no_figures_and_passes_no_check() {
    let mut report = pb::MemberReport::default();
    quarantine(&mut report);
    let profile = Profile { mode: WAITING_MODE.into(), ..Profile::default() };
    let waiting = Answer::Report { report: Box::new(report), round_trip: None, profile, arrived_millis: 0 };
    let view = Fixture::new().with(1, |leader| leader.followers[1].matched = 0).answering(3, waiting).view();
    assert_eq!((view.members[2].lag_entries(), view.members[2].figures()), (None, None));
    assert_eq!(codes(&view), ["damaged"]);
    let checks = view.checks(&view.findings(false));
    assert!(checks.iter().all(|check| check.outcome != "passed"), "{checks:?}");
}

#[test]
fn damaged_members_do_not_count_as_healthy() {
    let view = Fixture::new().with(3, quarantine).view();
    assert_eq!(verdict(&view), "Member m3 is damaged and quarantined: it refuses all keys.");
    assert_eq!((view.healthy_voters(), view.failures_tolerated()), (2, 0));
    let view = Fixture::new().with(3, quarantine).with(2, quarantine).view();
    assert_eq!(codes(&view), ["no_intact_majority", "damaged", "damaged"]);
}

#[test]
fn damaged_keys_are_escaped_and_limited() {
    let keys = [Bytes::from_static(b"a\n\x1b\"\xff"), vec![b'k'; 1 << 20].into()];
    let keys = keys.into_iter().cycle().take(100).collect();
    let damage = DamageReport {
        what: "page\n7".into(),
        advice: "restore".into(),
        keys,
        keys_total: 500,
        ..DamageReport::default()
    };
    let mut fixture = Fixture::new().with(1, |own| {
        *own = report::bounded(pb::MemberReport { damage: Some(report::damage(damage)), ..own.clone() });
    });
    fixture.0.truncate(1);
    let [finding] = &fixture.view().findings(true)[..] else { panic!("not one finding") };
    assert_eq!((&*finding.sentence, &*finding.advice), ("Member m1 is damaged: it refuses 500 keys.", "Restore."));
    assert_eq!(finding.evidence[..2], [r"page\n7", r#"key "a\n\x1b\"\xff""#]);
    assert!(finding.evidence.concat().len() < 4_000 && finding.evidence.ends_with(&["and 480 more".into()]));
}

#[test]
fn a_repairing_learner_has_its_name_before_it_publishes_it() {
    let member = Member { id: 3, peer_urls: vec!["http://c:1".into()], is_learner: true, ..Member::default() };
    let listed = BTreeMap::from([("m3".to_owned(), member.peer_urls.clone())]);
    assert_eq!(MemberView::new(member.clone(), Answer::Missing, &listed).name, "m3");
    assert_eq!(MemberView::new(member.clone(), Answer::Missing, &BTreeMap::new()).name, "http://c:1");

    let mut fixture = Fixture::new().with(1, |leader| leader.followers[1].matched = 0).with(3, |report| {
        (report.is_repairing, report.committed, report.applied) = (true, 0, 0);
        report.snapshot = Some(part::Snapshot { received_bytes: 1 << 20, total_bytes: 4 << 20 });
        report.findings.push(finding("no_leader"));
    });
    fixture.0[2] = MemberView::new(member, fixture.0[2].answer.clone(), &BTreeMap::new());
    let view = fixture.view();
    assert_eq!(verdict(&view), "Member m3 was damaged, and is repairing itself from the others.");
    assert_eq!(view.members[2].detail(), "receiving a snapshot, 1.0 MiB of 4.0 MiB");
    assert_eq!((view.voters().count(), view.failures_tolerated()), (2, 0));
}

#[test]
fn a_follower_that_is_behind_is_named_unless_a_snapshot_explains_it() {
    let behind = |entries: u64| Fixture::new().with(1, |leader| leader.followers[1].matched -= entries);
    assert!(codes(&behind(999).view()).is_empty());
    assert!(verdict(&behind(1_000).view()).contains("member m3 has not received 1000"));
    let view = behind(1_000).with(3, |report| report.snapshot = Some(part::Snapshot::default())).view();
    assert_eq!(codes(&view), ["receiving_snapshot"]);
}

#[test]
fn findings_of_other_members_have_their_name_and_their_own_codes() {
    let view = Fixture::new().with(3, |report| report.findings.push(finding("disk_full"))).view();
    assert_eq!((&*verdict(&view), &*codes(&view)[0]), ("m3: It fails.", "peer_disk_full"));
    assert_eq!((view.members[2].state(), view.failures_tolerated()), (MemberState::Impaired, 0));
}

#[test]
fn an_alarm_is_reported_once_with_its_member() {
    for (alarm, code) in [(AlarmType::Nospace, "quota_full"), (AlarmType::Corrupt, "corrupt")] {
        let raise = |fixture: Fixture, id| fixture.with(id, |report| report.findings.push(finding(code)));
        let mut fixture = (1..=3).fold(Fixture::new(), raise);
        fixture.0[2].alarms.push(alarm);
        let [finding] = &fixture.view().findings(true)[..] else { panic!("not one finding") };
        assert_eq!((&*finding.code, &*finding.evidence[0]), (code, "raised for m3"));
    }
}

#[test]
fn certificates_are_reported_four_weeks_before_they_expire() {
    let found = |remaining_secs| {
        let certificate = part::Certificate { name: "peer".into(), remaining_secs };
        let findings = Fixture::new().with(3, |report| report.certificates.push(certificate)).view().findings(true);
        findings.into_iter().next().map(|finding| (finding.severity, finding.sentence))
    };
    assert_eq!(found(28 * DAY_SECS), None);
    assert_eq!(
        found(5 * DAY_SECS),
        Some((Severity::Warning, "The certificate for peers of m3 expires in 5 days.".into()))
    );
    assert_eq!(found(i64::MIN).map(|(severity, _)| severity), Some(Severity::Critical));
}

#[test]
fn checks_that_do_not_end_are_reported() {
    let with = |change: fn(&mut pb::MemberReport)| codes(&Fixture::new().with(3, change).view());
    assert!(with(|report| report.scrub_age_secs = Some(49 * 3_600)).is_empty());
    assert_eq!(with(|report| report.scrub_age_secs = Some(49 * 3_600 + 1)), ["scrub_overdue"]);
    assert_eq!(with(|report| (report.scrub_age_secs, report.uptime_secs) = (None, 1 << 20)), ["scrub_overdue"]);
    assert_eq!(with(|report| report.agreement_age_secs = Some(301)), ["not_compared"]);
}
