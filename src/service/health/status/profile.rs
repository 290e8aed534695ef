//! The profile of this member: its checks, its mode, and the settings that the members compare.

use super::{
    checks::{SPACE_CHECK, SPACE_CODES},
    disk::{self, DISK_FULL_CODE},
    report::{ITEMS_MAX, bounded as bounded_report},
    text::one_line,
};
use crate::{
    base::{
        config::{AuthTokens, AutoCompaction},
        proto::{
            peerpb::{MemberReport, member_report::Finding},
            profile::{Hold, MemberCheck, Profile},
        },
    },
    cluster::node::{Core, Mode},
    features::Health,
    store::limits::{IDEMPOTENCY_LIMIT, Limit},
};

const LIMIT_CODE: &str = "limit_near";
/// Used share of a limit from which on it is reported. A single client is refused from 87 % on.
const LIMIT_WARNING_PERCENT: usize = 75;
const NAMED_HOLDERS: usize = 3;

/// Returns the profile of this member.
pub(super) fn create(core: &Core, mut report: MemberReport, health: Health, hold: Hold) -> Profile {
    let (mode, Health { mut checks, findings, settings }) = (core.mode(), health);
    report.findings.extend(findings.into_iter().chain(core.limits.all().into_iter().filter_map(nearly_used_up)));
    report.findings.extend(nearly_full_idempotency_table(core));
    checks.push(MemberCheck::new("limits", &[LIMIT_CODE], Ok("the limits that clients share have room".into())));
    for finding in report.findings.iter_mut().filter(|finding| SPACE_CODES.contains(&finding.code.as_str())) {
        if let Some(advice) = core.history_advice(finding.code.starts_with("disk_")) {
            finding.advice = format!("The {advice}. Other ways: {}", finding.advice);
        }
        if finding.code == DISK_FULL_CODE {
            disk::explain(core, finding);
        }
    }
    if !report.findings.iter().any(|finding| finding.is_critical) {
        report.findings.extend(failing_writes(core, mode));
    }
    let writes = match mode {
        _ if core.failing_writes().is_some() => Err("recent writes have failed".into()),
        Mode::Serving | Mode::Following if core.leader() == 0 => Err("the member has no leader".into()),
        Mode::Serving | Mode::Following if !core.alarms.list().is_empty() => Err("an alarm is raised".into()),
        Mode::Serving | Mode::Following => Ok("no failing writes of clients were seen".into()),
        Mode::ReadOnly => Ok("--follow-read-only refuses them".into()),
        _ => Err(format!("the mode is {}: {}", mode.name(), core.cause(mode))),
    };
    checks.insert(0, MemberCheck::new("writes", &["writes_failing", "quota_full", "disk_full"], writes));
    if core.consensus.space().data(|data| data.file.is_growth_unmeasured) {
        checks.push(MemberCheck::new(SPACE_CHECK, &[], Err("the volume of the data dir reports no size".into())));
    }
    if !report.certificates.is_empty() {
        checks.push(MemberCheck::new("certificates", &["certificate_"], Ok("none expires soon".into())));
    }
    let settings = shared_settings(core).into_iter().chain(settings);
    bounded(Profile {
        report: Some(Box::new(report)),
        mode: mode.name().into(),
        checks,
        settings: settings.map(|(flag, value)| (flag.into(), value)).collect(),
        unix_millis: core.unix_millis(),
        hold: Some(hold),
        ..Profile::default()
    })
}

fn nearly_used_up(limit: &Limit) -> Option<Finding> {
    let [used, max] = limit.usage();
    (100 * used as u128 > (LIMIT_WARNING_PERCENT as u128) * max as u128).then(|| Finding {
        is_critical: false,
        code: LIMIT_CODE.into(),
        sentence: format!("Clients hold {used} of the {max} that the limit {} allows.", limit.kind.name()),
        evidence: limit.largest_holders(NAMED_HOLDERS),
        advice: "If one client holds most of it, look for a leak there. Otherwise, see docs/limits.md#shared-limits."
            .into(),
    })
}

fn nearly_full_idempotency_table(core: &Core) -> Option<Finding> {
    let [used, max] = core.idempotency_usage();
    (100 * u128::from(used) > (LIMIT_WARNING_PERCENT as u128) * u128::from(max)).then(|| Finding {
        is_critical: false,
        code: LIMIT_CODE.into(),
        sentence: format!("Clients hold {used} of the {max} that the limit {IDEMPOTENCY_LIMIT} allows."),
        evidence: Vec::new(),
        advice: "Let clients ask for a shorter idempotency_ttl, or raise the memory or the quota.".into(),
    })
}

fn failing_writes(core: &Core, mode: Mode) -> Option<Finding> {
    let evidence = if mode == Mode::Failed {
        core.cause(mode)
    } else {
        let (count, error, age) = core.failing_writes()?;
        format!("{count} writes in a row, the last one {} s ago: {error}", age.as_secs())
    };
    Some(Finding {
        is_critical: true,
        code: "writes_failing".into(),
        sentence: "The writes of clients fail.".into(),
        evidence: vec![evidence],
        advice: "Read the logs of this member and of the leader, and those of etcd if the cluster follows one.".into(),
    })
}

/// Returns the flags whose differences make a result depend on the member, or on the leader.
fn shared_settings(core: &Core) -> [(&'static str, String); 10] {
    let settings = &core.settings;
    let compaction = match settings.auto_compaction {
        AutoCompaction::Off => "0".into(),
        AutoCompaction::Periodic(time) => format!("{time:?}"),
        AutoCompaction::Revision(count) => format!("{count} revisions"),
    };
    let tokens = match &settings.auth_tokens {
        AuthTokens::Simple { .. } => "simple".into(),
        AuthTokens::Jwt(jwt) => format!("jwt,sign-method={}", jwt.sign_method),
    };
    [
        ("auth-token", tokens),
        ("auto-compaction-retention", compaction),
        ("compact-before-full", core.is_set_to_compact().to_string()),
        ("election-timeout", settings.election_timeout.as_millis().to_string()),
        ("heartbeat-interval", settings.heartbeat_interval.as_millis().to_string()),
        ("max-request-bytes", settings.request_bytes_max.to_string()),
        ("max-txn-ops", settings.txn_ops_max.to_string()),
        ("oidc-audience", settings.oidc.as_ref().map(|oidc| oidc.audience.clone()).unwrap_or_default()),
        ("oidc-issuer", settings.oidc.as_ref().map(|oidc| oidc.issuer.clone()).unwrap_or_default()),
        ("quota-backend-bytes", settings.quota_backend_bytes.to_string()),
    ]
}

/// Returns a profile within the limits of a report.
pub(super) fn bounded(mut profile: Profile) -> Profile {
    profile.report = profile.report.map(|report| Box::new(bounded_report(*report)));
    profile.mode = one_line(&profile.mode);
    profile.checks.truncate(ITEMS_MAX);
    for check in &mut profile.checks {
        check.codes.truncate(ITEMS_MAX);
        (check.name, check.detail) = (one_line(&check.name), one_line(&check.detail));
    }
    let settings = profile.settings.iter().take(ITEMS_MAX);
    profile.settings = settings.map(|(flag, value)| (one_line(flag), one_line(value))).collect();
    profile
}
