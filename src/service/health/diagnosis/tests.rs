//! Tests that there is a finding at each limit, and none just below it.

use super::*;
use crate::{
    cluster::consensus::Follower,
    service::health::pipeline::{Indexes, StorageUsage},
    store::{
        mvcc::{CompactionProgress, OpenRead, OpenReads, ReclaimStatus},
        watch::{HubReport, StreamClient, StreamReport},
    },
};

/// Returns the report of a healthy member.
fn healthy() -> PipelineReport {
    PipelineReport {
        leader: 1,
        is_leader: true,
        term: 2,
        indexes: Indexes { proposed: 9, committed: 9, applied: 9, written: 9 },
        stages: Stage::ALL.map(|stage| (stage, taken(Duration::from_micros(900)))).to_vec(),
        backend_commit: taken(Duration::from_millis(9)),
        watches: Some(HubReport { revision: 9, streams_total: 0, streams: Vec::new() }),
        storage: StorageUsage { used_bytes: 10, quota_bytes: Some(100), ..StorageUsage::default() },
        ..PipelineReport::default()
    }
}

fn taken(took: Duration) -> Recent {
    Recent { count: 7, p50: took, p90: took, p99: took, max: took, running: None }
}

fn running(running: Duration) -> Recent {
    Recent { running: Some(running), ..Recent::default() }
}

fn with(change: impl FnOnce(&mut PipelineReport)) -> PipelineReport {
    let mut report = healthy();
    change(&mut report);
    report
}

fn with_stage(stage: Stage, recent: Recent) -> PipelineReport {
    with(|report| report.stages[stage as usize].1 = recent)
}

fn found(report: &PipelineReport) -> Vec<(&'static str, Severity)> {
    diagnose(report).iter().map(|finding| (finding.code, finding.severity)).collect()
}

const CRITICAL: Severity = Severity::Critical;
const WARNING: Severity = Severity::Warning;

#[test]
fn a_healthy_member_has_no_findings() {
    assert_eq!(diagnose(&healthy()), []);
}

#[test]
fn a_follower_is_behind_only_if_the_leader_knows_its_log() {
    let matched = |matched| {
        with(|report| {
            report.indexes = Indexes { proposed: 5_000, committed: 5_000, applied: 5_000, written: 5_000 };
            report.followers = vec![Follower { id: 2, matched, is_reachable: true, is_voter: true }];
        })
    };
    assert_eq!(found(&matched(1)), [("replication_behind", WARNING)]);
    assert_eq!(found(&matched(0)), []);
}

#[test]
fn a_call_is_stuck_after_five_seconds() {
    for (stage, code) in [(Stage::WalWrite, "log_stuck"), (Stage::Fsync, "log_stuck"), (Stage::Apply, "apply_stuck")] {
        assert_eq!(found(&with_stage(stage, running(Duration::from_millis(4_999)))), []);
        assert_eq!(found(&with_stage(stage, running(STUCK_MIN))), [(code, CRITICAL)]);
    }
    let commit = |running| with(|report| report.backend_commit.running = Some(running));
    assert_eq!(found(&commit(Duration::from_millis(4_999))), []);
    assert_eq!(found(&commit(STUCK_MIN)), [("backend_commit_stuck", CRITICAL)]);
}

#[test]
fn log_indexes_show_where_a_waiting_write_is_stuck() {
    let waits = |proposed, committed, applied| {
        with(|report| {
            report.oldest_write = Some(STUCK_MIN);
            report.indexes = Indexes { proposed, committed, applied, written: 5 };
        })
    };
    for (report, code) in [
        (waits(9, 7, 7), "replication_stuck"),
        (waits(9, 9, 7), "apply_stuck"),
        (waits(9, 8, 7), "apply_stuck"),
        (waits(9, 9, 9), "proposals_stuck"),
    ] {
        assert_eq!(found(&report), [(code, CRITICAL)]);
        let younger = PipelineReport { oldest_write: Some(Duration::from_millis(4_999)), ..report.clone() };
        assert_eq!(found(&younger), []);
        // A hanging sync explains the waiting write.
        let mut explained = report.clone();
        explained.stages[Stage::Fsync as usize].1 = running(STUCK_MIN);
        assert_eq!(found(&explained), [("log_stuck", CRITICAL)]);
        // A full disk explains the waiting write as well.
        let mut without_space = report.clone();
        without_space.storage.shortage = Some("wal: no space left".into());
        assert_eq!(found(&without_space), [("disk_full", CRITICAL)]);
        let leaderless = PipelineReport { leader: 0, ..report };
        assert_eq!(found(&leaderless), [("no_leader", CRITICAL)]);
    }
}

#[test]
fn reports_steps_that_were_slow_in_the_last_minute() {
    let millis = Duration::from_millis;
    for (stage, limit, code, severity) in [
        (Stage::Fsync, millis(100), "log_slow", WARNING),
        (Stage::Fsync, millis(1_000), "log_slow", CRITICAL),
        (Stage::Apply, millis(100), "apply_slow", WARNING),
        (Stage::CommitToApply, millis(500), "processor_short", WARNING),
        (Stage::Notify, millis(500), "processor_short", WARNING),
        (Stage::Respond, millis(500), "processor_short", WARNING),
    ] {
        let below = found(&with_stage(stage, taken(limit - Duration::from_nanos(1))));
        assert!(!below.contains(&(code, severity)), "{stage:?}: {below:?}");
        assert_eq!(found(&with_stage(stage, taken(limit))), [(code, severity)]);
    }
    // Waiting for a slow apply does not mean that the CPU is busy.
    let mut both = with_stage(Stage::Apply, taken(millis(600)));
    both.stages[Stage::CommitToApply as usize].1 = taken(millis(600));
    assert_eq!(found(&both), [("apply_slow", WARNING)]);
    // Replication time depends on the network and has no limit here. Queue time depends on the disk and is reported
    // with it.
    assert_eq!(found(&with_stage(Stage::Queue, taken(millis(9_000)))), []);
    let commit = |took| with(|report| report.backend_commit = taken(took));
    assert_eq!(found(&commit(millis(249))), []);
    assert_eq!(found(&commit(millis(250))), [("backend_commit_slow", WARNING)]);
}

#[test]
fn a_stuck_step_is_not_reported_as_slow() {
    let mut recent = taken(Duration::from_secs(9));
    recent.running = Some(STUCK_MIN);
    assert_eq!(found(&with_stage(Stage::Fsync, recent)), [("log_stuck", CRITICAL)]);
    let report = with(|report| report.backend_commit = recent);
    assert_eq!(found(&report), [("backend_commit_stuck", CRITICAL)]);
}

#[test]
fn reports_entries_and_bytes_that_are_behind() {
    let lag = |lag: u64| with(|report| report.indexes.applied = 100_000 - lag).with_committed(100_000);
    assert_eq!(found(&lag(999)), []);
    assert_eq!(found(&lag(1_000)), [("apply_behind", WARNING)]);
    assert_eq!(found(&lag(4_999)), [("apply_behind", WARNING)]);
    assert_eq!(found(&lag(5_000)), [("apply_behind", CRITICAL)]);
    let unwritten = |bytes| with(|report| report.storage.unwritten_bytes = bytes);
    assert_eq!(found(&unwritten((32 << 20) - 1)), []);
    assert_eq!(found(&unwritten(32 << 20)), [("backend_behind", WARNING)]);
    assert_eq!(found(&unwritten(64 << 20)), [("backend_behind", CRITICAL)]);
}

impl PipelineReport {
    fn with_committed(mut self, committed: u64) -> PipelineReport {
        self.indexes.committed = committed;
        self.indexes.proposed = committed;
        self
    }
}

#[test]
fn reports_storage_that_runs_out() {
    let used = |used_bytes| with(|report| report.storage.used_bytes = used_bytes);
    assert_eq!(found(&used(79)), []);
    assert_eq!(found(&used(80)), [("quota_low", WARNING)]);
    assert_eq!(found(&used(94)), [("quota_low", WARNING)]);
    assert_eq!(found(&used(95)), [("quota_low", CRITICAL)]);
    assert_eq!(found(&with(|report| report.storage.nospace = true)), [("quota_full", CRITICAL)]);
    let unlimited = StorageUsage { used_bytes: u64::MAX, quota_bytes: None, ..StorageUsage::default() };
    assert_eq!(found(&PipelineReport { storage: unlimited, ..healthy() }), []);
    let free = |bytes| with(|report| report.member.disk_free_bytes = Some(bytes));
    assert_eq!(found(&free(16 << 20)), []);
    assert_eq!(found(&free(1 << 20)), [("disk_low", WARNING)]);
    let full = diagnose(&with(|report| report.storage.shortage = Some("db: no space left".into())));
    assert_eq!(
        (full[0].code, full[0].severity, full[0].evidence[0].as_str()),
        ("disk_full", CRITICAL, "db: no space left")
    );
    assert_eq!(found(&with(|report| report.corrupt = true)), [("corrupt", CRITICAL)]);
}

#[test]
fn reports_watches_that_are_far_behind() {
    let stream = |lag_revisions| StreamReport {
        number: 3,
        client: StreamClient { peer: None, user: "ann".into() },
        age: Duration::ZERO,
        watches: 1,
        lagging: 1,
        lag_revisions,
        queued_deliveries: 0,
        queued_bytes: 2048,
    };
    let behind = |lags: &[i64]| {
        let streams: Vec<StreamReport> = lags.iter().map(|lag| stream(*lag)).collect();
        with(|report| report.watches = Some(HubReport { revision: 9, streams_total: streams.len(), streams }))
    };
    assert_eq!(found(&behind(&[9_999, 1])), []);
    let findings = diagnose(&behind(&[10_000, 9_999]));
    assert_eq!((findings.len(), findings[0].code, findings[0].severity), (1, "watches_behind", WARNING));
    assert_eq!(findings[0].evidence, ["stream 3 of the member itself: 10000 revisions behind, 2.0 KiB queued"]);
    assert!(!findings[0].evidence[0].contains("ann"));
    assert_eq!(found(&with(|report| report.watches = None)), [("watches_stuck", CRITICAL)]);
}

#[test]
fn reports_reads_that_are_open_for_long_and_their_effects() {
    let held_by = |kind, age| {
        with(|report| {
            let read = OpenRead { kind, revision: 4, age };
            report.open_reads = OpenReads { total: 3, oldest: vec![read] };
        })
    };
    let held = |age| held_by(ReadKind::Range, age);
    assert_eq!(found(&held_by(ReadKind::File, Duration::from_millis(599_999))), []);
    assert_eq!(found(&held_by(ReadKind::File, FILE_READ_OLD_MIN)), [("read_held", WARNING)]);
    assert_eq!(found(&held(Duration::from_millis(59_999))), []);
    assert_eq!(found(&held(RANGE_OLD_MIN)), [("read_held", WARNING)]);

    let mut report = held(RANGE_OLD_MIN);
    assert_eq!(diagnose(&report)[0].evidence.len(), 2);
    let phase = CompactionPhase::Reads;
    let age = Duration::from_secs(2);
    report.compaction = Some(CompactionProgress { phase, done_revision: 0, target_revision: 8, waiting: 0, age });
    report.reclaim =
        Some(ReclaimStatus { is_requested: true, is_blocked: true, pages_moved: 0, reclaimed_bytes: 0, age });
    let evidence = &diagnose(&report)[0].evidence;
    assert_eq!(
        evidence[2..],
        [
            "the compaction to revision 8 has been waiting for reads for 2.0 s",
            "open reads prevent the file from shrinking"
        ]
    );
}

#[test]
fn the_most_severe_finding_comes_first() {
    let report = with(|report| {
        report.backend_commit = taken(Duration::from_secs(1));
        (report.storage.nospace, report.storage.used_bytes) = (true, 100);
    });
    assert_eq!(found(&report), [("quota_full", CRITICAL), ("backend_commit_slow", WARNING)]);
}

#[test]
fn every_finding_has_evidence_and_advice_in_full_sentences() {
    let mut report = with(|report| {
        report.corrupt = true;
        report.leader = 0;
        report.storage.shortage = Some("db: no space left".into());
        report.storage.nospace = true;
        report.watches = None;
        report.backend_commit = taken(Duration::from_secs(1));
    });
    report.stages[Stage::Apply as usize].1 = running(STUCK_MIN);
    for finding in diagnose(&report) {
        assert!(finding.sentence.ends_with('.') && finding.advice.ends_with('.'), "{finding:?}");
        assert!(!finding.evidence.is_empty() && !finding.evidence.iter().any(String::is_empty), "{finding:?}");
    }
}

#[test]
fn formats_durations_and_sizes() {
    let duration = |nanos| format_duration(Duration::from_nanos(nanos));
    assert_eq!([duration(0), duration(1_500), duration(2_500_000)], ["0 us", "2 us", "2.5 ms"]);
    assert_eq!([duration(3_040_000_000), duration(120_000_000_000)], ["3.0 s", "120 s"]);
    assert_eq!([format_bytes(0), format_bytes(1_536), format_bytes(5 << 20)], ["0 B", "1.5 KiB", "5.0 MiB"]);
}
