//! Diagnosis of a member: derives findings from a report, each with evidence and advice.
//!
//! All functions depend only on the report. Each finding has one cause. Findings that another finding explains are
//! omitted. The limits are the values at which clients start to notice a problem.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::pipeline::PipelineReport;
use crate::{
    base::{
        input::{format_bytes, format_duration},
        metrics::{Recent, Stage},
        sort,
    },
    store::mvcc::{CompactionPhase, ReadKind},
};

/// A step that takes at least this long is stuck. The request timeout is the sum of this time and two election
/// timeouts.
const STUCK_MIN: Duration = Duration::from_secs(5);
/// Log syncs that take at least this long are slow. The limit is the default heartbeat interval, because a leader with
/// slower syncs misses its own heartbeats.
const FSYNC_SLOW_MIN: Duration = Duration::from_millis(100);
/// Log syncs that take at least this long are critical. The limit is the default election timeout.
const FSYNC_VERY_SLOW_MIN: Duration = Duration::from_secs(1);
/// Commits of the backend file that take at least this long are slow. The alerts of etcd and revgate have the same
/// limit.
const COMMIT_SLOW_MIN: Duration = Duration::from_millis(250);
/// Applying a log entry is slow if it takes at least this long. All later entries have to wait for it. Log messages
/// about slow applies have the same limit by default.
const APPLY_SLOW_MIN: Duration = Duration::from_millis(100);
/// A step that needs neither the disk nor peers is slow if it takes at least this long. On an idle CPU, it takes less
/// than a millisecond.
const CPU_SLOW_MIN: Duration = Duration::from_millis(500);
/// Requests are refused if this many committed entries are not applied yet.
const APPLY_LAG_ENTRIES_MAX: u64 = 5_000;
/// A warning is reported if this many committed entries are not applied yet. A member that keeps up never has so many.
pub(super) const APPLY_LAG_ENTRIES_MIN: u64 = 1_000;
/// Writes wait for the disk if this many bytes of applied changes are not in the backend file yet.
const UNWRITTEN_CRITICAL_BYTES: u64 = 64 << 20;
/// A warning is reported if this many bytes of applied changes are not in the backend file yet.
const UNWRITTEN_BYTES_MIN: u64 = 32 << 20;
/// A warning is reported below this free disk space, in bytes. Six concurrent requests of the maximum size need more.
const DISK_FREE_BYTES_MIN: u64 = 16 << 20;
/// Used share of the quota that causes a warning, in percent.
const QUOTA_LOW_PERCENT: u128 = 80;
/// Used share of the quota that is critical, in percent.
const QUOTA_VERY_LOW_PERCENT: u128 = 95;
/// A watch that lags by at least this many revisions is far behind. The next compaction may cancel it.
const WATCH_LAG_REVISIONS_MIN: i64 = 10_000;
/// An open range read of at least this age is reported. By default, a compaction waits half as long for such a read.
const RANGE_OLD_MIN: Duration = Duration::from_secs(60);
/// An open snapshot or hash of at least this age is reported. A backup of a few gigabytes takes minutes and does no
/// harm.
const FILE_READ_OLD_MIN: Duration = Duration::from_secs(600);

/// Severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// Requests are refused or hang.
    Critical,
    /// Requests are slow, or the problem may become critical.
    Warning,
}

impl Severity {
    /// Returns the name of the severity in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Severity::Critical => "critical",
            Severity::Warning => "warning",
        }
    }
}

/// A detected problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    /// Severity of the problem.
    pub(crate) severity: Severity,
    /// Stable name of the problem, for programs.
    pub(crate) code: &'static str,
    /// Description of the problem in one sentence.
    pub(crate) sentence: String,
    /// Measurements that show the problem.
    pub(crate) evidence: Vec<String>,
    /// Advice on how to solve the problem.
    pub(crate) advice: &'static str,
}

fn critical(
    code: &'static str,
    sentence: impl Into<String>,
    evidence: impl Into<Vec<String>>,
    advice: &'static str,
) -> Finding {
    Finding { severity: Severity::Critical, code, sentence: sentence.into(), evidence: evidence.into(), advice }
}

fn warning(
    code: &'static str,
    sentence: impl Into<String>,
    evidence: impl Into<Vec<String>>,
    advice: &'static str,
) -> Finding {
    Finding { severity: Severity::Warning, ..critical(code, sentence, evidence, advice) }
}

impl Finding {
    fn critical_if(self, is_critical: bool) -> Finding {
        if is_critical { Finding { severity: Severity::Critical, ..self } } else { self }
    }
}

/// Returns all findings for a report, the most severe ones first.
pub(crate) fn diagnose(report: &PipelineReport) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        [corrupt(report), disk_full(report).or_else(|| disk_low(report)), no_leader(report)]
            .into_iter()
            .flatten()
            .collect();
    let stuck = stuck(report);
    if stuck.is_empty() {
        // A stuck step is slow as well, but is only reported as stuck.
        findings.extend([log_slow(report), apply_slow(report), cpu_busy(report)].into_iter().flatten());
    }
    findings.extend(stuck);
    let others = [
        commit_slow(report),
        follower_unreachable(report),
        replication_behind(report),
        apply_behind(report),
        file_behind(report),
        quota(report),
        watches(report),
        read_held(report),
    ];
    findings.extend(others.into_iter().flatten());
    sort::by_key(&mut findings, |finding| finding.severity);
    findings
}

fn corrupt(report: &PipelineReport) -> Option<Finding> {
    report.corrupt.then(|| {
        critical(
            "corrupt",
            "The CORRUPT alarm is raised: data is damaged or differs between members, and all writes are refused.",
            ["alarm CORRUPT".into()],
            "Start every member that is stopped, and keep all data directories. `revgate status` shows which members are \
             damaged. Then see docs/damage.md#no-intact-majority.",
        )
    })
}

fn disk_full(report: &PipelineReport) -> Option<Finding> {
    let shortage = report.storage.shortage.clone()?;
    // A member that is behind, or whose entries wait for a majority, may serve neither.
    let is_current = report.leader != 0 && report.missing_entries == 0 && report.indexes.lags()[0] == 0;
    let rest = if is_current { ", reads and deletes continue" } else { "" };
    Some(critical(
        "disk_full",
        format!("The disk is full: writes that add data are refused{rest}."),
        [shortage],
        "Enlarge the volume, remove other files from it, or delete keys and compact. Writes continue as soon as there is \
         space.",
    ))
}

fn disk_low(report: &PipelineReport) -> Option<Finding> {
    let free_bytes = report.member.disk_free_bytes.filter(|bytes| *bytes < DISK_FREE_BYTES_MIN)?;
    Some(warning(
        "disk_low",
        "The disk is almost full: writes that add data will soon be refused.",
        [format!("{} left for new data", format_bytes(free_bytes))],
        "Enlarge the volume, remove other files from it, or delete keys and compact.",
    ))
}

fn no_leader(report: &PipelineReport) -> Option<Finding> {
    (report.leader == 0).then(|| {
        critical(
            "no_leader",
            "This member knows no leader: writes and linearizable reads fail.",
            [format!("leader 0 in term {}", report.term), indexes(report)],
            "Check that the other members run and can be reached, and if this member is still replaying its log.",
        )
    })
}

/// Finds steps that have made no progress for too long. The running calls and the log indexes show if the cause is the
/// disk, replication or apply.
fn stuck(report: &PipelineReport) -> Vec<Finding> {
    let mut findings = hanging_calls(report);
    // A hanging call, a missing leader and a full disk all explain why writes wait.
    if findings.is_empty() && report.leader != 0 && report.storage.shortage.is_none() {
        findings.extend(report.oldest_write.filter(|age| *age >= STUCK_MIN).map(|age| waiting_write(report, age)));
    }
    findings
}

fn hanging_calls(report: &PipelineReport) -> Vec<Finding> {
    let hanging = |recent: Recent| recent.running.filter(|running| *running >= STUCK_MIN).map(format_duration);
    let log = [(Stage::WalWrite, "write"), (Stage::Fsync, "sync")].map(|(stage, call)| {
        let running = hanging(report.stage(stage))?;
        Some(critical(
            "log_stuck",
            format!("Writes are stuck in the disk: a {call} of the log has been running for {running}."),
            [format!("{} running for {running}", stage.name()), indexes(report), waiting(report)],
            "Check the disk of the log (--wal-dir, or the data directory): latency, queue, throttling, a volume that was \
             detached. Every write waits for this call, which has no timeout.",
        ))
    });
    let commit = hanging(report.backend_commit).map(|running| {
        critical(
            "backend_commit_stuck",
            format!("A commit of the backend file has been running for {running}: changes accumulate in memory."),
            [format!("backend commit running for {running}"), indexes(report), unwritten(report)],
            "Check the disk of the data directory. Writes continue until 64 MiB of changes are not in the file.",
        )
    });
    let apply = hanging(report.stage(Stage::Apply)).map(|running| {
        critical(
            "apply_stuck",
            format!("Writes are stuck in apply: one log entry has been applied for {running}."),
            [format!("apply running for {running}"), indexes(report), waiting(report)],
            "The writes are committed, so neither the disk nor the network is the cause. Look for a very large txn, a delete \
             of a very large range, or a busy CPU.",
        )
    });
    log.into_iter().chain([commit, apply]).flatten().collect()
}

/// Returns the finding for a write that waits although no sync and no apply is running. The log indexes show where the
/// write is stuck.
fn waiting_write(report: &PipelineReport, age: Duration) -> Finding {
    let (at, age) = (report.indexes, format_duration(age));
    let (code, sentence, advice) = if at.committed > at.applied {
        (
            "apply_stuck",
            format!("Writes are stuck in apply: committed entries have not been applied for {age}."),
            "The writes are committed, so neither the disk nor the network is the cause. Look for a busy CPU.",
        )
    } else if at.proposed > at.committed {
        (
            "replication_stuck",
            format!("Writes are stuck before apply: log entries have not been committed for {age}."),
            "No quorum has them in its log. Check the other members and the network between them. In a cluster with one \
             member, check the disk of the log: the log may wait for space or for its next segment.",
        )
    } else {
        (
            "proposals_stuck",
            format!("Writes wait to be proposed: the oldest has been waiting for {age}."),
            "They are in no log yet. Check if the leadership changes often, and look for a busy CPU.",
        )
    };
    critical(code, sentence, [indexes(report), waiting(report), "no sync and no apply is running".into()], advice)
}

fn log_slow(report: &PipelineReport) -> Option<Finding> {
    let recent = report.stage(Stage::Fsync);
    let finding = warning(
        "log_slow",
        format!("The disk is slow: log syncs took up to {} in the last minute.", format_duration(recent.max)),
        [last_minute("log sync", recent)],
        "Put the log on a disk of its own (--wal-dir) with guaranteed write performance. Every write waits for one sync, \
         which takes less than 10 ms on a suitable disk.",
    );
    (recent.p99 >= FSYNC_SLOW_MIN).then(|| finding.critical_if(recent.p99 >= FSYNC_VERY_SLOW_MIN))
}

fn commit_slow(report: &PipelineReport) -> Option<Finding> {
    let recent = report.backend_commit;
    let is_stuck = recent.running.is_some_and(|running| running >= STUCK_MIN);
    (recent.p99 >= COMMIT_SLOW_MIN && !is_stuck).then(|| {
        warning(
            "backend_commit_slow",
            format!("Commits of the backend file are slow: up to {} in the last minute.", format_duration(recent.max)),
            [last_minute("backend commit", recent), unwritten(report)],
            "No request waits for them, but memory grows, and a start after a crash takes longer. Use a faster disk, or move \
             other load away from it.",
        )
    })
}

fn apply_slow(report: &PipelineReport) -> Option<Finding> {
    let recent = report.stage(Stage::Apply);
    (recent.p99 >= APPLY_SLOW_MIN).then(|| {
        warning(
            "apply_slow",
            format!("Applying is slow: a log entry took up to {} in the last minute.", format_duration(recent.max)),
            [last_minute("apply", recent), indexes(report)],
            "Send smaller txns, and delete smaller ranges: all other requests wait for each of them. The dashboard shows the \
             apply time by operation.",
        )
    })
}

/// Finds slow steps that wait neither for the disk nor for peers. They must be waiting for the CPU.
fn cpu_busy(report: &PipelineReport) -> Option<Finding> {
    // An entry waits until the previous one is applied. Slow applies therefore explain this wait.
    let waits_for_apply = report.stage(Stage::Apply).p99 >= APPLY_SLOW_MIN;
    let evidence: Vec<String> = [Stage::CommitToApply, Stage::Notify, Stage::Respond]
        .into_iter()
        .filter(|stage| *stage != Stage::CommitToApply || !waits_for_apply)
        .map(|stage| (stage, report.stage(stage)))
        .filter(|(_, recent)| recent.p99 >= CPU_SLOW_MIN)
        .map(|(stage, recent)| last_minute(stage.name(), recent))
        .collect();
    (!evidence.is_empty()).then(|| {
        warning(
            "processor_short",
            "The CPU is busy: steps of a write that need no disk took long in the last minute.",
            evidence,
            "Give the member more CPU time, or reduce its load: large ranges, compression, many watches of the same keys.",
        )
    })
}

fn follower_unreachable(report: &PipelineReport) -> Option<Finding> {
    let unreachable = report.followers.iter().filter(|follower| !follower.is_reachable);
    let ids: Vec<String> = unreachable.map(|follower| format!("{:x}", follower.id)).collect();
    (!ids.is_empty()).then(|| {
        warning(
            "follower_unreachable",
            format!("The leader gets no response from {} of its {} followers.", ids.len(), report.followers.len()),
            [format!("no response from {}", ids.join(", "))],
            "Check that these members run, that their disks work, and that their peer URLs can be reached. Do not stop \
             another member in the meantime.",
        )
    })
}

fn replication_behind(report: &PipelineReport) -> Option<Finding> {
    let reachable = report.followers.iter().filter(|follower| follower.is_reachable);
    let lags = reachable.filter_map(|follower| Some((report.lag_of(follower)?, format!("member {:x}", follower.id))));
    let (lag, member) = lags.chain([(report.missing_entries, "this member".to_owned())]).max()?;
    (lag >= APPLY_LAG_ENTRIES_MIN).then(|| {
        warning(
            "replication_behind",
            format!("Replication is behind: {member} has not received {lag} committed log entries."),
            [indexes(report)],
            "After a restart, wait until the member has caught up. Otherwise, check its disk and its network.",
        )
    })
}

fn apply_behind(report: &PipelineReport) -> Option<Finding> {
    let [_, lag, _] = report.indexes.lags();
    (lag >= APPLY_LAG_ENTRIES_MIN).then(|| {
        warning(
            "apply_behind",
            format!("Applying is behind: {lag} log entries are committed and not applied."),
            [indexes(report), last_minute("apply", report.stage(Stage::Apply))],
            "After a restart, wait until the log is replayed. Otherwise, send smaller txns, or give the member more CPU time.",
        )
        .critical_if(lag >= APPLY_LAG_ENTRIES_MAX)
    })
}

fn file_behind(report: &PipelineReport) -> Option<Finding> {
    let bytes = report.storage.unwritten_bytes;
    (bytes >= UNWRITTEN_BYTES_MIN).then(|| {
        warning(
            "backend_behind",
            format!("The backend file is behind: {} of applied changes are not in it.", format_bytes(bytes)),
            [unwritten(report), last_minute("backend commit", report.backend_commit)],
            "At 64 MiB, writes wait for the disk. Use a faster disk, or send fewer and smaller writes.",
        )
        .critical_if(bytes >= UNWRITTEN_CRITICAL_BYTES)
    })
}

fn quota(report: &PipelineReport) -> Option<Finding> {
    let storage = &report.storage;
    let used = match storage.quota_bytes {
        Some(quota) => format!("{} of {} used", format_bytes(storage.used_bytes), format_bytes(quota)),
        None => format!("{} used, no quota", format_bytes(storage.used_bytes)),
    };
    let advice = "Delete keys that are not needed, and compact to a recent revision. Below 90 % of the quota, the alarm is \
                  disarmed automatically. `revgate inspect` shows the largest keys and prefixes of a snapshot. If all data is \
                  needed, raise --quota-backend-bytes.";
    if storage.nospace && storage.quota_bytes.is_none_or(|quota| storage.used_bytes < quota / 2) {
        let sentence =
            "The NOSPACE alarm is raised, and writes that add data are refused, although the quota has space.";
        let advice = "Look at the member that has raised the alarm: its memory for keys may be full, or its quota lower. \
                      Delete keys and compact, or raise that limit. See docs/server.md#memory.";
        return Some(critical("quota_full", sentence, ["alarm NOSPACE".into(), used], advice));
    }
    if storage.nospace {
        let sentence = "The quota is full: the NOSPACE alarm is raised, and writes that add data are refused.";
        return Some(critical("quota_full", sentence, ["alarm NOSPACE".into(), used], advice));
    }
    let percent = u128::from(storage.used_bytes) * 100 / u128::from(storage.quota_bytes?.max(1));
    (percent >= QUOTA_LOW_PERCENT).then(|| {
        warning("quota_low", format!("The quota is nearly full: {percent} % are used."), [used], advice)
            .critical_if(percent >= QUOTA_VERY_LOW_PERCENT)
    })
}

fn watches(report: &PipelineReport) -> Option<Finding> {
    let Some(watches) = &report.watches else {
        return Some(critical(
            "watches_stuck",
            "The watch thread does not respond: watches receive no events.",
            ["no report of the watch streams".into()],
            "Save a stack trace of the process, then restart it. Watches continue where they stopped.",
        ));
    };
    let behind = watches.streams.iter().filter(|stream| stream.lag_revisions >= WATCH_LAG_REVISIONS_MIN);
    let evidence: Vec<String> = behind
        .map(|stream| {
            let peer = stream.client.peer.map_or_else(|| "the member itself".into(), |peer| peer.to_string());
            let queued = format_bytes(stream.queued_bytes as u64);
            format!("stream {} of {peer}: {} revisions behind, {queued} queued", stream.number, stream.lag_revisions)
        })
        .collect();
    (!evidence.is_empty()).then(|| {
        warning(
            "watches_behind",
            "Watches are far behind: their clients read too slowly, or have just started at an old revision. A compaction may \
             cancel these watches.",
            evidence,
            "Fix or stop these clients; /debug/watchers lists all streams. They do not slow down other clients.",
        )
    })
}

fn read_held(report: &PipelineReport) -> Option<Finding> {
    let age_min = |kind: &ReadKind| match kind {
        ReadKind::Range => RANGE_OLD_MIN,
        ReadKind::File => FILE_READ_OLD_MIN,
    };
    let oldest = report.open_reads.oldest.iter().find(|read| read.age >= age_min(&read.kind))?;
    let (kept, read) = match oldest.kind {
        ReadKind::Range => ("history", "a range that its client does not read to the end"),
        ReadKind::File => ("pages of the file", "a snapshot or a hash"),
    };
    let age = format_duration(oldest.age);
    let mut evidence = vec![
        format!("{read}, open for {age}, at revision {}", oldest.revision),
        format!("{} reads are open, the store is at revision {}", report.open_reads.total, report.revision),
    ];
    if let Some(compaction) = report.compaction.filter(|compaction| compaction.phase == CompactionPhase::Reads) {
        let (target, age) = (compaction.target_revision, format_duration(compaction.age));
        evidence.push(format!("the compaction to revision {target} has been waiting for reads for {age}"));
    }
    if report.reclaim.is_some_and(|reclaim| reclaim.is_blocked) {
        evidence.push("open reads prevent the file from shrinking".into());
    }
    Some(warning(
        "read_held",
        format!("A read has been open for {age}: it keeps {kept}."),
        evidence,
        "Find the client, and let it continue or stop it. Compactions abort ranges after --compaction-reads-wait. A snapshot \
         releases its pages when it ends.",
    ))
}

fn indexes(report: &PipelineReport) -> String {
    let at = report.indexes;
    let [uncommitted, unapplied, _] = at.lags();
    format!(
        "proposed {}, committed {} ({uncommitted} behind), applied {} ({unapplied} behind)",
        at.proposed, at.committed, at.applied
    )
}

fn waiting(report: &PipelineReport) -> String {
    let oldest = report.oldest_write.map(|age| format!(", the oldest for {}", format_duration(age)));
    format!("{} writes wait{}", report.pending, oldest.unwrap_or_default())
}

fn unwritten(report: &PipelineReport) -> String {
    let [.., entries] = report.indexes.lags();
    format!("{} applied and not in the file, {entries} entries", format_bytes(report.storage.unwritten_bytes))
}

fn last_minute(step: &str, recent: Recent) -> String {
    let [p50, p99, max] = [recent.p50, recent.p99, recent.max].map(format_duration);
    format!("{step} in the last minute: {}, half within {p50}, 99 % within {p99}, at most {max}", recent.count)
}
