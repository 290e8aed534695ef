//! The report of a member on itself.
//!
//! A report contains ages instead of times, so that the clocks of the members need not agree. Its texts and lists are
//! limited, so that it does not delay heartbeats, and contain no control characters.

use std::time::Duration;

use prometheus::{IntGauge, core::Collector as _};
use tokio::time::Instant;

use super::text::one_line;
use crate::{
    base::{
        proto::peerpb::{self as pb, member_report as part},
        sort,
    },
    cluster::node::{Core, space_rule::Limit},
    features::{Features, repair::DamageReport},
    service::{Severity, diagnose, health::pipeline::PipelineReport},
    store::space::Fullness,
};

/// Maximum number of items in a list of a report.
pub(super) const ITEMS_MAX: usize = 20;
/// Maximum number of followers in a report.
const FOLLOWERS_MAX: usize = 256;
/// Maximum number of bytes that a report shows of a key.
const REPORTED_KEY_BYTES_MAX: usize = 200;
/// Time without a chunk after which a snapshot no longer counts as being received.
const CHUNK_AGE_MAX: Duration = Duration::from_secs(60);

/// Progress of the last snapshot that a leader has sent to this member.
#[derive(Clone, Copy, Debug)]
pub(super) struct IncomingSnapshot {
    /// Index of the last log entry that the snapshot contains.
    index: u64,
    progress: part::Snapshot,
    last_chunk_at: Instant,
}

impl IncomingSnapshot {
    pub(super) fn after(chunk: &pb::SnapshotChunk) -> IncomingSnapshot {
        let received_bytes = chunk.offset.saturating_add(chunk.data.len() as u64);
        IncomingSnapshot {
            index: chunk.position.unwrap_or_default().index,
            progress: part::Snapshot { received_bytes, total_bytes: chunk.total_bytes.max(received_bytes) },
            last_chunk_at: Instant::now(),
        }
    }
}

/// Returns the report of this member.
pub(super) fn create(
    core: &Core,
    features: &Features,
    details: &PipelineReport,
    snapshot: Option<IncomingSnapshot>,
) -> pb::MemberReport {
    let metrics = &core.metrics;
    let now_secs = i64::try_from(core.clock().unix_time().as_secs()).unwrap_or(i64::MAX);
    let age = |at: &IntGauge| (at.get() > 0).then(|| u64::try_from(now_secs - at.get()).unwrap_or(0));
    let followers = details.followers.iter().map(|follower| part::Follower {
        id: follower.id,
        matched: follower.matched,
        is_reachable: follower.is_reachable,
    });
    let mut lasting = details.clone();
    if !details.storage.nospace {
        lasting.storage.used_bytes = core.lasting_bytes(Limit::Quota, details.storage.used_bytes);
    }
    let findings = diagnose(&lasting).into_iter().map(|finding| part::Finding {
        is_critical: finding.severity == Severity::Critical,
        code: finding.code.into(),
        sentence: finding.sentence,
        evidence: finding.evidence,
        advice: finding.advice.into(),
    });
    let expiries = metrics.certificate_expiry.collect();
    let certificates = expiries.iter().flat_map(|family| family.get_metric()).map(|series| part::Certificate {
        name: series.get_label().iter().map(|label| label.value()).collect(),
        remaining_secs: (series.get_gauge().get_value() as i64).saturating_sub(now_secs),
    });
    let mut certificates: Vec<_> = certificates.collect();
    sort::by(&mut certificates, |a, b| a.name.cmp(&b.name));
    let snapshot = snapshot.filter(|snapshot| {
        let is_refused = core.consensus.space().fullness() >= Fullness::Behind;
        !is_refused && snapshot.index > details.indexes.applied && snapshot.last_chunk_at.elapsed() < CHUNK_AGE_MAX
    });
    bounded(pb::MemberReport {
        name: core.settings.name.clone(),
        version: crate::base::version::WITH_BUILD.into(),
        uptime_secs: details.member.uptime.as_secs(),
        leader: details.leader,
        term: details.term,
        committed: details.indexes.committed,
        applied: details.indexes.applied,
        missing_entries: details.missing_entries,
        followers: followers.collect(),
        size_bytes: u64::try_from(metrics.db_total_size.get()).unwrap_or(0),
        scrub_interval_secs: u64::try_from(metrics.scrub_interval.get()).unwrap_or(0),
        scrub_progress: metrics.scrub_progress.get(),
        scrub_age_secs: age(&metrics.scrub_completed),
        agreement_age_secs: age(&metrics.state_agreed),
        repair_age_secs: age(&metrics.repair_started),
        is_repairing: metrics.repairing.get() != 0,
        damage: features.repair.damage().map(damage),
        snapshot: snapshot.map(|snapshot| snapshot.progress),
        certificates,
        findings: findings.collect(),
        has_backup: metrics.backup_enabled.get() != 0,
    })
}

pub(super) fn damage(DamageReport { what, advice, keys, keys_total, is_quarantined }: DamageReport) -> part::Damage {
    let keys = keys.iter().take(ITEMS_MAX).map(|key| match key.get(..REPORTED_KEY_BYTES_MAX) {
        Some(start) if key.len() > REPORTED_KEY_BYTES_MAX => {
            format!("{}... ({} bytes)", start.escape_ascii(), key.len())
        }
        _ => key.escape_ascii().to_string(),
    });
    part::Damage { what, advice, keys: keys.collect(), keys_total, is_quarantined }
}

/// Returns a report within the limits.
pub(super) fn bounded(mut report: pb::MemberReport) -> pb::MemberReport {
    report.followers.truncate(FOLLOWERS_MAX);
    report.certificates.truncate(ITEMS_MAX);
    report.findings.truncate(ITEMS_MAX);
    report.scrub_progress = if report.scrub_progress.is_nan() { 0.0 } else { report.scrub_progress.clamp(0.0, 1.0) };
    let mut texts = vec![&mut report.name, &mut report.version];
    texts.extend(report.certificates.iter_mut().map(|certificate| &mut certificate.name));
    for part::Finding { code, sentence, evidence, advice, .. } in &mut report.findings {
        evidence.truncate(ITEMS_MAX);
        texts.extend([code, sentence, advice].into_iter().chain(evidence));
    }
    if let Some(part::Damage { what, advice, keys, .. }) = &mut report.damage {
        keys.truncate(ITEMS_MAX);
        texts.extend([what, advice].into_iter().chain(keys));
    }
    for text in texts {
        *text = one_line(text);
    }
    report
}
