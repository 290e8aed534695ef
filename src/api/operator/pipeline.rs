//! `GET /debug/pipeline`: the progress of writes through the member, problems that were found, and how to solve them.
//!
//! The verdict and the findings cover the whole cluster.
//!
//! The response is JSON, or text with `?format=text` or `Accept: text/plain`. It contains addresses of clients, so it
//! requires the role `root` if authentication is enabled. The module `service` interprets the figures; this module only
//! formats them.

use std::{collections::BTreeMap, sync::Arc};

use axum::{
    Json,
    extract::{RawQuery, State},
    response::{IntoResponse as _, Response},
};
use hyper::{HeaderMap, StatusCode, header::ACCEPT};
use serde::Serialize;

use super::{cluster::ClusterJson, debug::peer, memory::MemoryJson, values};
use crate::{
    api::{codec::reply, connection::state::Api, operator::observer::Observer},
    base::{
        error::ApiError,
        input::{format_bytes, format_duration},
        metrics::Recent,
    },
    service::{ClusterFinding, ClusterView, PipelineReport, StorageUsage},
    store::mvcc::{CompactionPhase, CompactionProgress, ReadKind, ReclaimStatus},
};

/// Responds to `GET /debug/pipeline`.
pub(super) async fn pipeline(
    State(api): State<Arc<Api>>,
    observer: Observer,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (report, view) = observer.cluster().await?;
    let findings = view.findings(false);
    let memory = MemoryJson::of(api.services.status.measure_memory());
    if wants_text(&query.unwrap_or_default(), &headers) {
        return Ok(reply::text(StatusCode::OK, text(&report, &view, &findings, &memory)));
    }
    Ok(Json(json(&report, &view, &findings, &memory)).into_response())
}

/// Returns true if the client wants text. The format in the query takes precedence over the `Accept` header.
fn wants_text(query: &str, headers: &HeaderMap) -> bool {
    match values(query, "format").first() {
        Some(format) => format == "text",
        None => headers.get(ACCEPT).is_some_and(|accepted| accepted.as_bytes().starts_with(b"text/plain")),
    }
}

/// Returns the report as JSON. Durations are in seconds.
fn json(
    report: &PipelineReport,
    view: &ClusterView,
    findings: &[ClusterFinding],
    memory: &MemoryJson,
) -> impl Serialize {
    let [uncommitted, unapplied, unwritten] = report.indexes.lags();
    let durations = named_durations(report).into_iter().map(|(name, recent)| (name, recent_json(recent)));
    object! {
        verdict: view.verdict(findings),
        findings: Vec::from_iter(findings.iter().map(ClusterFinding::to_json)),
        member: object! {
            name: &report.member.name,
            version: env!("CARGO_PKG_VERSION"),
            uptime_seconds: report.member.uptime.as_secs(),
            puts_total: report.member.puts,
            ranges_total: report.member.ranges,
            disk_free_bytes: report.member.disk_free_bytes,
        },
        cluster: ClusterJson::of(view),
        // A string, like all ids in the API, because JSON numbers can lose some of the 64 bits.
        leader: report.leader.to_string(),
        is_leader: report.is_leader,
        term: report.term,
        proposed_index: report.indexes.proposed,
        committed_index: report.indexes.committed,
        applied_index: report.indexes.applied,
        written_index: report.indexes.written,
        missing_entries: report.known_missing_entries(),
        followers: Vec::from_iter(report.followers.iter().map(|follower| object! {
            id: follower.id.to_string(),
            matched_index: Some(follower.matched).filter(|index| *index > 0),
            is_reachable: follower.is_reachable,
        })),
        uncommitted_entries: uncommitted,
        unapplied_entries: unapplied,
        unwritten_entries: unwritten,
        pending_writes: report.pending,
        oldest_write_seconds: report.oldest_write.map(|age| age.as_secs_f64()),
        revision: report.revision,
        compact_revision: report.compact_revision,
        last_minute: BTreeMap::from_iter(durations),
        room: object! {
            used_bytes: report.storage.used_bytes,
            quota_bytes: report.storage.quota_bytes,
            unwritten_bytes: report.storage.unwritten_bytes,
            nospace: report.storage.nospace,
            shortage: &report.storage.shortage,
        },
        memory: memory,
        watches: report.watches.as_ref().map(|watches| object! {
            streams_total: watches.streams_total,
            streams: Vec::from_iter(watches.streams.iter().map(|stream| object! {
                stream: stream.number,
                peer: peer(stream),
                watches: stream.watches,
                lagging: stream.lagging,
                lag_revisions: stream.lag_revisions,
                queued_bytes: stream.queued_bytes,
            })),
        }),
        open_reads: object! {
            total: report.open_reads.total,
            oldest: Vec::from_iter(report.open_reads.oldest.iter().map(|read| object! {
                kind: read_kind(read.kind),
                revision: read.revision,
                age_seconds: read.age.as_secs_f64(),
            })),
        },
        compaction: report.compaction.map(|compaction| object! {
            phase: phase(compaction.phase),
            done_revision: compaction.done_revision,
            target_revision: compaction.target_revision,
            waiting: compaction.waiting,
            age_seconds: compaction.age.as_secs_f64(),
        }),
        reclaim: report.reclaim.map(|reclaim| object! {
            is_asked: reclaim.is_requested,
            is_held: reclaim.is_blocked,
            pages_moved: reclaim.pages_moved,
            given_back_bytes: reclaim.reclaimed_bytes,
            age_seconds: reclaim.age.as_secs_f64(),
        }),
    }
}

fn recent_json(recent: Recent) -> impl Serialize {
    object! {
        count: recent.count,
        p50_seconds: recent.p50.as_secs_f64(),
        p90_seconds: recent.p90.as_secs_f64(),
        p99_seconds: recent.p99.as_secs_f64(),
        max_seconds: recent.max.as_secs_f64(),
        running_seconds: recent.running.map(|time| time.as_secs_f64()),
    }
}

fn named_durations(report: &PipelineReport) -> Vec<(&'static str, Recent)> {
    let stages = report.stages.iter().map(|(stage, recent)| (stage.name(), *recent));
    stages.chain([("backend_commit", report.backend_commit)]).collect()
}

fn read_kind(kind: ReadKind) -> &'static str {
    match kind {
        ReadKind::Range => "range",
        ReadKind::File => "file",
    }
}

fn phase(phase: CompactionPhase) -> &'static str {
    match phase {
        CompactionPhase::Reads => "waits for reads",
        CompactionPhase::Index => "index",
        CompactionPhase::File => "file",
    }
}

fn replication_text(report: &PipelineReport) -> String {
    let behind =
        |lag: Option<u64>| lag.map_or_else(|| "has an unknown lag".to_owned(), |lag| format!("is {lag} behind"));
    let followers = report.followers.iter().map(|follower| {
        let state = if follower.is_reachable { "" } else { ", unreachable" };
        format!("; {:x} {}{state}", follower.id, behind(report.lag_of(follower)))
    });
    format!("this member {}{}", behind(report.known_missing_entries()), followers.collect::<String>())
}

fn text(report: &PipelineReport, view: &ClusterView, findings: &[ClusterFinding], memory: &MemoryJson) -> String {
    let mut text = format!("{}\n", view.verdict(findings));
    text.extend(view.following.iter().map(|summary| format!("{summary}\n")));
    for finding in findings {
        text += &format!("\n{}: {}\n", finding.severity.name(), finding.sentence);
        finding.evidence.iter().for_each(|line| text += &format!("    {line}\n"));
        text += &format!("    What to do: {}\n", finding.advice);
    }
    let at = report.indexes;
    let [uncommitted, unapplied, unwritten] = report.indexes.lags();
    let leader = match report.leader {
        0 => "none".to_owned(),
        _ if report.is_leader => "this member".to_owned(),
        other => format!("{other:x}"),
    };
    let oldest = report.oldest_write.map_or_else(|| "none".to_owned(), format_duration);
    let facts = [
        ("leader", format!("{leader}, in term {}", report.term)),
        ("log", format!("proposed {}, committed {} ({uncommitted} behind)", at.proposed, at.committed)),
        ("replication", replication_text(report)),
        ("applied", format!("{} ({unapplied} behind), in the file {} ({unwritten} behind)", at.applied, at.written)),
        ("writes waiting", format!("{}, the oldest in the log for: {oldest}", report.pending)),
        ("revision", format!("{}, compacted to {}", report.revision, report.compact_revision)),
        ("room", storage_text(&report.storage)),
        ("memory", memory.to_string()),
        ("open reads", reads_text(report)),
        ("compaction", report.compaction.map_or_else(|| "none".into(), compaction_text)),
        ("giving back room", report.reclaim.map_or_else(|| "no".into(), reclaim_text)),
        ("watch streams", watches_text(report)),
    ];
    text.push('\n');
    facts.iter().for_each(|(name, fact)| text += &format!("{name:<17} {fact}\n"));
    text += &format!(
        "\n{:<17} {:>8} {:>9} {:>9} {:>9} {:>9} {:>9}\n",
        "last minute", "count", "p50", "p90", "p99", "max", "running"
    );
    for (name, Recent { count, p50, p90, p99, max, running }) in named_durations(report) {
        let [p50, p90, p99, max] =
            [p50, p90, p99, max].map(|time| if count == 0 { "-".to_owned() } else { format_duration(time) });
        let running = running.map_or_else(|| "-".to_owned(), format_duration);
        text += &format!("{name:<17} {count:>8} {p50:>9} {p90:>9} {p99:>9} {max:>9} {running:>9}\n");
    }
    text
}

fn storage_text(storage: &StorageUsage) -> String {
    let quota =
        storage.quota_bytes.map_or_else(|| "no quota".to_owned(), |quota| format!("quota {}", format_bytes(quota)));
    let alarm = if storage.nospace { ", NOSPACE" } else { "" };
    let shortage = if storage.shortage.is_some() { ", the disk is full" } else { "" };
    let (used, unwritten) = (format_bytes(storage.used_bytes), format_bytes(storage.unwritten_bytes));
    format!("{used} used, {quota}{alarm}{shortage}; {unwritten} not in the file yet")
}

fn reads_text(report: &PipelineReport) -> String {
    let oldest = report.open_reads.oldest.iter();
    let oldest = oldest.map(|read| {
        format!("; {} at revision {} for {}", read_kind(read.kind), read.revision, format_duration(read.age))
    });
    format!("{}{}", report.open_reads.total, oldest.collect::<String>())
}

fn compaction_text(compaction: CompactionProgress) -> String {
    let CompactionProgress { done_revision, target_revision, waiting, age, .. } = compaction;
    let (phase, age) = (phase(compaction.phase), format_duration(age));
    format!("to revision {target_revision}, at {done_revision} ({phase}), for {age}; {waiting} waiting")
}

fn reclaim_text(reclaim: ReclaimStatus) -> String {
    let why = if reclaim.is_requested { "asked for" } else { "by itself" };
    let blocked = if reclaim.is_blocked { ", blocked by open reads" } else { "" };
    let reclaimed = format_bytes(reclaim.reclaimed_bytes);
    format!(
        "{why}, for {}: {} pages moved, {reclaimed} reclaimed{blocked}",
        format_duration(reclaim.age),
        reclaim.pages_moved
    )
}

fn watches_text(report: &PipelineReport) -> String {
    let Some(watches) = &report.watches else { return "the watch thread does not respond".into() };
    let lagging = watches.streams.iter().filter(|stream| stream.lag_revisions > 0);
    let lagging = lagging.map(|stream| {
        let (peer, queued) = (peer(stream), format_bytes(stream.queued_bytes as u64));
        format!("; {} of {peer}: {} revisions behind, {queued} waiting", stream.number, stream.lag_revisions)
    });
    format!("{}{}", watches.streams_total, lagging.collect::<String>())
}
