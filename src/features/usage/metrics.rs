//! The metrics of prefixes. Each scrape creates them from a report, so no series outlives its prefix.

use prometheus::{Encoder as _, GaugeVec, IntCounterVec, Opts, Registry, TextEncoder};

use super::monitor::{Sizes, UsageReport};
use crate::store::usage::{Usage, name_text};

/// Label of all prefixes without a series of their own.
const OTHER: &str = "(other)";

/// Without `has_names`, all prefixes share one series, so that their alerts still fire.
pub(super) fn render(report: &UsageReport, has_names: bool) -> Result<Vec<u8>, prometheus::Error> {
    let Sizes { sample, forecast, used_ratios, .. } = &report.sizes;
    let label = |group: &[u8]| match group {
        [] => "(no folder)".into(),
        _ if has_names => name_text(group),
        _ => "(hidden)".to_owned(),
    };
    let quota_label = |prefix: &[u8]| if prefix.is_empty() { "(all keys)".into() } else { label(prefix) };
    let registry = Registry::new();
    let gauges = |name: &str, help: &str| -> Result<GaugeVec, prometheus::Error> {
        let gauges = GaugeVec::new(Opts::new(name, help), &["prefix"])?;
        registry.register(Box::new(gauges.clone()))?;
        Ok(gauges)
    };

    let sizes = [
        gauges("revgate_prefix_keys", "Number of keys with the prefix.")?,
        gauges("revgate_prefix_bytes", "Size of the names and values of the keys with the prefix.")?,
        gauges("revgate_prefix_history_bytes", "Size of the replaced and deleted versions of keys with the prefix.")?,
        gauges("revgate_prefix_growth_bytes_per_second", "Growth of the prefix over the last minute.")?,
    ];
    let groups = sample.groups.iter().zip(&forecast.rates).map(|((name, usage), rate)| (label(name), *usage, *rate));
    let other = (OTHER.into(), sample.other, forecast.total_rate - forecast.rates.iter().sum::<f64>());
    for (name, Usage { keys, bytes, history_bytes }, rate) in groups.chain([other]) {
        let values = [keys as f64, bytes as f64, history_bytes as f64, rate.round()];
        sizes.iter().zip(values).for_each(|(gauges, value)| gauges.with_label_values(&[&name]).add(value));
    }

    let writes = gauges("revgate_prefix_writes_per_second", "Recent changes of keys with the prefix.")?;
    let written = gauges("revgate_prefix_written_bytes_per_second", "Size of the recent changes with the prefix.")?;
    let is_listed = |group: &[u8]| sample.groups.iter().any(|(name, _)| name == group);
    let writers = report.activity.writers().into_iter();
    let writers = writers.map(|row| (if is_listed(row.group) { label(row.group) } else { OTHER.into() }, row.counts));
    let idle = sample.groups.iter().map(|(name, _)| (label(name), Default::default()));
    for (name, counts) in writers.chain(idle).chain([(OTHER.into(), report.activity.other)]) {
        writes.with_label_values(&[&name]).add(counts.writes as f64 / report.window.as_secs_f64());
        written.with_label_values(&[&name]).add(counts.bytes as f64 / report.window.as_secs_f64());
    }

    let help = "Time until the store is full at the present growth. The label names the fastest growing prefix.";
    let full_in = gauges("revgate_prefix_store_full_seconds", help)?;
    if let Some(((name, _), secs)) = forecast.growing.as_ref().zip(forecast.full_in_secs) {
        full_in.with_label_values(&[label(name)]).set(secs as f64);
    }
    let ratios = gauges("revgate_prefix_quota_used_ratio", "Used share of the keys or bytes that a quota allows.")?;
    // Of two quotas for the same scope, the fuller one comes first.
    used_ratios.iter().rev().for_each(|(name, ratio)| ratios.with_label_values(&[quota_label(name)]).set(*ratio));

    let options = Opts::new("revgate_prefix_quota_violations_total", "Writes beyond the quota of the prefix.");
    let violations = IntCounterVec::new(options, &["prefix", "action"])?;
    registry.register(Box::new(violations.clone()))?;
    for ((prefix, report_only), count) in &report.violations {
        let action = if *report_only { "reported" } else { "refused" };
        violations
            .with_label_values(&[prefix.as_deref().map_or(OTHER.into(), quota_label), action.into()])
            .inc_by(*count);
    }

    let mut text = Vec::new();
    TextEncoder::new().encode(&registry.gather(), &mut text)?;
    Ok(text)
}
