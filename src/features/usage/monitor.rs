//! Samples sizes, writes and quotas in the background, for reports, metrics and findings.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{
    growth::{Forecast, Growth, Sample},
    retention::{RETENTION_CODE, Retention},
    scan::{self, Largest, SCOPES_MAX, for_any_key},
};
use crate::{
    base::{
        input::{format_age, format_bytes},
        proto::{etcdserverpb::AlarmType, peerpb::member_report::Finding, profile::MemberCheck},
        sort,
        sync::Mutex,
    },
    cluster::node::{Core, WorkKind, space_rule::Limit},
    features::Health,
    store::{
        mvcc::Store,
        usage::{Activity, PREFIX_BYTES_MAX, Scope, Usage},
    },
};

/// Time between two samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// Pause for each scope that a sample has read. It keeps the samples below 1 % of a processor.
const PAUSE_PER_SCOPE: Duration = Duration::from_micros(150);
/// Number of complete intervals in a report on writes.
const INTERVALS_KEPT: usize = 3;
/// Maximum number of groups, and of quotas, that have metrics of their own.
const LISTED_MAX: usize = 200;
/// A member that is this many entries behind grows faster than the store.
const CATCH_UP_ENTRIES_MIN: u64 = 1_000;
/// Time for which a violation of a quota is a finding, and the shortest time between two log lines about one quota.
const VIOLATION_AGE_MAX: Duration = Duration::from_secs(60);
/// A store that is full within these times is a warning, or critical, in seconds.
const FULL_WARNING_SECS: u64 = 6 * 3_600;
const FULL_CRITICAL_SECS: u64 = 3_600;
/// A finding looks at most this many times as far ahead as the growth has lasted. Most bursts end sooner.
const EXTRAPOLATION_MAX: u64 = 60;

/// Used shares of the memory for keys that are a warning, or critical, in percent.
const MEMORY_WARNING_PERCENT: u64 = 80;
const MEMORY_CRITICAL_PERCENT: u64 = 95;

/// The results of the last samples.
#[derive(Debug)]
pub(crate) struct Monitor {
    writes: Mutex<Writes>,
    sizes: Mutex<Sizes>,
    pub(crate) retention: Retention,
}

#[derive(Debug)]
struct Writes {
    /// The complete intervals, each with its start.
    intervals: VecDeque<(Instant, Activity)>,
    current_since: Instant,
    /// Numbers of violations by the prefix of the quota, and `report_only`. `None` stands for all further quotas.
    violations: BTreeMap<(Option<Bytes>, bool), u64>,
    /// The recent violations, by the prefix of the quota.
    recent: BTreeMap<Bytes, RecentViolation>,
}

#[derive(Debug)]
struct RecentViolation {
    description: String,
    at: Instant,
    logged_at: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Sizes {
    pub(crate) sample: Sample,
    pub(crate) forecast: Forecast,
    /// True if the disk is full before the quota.
    is_disk_first: bool,
    /// The fullest scopes of quotas, with the used share.
    pub(super) used_ratios: Vec<(Bytes, f64)>,
}

/// Writes, sizes and growth.
#[derive(Debug)]
pub(crate) struct UsageReport {
    /// Time that the activity covers.
    pub(crate) window: Duration,
    pub(crate) activity: Activity,
    pub(crate) used_bytes: u64,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) sizes: Sizes,
    pub(super) violations: BTreeMap<(Option<Bytes>, bool), u64>,
}

impl Default for Monitor {
    fn default() -> Monitor {
        let (intervals, violations, recent) = Default::default();
        let writes = Writes { intervals, current_since: Instant::now(), violations, recent };
        Monitor { writes: Mutex::new(writes), sizes: Mutex::default(), retention: Retention::default() }
    }
}

impl Monitor {
    pub(super) fn report(&self, core: &Core) -> UsageReport {
        self.collect_violations(core);
        let (store, writes) = (core.figures(), self.writes.lock());
        let mut activity = Activity::default();
        writes.intervals.iter().for_each(|(_, interval)| activity.merge(interval));
        activity.merge(&store.activity());
        UsageReport {
            // A rate over the first moments would exaggerate single writes.
            window: writes.intervals.front().map_or(writes.current_since, |(since, _)| *since).elapsed().max(INTERVAL),
            activity,
            used_bytes: store.used_bytes(),
            quota_bytes: core.quota.bytes_max,
            sizes: self.sizes.lock().clone(),
            violations: writes.violations.clone(),
        }
    }

    pub(crate) fn check(&self, core: &Core, health: &mut Health) {
        self.collect_violations(core);
        // A store that is full already has a finding of its own.
        let is_full = core.alarms.is_raised(AlarmType::Nospace) || core.consensus.disk_full_reason().is_some();
        let filling = self.filling().filter(|_| !is_full);
        let evidence = Vec::from_iter(self.writes.lock().recent.values().map(|recent| recent.description.clone()));
        let exceeded = evidence.first().map(|first| Finding {
            is_critical: false,
            code: "quota_exceeded".into(),
            sentence: format!("Writes exceed the quota of a prefix: {first}."),
            evidence: evidence.clone(),
            advice:
                "Find the writer with `revgate top`. Delete keys, or raise the limit with `revgate quota set`. See \
                     docs/usage.md."
                    .into(),
        });
        health.findings.extend(filling.into_iter().chain(exceeded).chain(low_memory(core)));
        health.findings.extend(self.retention.finding(core));
        let result = match core.admit(WorkKind::StaleRead) {
            Ok(_) => Ok("no prefix fills the store, and no write exceeds a quota".into()),
            Err(_) => Err("the member reads no keys".into()),
        };
        health.checks.push(MemberCheck::new(
            "usage",
            &["store_filling", "quota_exceeded", "memory_low", RETENTION_CODE],
            result,
        ));
    }

    fn filling(&self) -> Option<Finding> {
        let Sizes { sample, forecast, is_disk_first, .. } = &*self.sizes.lock();
        let ((group, rate), secs) = forecast.growing.as_ref().zip(forecast.full_in_secs)?;
        let horizon_secs = FULL_WARNING_SECS.min(forecast.growing_for.as_secs() * EXTRAPOLATION_MAX);
        let name = crate::store::usage::name_text(group);
        let subject = if name.is_empty() { "The keys in no folder grow".into() } else { format!("'{name}' grows") };
        let limit = match (forecast.is_memory_first, is_disk_first) {
            (true, _) => "the memory for keys",
            (false, true) => "the disk",
            (false, false) => "the store",
        };
        let history = forecast.advice().map(|advice| advice + " ");
        (secs <= horizon_secs).then(|| Finding {
            is_critical: secs <= FULL_CRITICAL_SECS,
            code: "store_filling".into(),
            sentence: format!(
                "{subject} by {} per second: at this rate, {limit} is full in {}.",
                format_bytes(*rate as u64),
                format_age(secs)
            ),
            evidence: vec![format!(
                "{} used, growing for {}",
                format_bytes(sample.used_bytes),
                format_age(forecast.growing_for.as_secs())
            )],
            advice: format!(
                "{}Find the writer with `revgate top`, and limit the prefix with `revgate quota set`. See docs/usage.md.",
                history.unwrap_or_default()
            ),
        })
    }

    /// Adds the new violations of quotas to the counters, and logs them.
    fn collect_violations(&self, core: &Core) {
        let (mut writes, now) = (self.writes.lock(), Instant::now());
        writes.recent.retain(|_, recent| now < recent.at + VIOLATION_AGE_MAX);
        for rule in core.members.quotas.list(b"") {
            let Some((count, description)) = rule.take_violations() else { continue };
            let report_only = rule.quota().report_only;
            let mut name = (Some(rule.prefix.clone()), report_only);
            if writes.violations.len() >= LISTED_MAX && !writes.violations.contains_key(&name) {
                name.0 = None;
            }
            *writes.violations.entry(name).or_default() += count;
            let logged_at = writes.recent.get(&rule.prefix).map(|recent| recent.logged_at);
            let logged_at = logged_at.filter(|at| now < *at + VIOLATION_AGE_MAX).unwrap_or_else(|| {
                tracing::warn!(quota = description, report_only, "writes exceed the quota of a prefix");
                now
            });
            let description = description + if report_only { " (only reported)" } else { "" };
            writes.recent.insert(rule.prefix.clone(), RecentViolation { description, at: now, logged_at });
        }
    }

    fn end_interval(&self, core: &Core) {
        let mut writes = self.writes.lock();
        let since = std::mem::replace(&mut writes.current_since, Instant::now());
        writes.intervals.push_back((since, core.figures().take_activity()));
        if writes.intervals.len() > INTERVALS_KEPT {
            writes.intervals.pop_front();
        }
    }
}

fn low_memory(core: &Core) -> Option<Finding> {
    let used = core.lasting_bytes(Limit::Memory, core.memory().stored_peak());
    let limit = core.quota.key_memory_bytes_max();
    let percent = used.saturating_mul(100) / limit.max(1);
    (percent >= MEMORY_WARNING_PERCENT).then(|| Finding {
        is_critical: percent >= MEMORY_CRITICAL_PERCENT,
        code: "memory_low".into(),
        sentence: format!("The keys use {percent} % of their memory: from 100 % on, writes that add data are refused."),
        evidence: vec![format!("{} of {} of memory used", format_bytes(used), format_bytes(limit))],
        advice: "Delete keys and compact, or raise the memory limit of the member (chart: resources.limits.memory). A \
                 higher quota does not help. See docs/server.md#memory."
            .into(),
    })
}

/// Takes samples until the task is stopped.
pub(crate) async fn run(core: Core, monitor: Arc<Monitor>) {
    // These writes were replayed from the log.
    drop(core.figures().take_activity());
    let follow_writes = async {
        loop {
            sleep(INTERVAL).await;
            monitor.end_interval(&core);
            monitor.collect_violations(&core);
            core.members.quotas.forget_settled(core.clock().monotonic());
        }
    };
    tokio::join!(follow_writes, follow_sizes(&core, &monitor), follow_quotas(&core, &monitor));
}

async fn follow_sizes(core: &Core, monitor: &Monitor) {
    let (mut growth, began) = (Growth::default(), Instant::now());
    loop {
        let Ok(state) = core.admit(WorkKind::StaleRead) else {
            (growth, *monitor.sizes.lock()) = Default::default();
            sleep(INTERVAL).await;
            continue;
        };
        monitor.retention.publish(core);
        let status = core.consensus.status();
        if status.cluster_committed >= status.applied + CATCH_UP_ENTRIES_MIN {
            growth = Growth::default();
        }
        let (sample, visited) = sample(&state.store, began.elapsed(), core.quota.key_memory_bytes_max()).await;
        let lasting = match core.compacts_before_full() {
            true => sample.clone().without_history(state.store.footprints()),
            false => sample.clone(),
        };
        let disk_bytes = sample.used_bytes.saturating_add(state.store.space().data(|data| data.writable_bytes()));
        let bytes_max = disk_bytes.min(core.quota.bytes_max.unwrap_or(u64::MAX));
        let forecast = growth.add(lasting, Some(bytes_max));
        {
            let sizes = &mut *monitor.sizes.lock();
            (sizes.sample, sizes.forecast, sizes.is_disk_first) = (sample, forecast, bytes_max == disk_bytes);
        }
        sleep(INTERVAL.max(PAUSE_PER_SCOPE * visited as u32)).await;
    }
}

/// Finds the fullest scopes of quotas. Many children need a long pause, which must not delay the forecast.
async fn follow_quotas(core: &Core, monitor: &Monitor) {
    loop {
        let (mut used_ratios, mut budget) = (Vec::new(), scan::COMPARED_CHILDREN_MAX);
        if let Ok(state) = core.admit(WorkKind::StaleRead) {
            for rule in core.members.quotas.list(b"") {
                let (fullest, _) = scan::fullest(state, (&rule.prefix, rule.quota()), &mut budget).await;
                used_ratios.extend(fullest.and_then(|(name, usage)| Some((name, rule.quota().used_ratio(usage)?))));
            }
        }
        sort::by(&mut used_ratios, |(_, a), (_, b)| b.total_cmp(a));
        used_ratios.truncate(LISTED_MAX);
        monitor.sizes.lock().used_ratios = used_ratios;
        sleep(INTERVAL.max(PAUSE_PER_SCOPE * (scan::COMPARED_CHILDREN_MAX - budget) as u32)).await;
    }
}

/// Returns the sizes of the groups, and the number of scopes that were read.
async fn sample(store: &Store, at: Duration, key_memory_bytes_max: u64) -> (Sample, usize) {
    let mut largest = Largest::new(LISTED_MAX);
    // The single keys of one group lie between the folders, so their sums are complete only at the end.
    let mut single_keys: BTreeMap<Vec<u8>, Usage> = BTreeMap::new();
    let add = |scope: Scope<'_>, usage: Usage| {
        if let Scope::Prefix(name) = scope {
            largest.add(name, usage);
        } else if let Some(sum) = single_keys.get_mut(scope.group()) {
            *sum += usage;
        } else if single_keys.len() < LISTED_MAX && scope.group().len() <= PREFIX_BYTES_MAX {
            single_keys.insert(scope.group().into(), usage);
        } else {
            largest.add_other(usage);
        }
    };
    let scanned = scan::scopes(store, (b"", &for_any_key(|key| Scope::top_level(key))), SCOPES_MAX, add).await;
    single_keys.iter().for_each(|(name, usage)| largest.add(name, *usage));
    largest.add_other(scanned.rest.unwrap_or_default());
    let ((groups, other), total) = (largest.finish(), scanned.total);
    let (compact_revision, used_bytes) = (store.compact_revision(), store.used_bytes());
    let key_memory = (store.key_memory_bytes(), key_memory_bytes_max);
    (Sample { at, compact_revision, used_bytes, key_memory, total, groups, other }, scanned.visited)
}
