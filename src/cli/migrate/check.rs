//! `revgate migrate check`: compares the facts about an etcd with what revgate supports. A critical finding prevents
//! the move.

#[cfg(test)]
mod tests;

use std::{ops::RangeInclusive, process::ExitCode};

use clap::Args;
use prost::Message;
use serde_json::{Value, json};

use super::{
    differences, facts,
    survey::{self, Member, Store, Survey},
};
use crate::{
    base::{
        config::QUOTA_DEFAULT_BYTES,
        input::{format_bytes, parse_bytes},
        proto::etcdserverpb::AlarmType,
        sort,
    },
    cli::{
        client::ClientFlags,
        diagnostics::doctor::findings_text,
        output::{self, EXIT_FAILED, EXIT_USAGE},
    },
    cluster::node::quota::key_memory_bytes_max,
    features::follow::source::{Source, is_freeze},
    net::dial::dialer,
    service::ClusterFinding,
    store::{
        auth::{
            check_permission, check_role_name, check_user_name,
            limits::{PERMISSIONS_PER_ROLE_MAX, RECORD_BYTES_MAX, ROLES_PER_USER_MAX, TOTAL_BYTES_MAX, counted_bytes},
        },
        lease::LEASES_MAX,
    },
};

/// Supported minor versions of etcd 3.
const MINOR_VERSIONS: RangeInclusive<u32> = 4..=7;
/// Used share of the quota that causes a warning, in percent.
const QUOTA_LOW_PERCENT: u64 = 80;
/// Memory that a key needs besides its name when a member starts, in bytes.
const KEY_MEMORY_BYTES: u64 = 288;

/// Flags of `revgate migrate check`.
#[derive(Args, Clone, Debug)]
// This command calls etcd, so the variable with revgate's address must not apply.
#[command(mut_arg("endpoint", |endpoint| {
    let urls = endpoint.long(None).visible_alias(None).env(None).help_heading(None).value_name("URLS");
    urls.required(true).help("Client URLs of etcd, separated by commas, as for --follow").long_help(None)
}))]
pub(in crate::cli) struct CheckFlags<const LAZY: bool = true> {
    /// Quota that revgate will have, such as 8GiB. 0 means 2GiB, a negative number no limit.
    #[arg(
        long, value_name = "BYTES", default_value_t = 0, allow_negative_numbers = true,
        value_parser = parse_bytes::<i64>
    )]
    quota_backend_bytes: i64,

    /// Print one JSON object with the facts and the findings.
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    client: ClientFlags,
}

/// The space that revgate will have.
#[derive(Clone, Copy, Debug)]
struct Capacity {
    quota_bytes: Option<u64>,
    /// Memory for keys on the machine that runs this command.
    key_memory_bytes: u64,
}

type Finding = ClusterFinding<String>;

pub(super) async fn run(flags: &CheckFlags) -> ExitCode {
    let config = match flags.client.to_follow_config() {
        Ok(config) => config,
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let source = match dialer(&config) {
        Ok(dial) => Source::new(&config, dial),
        Err(error) => return output::failed(error, EXIT_USAGE),
    };
    let quota = if flags.quota_backend_bytes == 0 { QUOTA_DEFAULT_BYTES } else { flags.quota_backend_bytes };
    let capacity = Capacity { quota_bytes: quota.try_into().ok(), key_memory_bytes: key_memory_bytes_max() };
    let survey = survey::read(&source, &config.endpoints, flags.client.command_timeout).await;
    let findings = findings(&survey, capacity);
    if flags.json {
        output::print_json(&to_json(&survey, capacity, &findings));
    } else {
        output::print(&to_text(&survey, capacity, &findings));
    }
    if can_move(&findings) { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) }
}

fn can_move(findings: &[Finding]) -> bool {
    findings.iter().all(|finding| finding.severity != "critical")
}

fn finding(is_critical: bool, code: &str, sentence: &str, evidence: Vec<String>, advice: &str) -> Finding {
    let severity = if is_critical { "critical" } else { "warning" };
    let [severity, code, sentence, advice] = [severity, code, sentence, advice].map(str::to_owned);
    Finding { severity, code, member: None, sentence, evidence, advice }
}

impl Survey {
    fn members(&self) -> impl Iterator<Item = (&String, &Member)> {
        self.endpoints.iter().filter_map(|(url, member)| Some((url, member.as_ref().ok()?)))
    }

    /// Returns the member with the most data. Any member may send the snapshot.
    fn largest(&self) -> Option<&Member> {
        self.members().map(|(_, member)| member).max_by_key(|member| member.used_bytes)
    }

    fn differences(&self) -> Vec<&'static str> {
        let versions = Vec::from_iter(self.members().map(|(_, member)| member.version.as_str()));
        differences::of(&versions, self.contents().is_some_and(|store| store.is_auth_enabled))
    }

    fn contents(&self) -> Option<&Store> {
        self.store.as_ref()?.as_ref().ok()
    }
}

impl Store {
    fn key_memory_bytes(&self) -> u64 {
        self.keys.saturating_mul(KEY_MEMORY_BYTES + self.key_bytes)
    }

    fn alarm_names(&self) -> Vec<&'static str> {
        Vec::from_iter(sort::set(self.alarms.iter().map(|alarm| alarm.alarm().as_str_name())))
    }
}

/// Returns all findings, the critical ones first.
fn findings(survey: &Survey, capacity: Capacity) -> Vec<Finding> {
    let mut findings = access(survey);
    findings.extend(members(survey));
    findings.extend(survey.largest().and_then(|member| quota(member, capacity.quota_bytes?)));
    findings.extend(survey.contents().into_iter().flat_map(|store| contents(store, capacity)));
    // A finding without evidence does not apply.
    findings.retain(|finding| !finding.evidence.is_empty());
    sort::by_key(&mut findings, |finding| finding.severity != "critical");
    findings
}

fn access(survey: &Survey) -> Vec<Finding> {
    // etcd's API has no codes for single errors.
    const LOGIN_ERRORS: [&str; 4] =
        ["user name is empty", "permission denied", "authentication failed", "user name not"];
    let errors = survey.endpoints.iter().filter_map(|(url, member)| Some(format!("{url}: {}", member.as_ref().err()?)));
    let errors = errors.chain(survey.store.clone().and_then(Result::err));
    let (refused, mut failed): (Vec<_>, Vec<_>) =
        errors.partition(|error| LOGIN_ERRORS.iter().any(|text| error.contains(text)));
    let learners = survey.members().filter(|(_, member)| member.is_learner);
    failed.extend(learners.map(|(url, _)| format!("{url}: a learner serves no watches")));
    let is_unread = survey.contents().is_none();
    vec![
        finding(
            true,
            "no_root",
            "etcd requires a login with the role root.",
            refused,
            "Name such a user with --user, or as the common name of --cert. A member takes --follow-user or \
             --follow-cert.",
        ),
        finding(
            is_unread,
            "unreachable",
            if is_unread { "etcd cannot be read." } else { "Some endpoints cannot be used, and were not checked." },
            failed,
            "Check the URLs and the certificates, and that etcd runs and has a leader.",
        ),
    ]
}

fn members(survey: &Survey) -> [Finding; 2] {
    let is_supported = |version: &str| {
        let minor = version.strip_prefix("3.").and_then(|rest| rest.split('.').next()?.parse().ok());
        minor.is_some_and(|minor| MINOR_VERSIONS.contains(&minor))
    };
    let unsupported = survey.members().filter(|(_, member)| !is_supported(&member.version));
    let clusters = sort::set(survey.members().map(|(_, member)| &member.cluster_id));
    let of_several = survey.members().filter(|_| clusters.len() > 1);
    [
        finding(
            true,
            "version",
            &format!("Only etcd 3.{} to 3.{} can be followed.", MINOR_VERSIONS.start(), MINOR_VERSIONS.end()),
            unsupported.map(|(url, member)| format!("{url}: version {}", member.version)).collect(),
            "Upgrade an older etcd first. For a newer one, use a newer release of revgate.",
        ),
        finding(
            true,
            "several_clusters",
            "The endpoints belong to different clusters.",
            of_several.map(|(url, member)| format!("{url}: cluster {}", member.cluster_id)).collect(),
            "Name only members of one cluster.",
        ),
    ]
}

fn quota(member: &Member, quota_bytes: u64) -> Option<Finding> {
    let used = format!("{} in use, quota {}", format_bytes(member.used_bytes), format_bytes(quota_bytes));
    let (is_critical, code, sentence, evidence) = match member.quota_bytes {
        _ if member.used_bytes >= quota_bytes => (true, "quota_full", "The data exceeds revgate's quota.", used),
        _ if member.used_bytes >= quota_bytes / 100 * QUOTA_LOW_PERCENT => {
            (false, "quota_low", "The data nearly fills revgate's quota.", used)
        }
        Some(own) if own > quota_bytes => {
            let evidence = format!("etcd {}, revgate {}", format_bytes(own), format_bytes(quota_bytes));
            (false, "quota_lower", "revgate's quota is lower than etcd's.", evidence)
        }
        _ => return None,
    };
    let advice = "Give a larger --quota-backend-bytes to all members, and to this command.";
    Some(finding(is_critical, code, sentence, vec![evidence], advice))
}

fn contents(store: &Store, capacity: Capacity) -> [Finding; 6] {
    let alarms = |kind, is_of_revgate| {
        let alarms = store.alarms.iter().filter(|alarm| alarm.alarm() == kind && is_freeze(alarm) == is_of_revgate);
        Vec::from_iter(alarms.map(|alarm| format!("{} for {:x}", alarm.alarm().as_str_name(), alarm.member_id)))
    };
    let (needed, available) = (store.key_memory_bytes(), capacity.key_memory_bytes);
    let memory = format!("the keys need about {}, and may use {} here", format_bytes(needed), format_bytes(available));
    [
        finding(
            true,
            "frozen",
            "A revgate has frozen this etcd: it is taking over, or has done so.",
            alarms(AlarmType::Corrupt, true),
            "Run `revgate migrate status` on that revgate. After a takeover, the data of this etcd is outdated.",
        ),
        finding(
            true,
            "corrupt",
            "etcd reports that its data is damaged.",
            alarms(AlarmType::Corrupt, false),
            "Repair etcd, and disarm the alarm.",
        ),
        finding(
            true,
            "nospace",
            "etcd's quota is full: writes through revgate fail too, and `finish` is refused.",
            alarms(AlarmType::Nospace, false),
            "Compact and defragment etcd, and disarm the alarm.",
        ),
        finding(
            true,
            "leases",
            "etcd has more leases than revgate accepts.",
            Vec::from_iter((store.leases > LEASES_MAX).then(|| format!("{} leases, limit {LEASES_MAX}", store.leases))),
            "Revoke leases, or let more keys share one.",
        ),
        // The members may run on larger machines than this command.
        finding(
            false,
            "memory",
            "The keys do not fit into the memory of this machine.",
            Vec::from_iter((needed >= available).then_some(memory)),
            "Run the members with more memory, or they raise the NOSPACE alarm. See docs/server.md#memory.",
        ),
        finding(
            false,
            "auth_limits",
            "Users or roles exceed revgate's limits: they are copied, but cannot grow after the move.",
            exceeded_auth_limits(store),
            "Reduce or split them. See docs/limits.md#users-roles-leases-and-members.",
        ),
    ]
}

fn exceeded_auth_limits(store: &Store) -> Vec<String> {
    let users = store.users.iter().map(|user| {
        let is_valid = check_user_name(&String::from_utf8_lossy(&user.name)).is_ok();
        (
            "user",
            &user.name[..],
            user.encoded_len(),
            user.roles.len(),
            is_valid && user.roles.len() <= ROLES_PER_USER_MAX,
        )
    });
    let roles = store.roles.iter().map(|role| {
        let permissions = &role.key_permission;
        let is_valid = check_role_name(&String::from_utf8_lossy(&role.name)).is_ok()
            && permissions.len() <= PERMISSIONS_PER_ROLE_MAX
            && permissions.iter().all(|permission| check_permission(permission).is_ok());
        ("role", &role.name[..], role.encoded_len(), permissions.len(), is_valid)
    });
    let (mut exceeded, mut total_bytes) = (Vec::new(), 0);
    for (kind, name, record_bytes, grants, is_valid) in users.chain(roles) {
        total_bytes += counted_bytes(record_bytes, grants);
        if !is_valid || record_bytes > RECORD_BYTES_MAX {
            exceeded.push(format!(
                "{kind} {}: {grants} grants, {}",
                output::key(name),
                format_bytes(record_bytes as u64)
            ));
        }
    }
    exceeded
        .extend((total_bytes > TOTAL_BYTES_MAX).then(|| format!("all together: {}", format_bytes(total_bytes as u64))));
    exceeded
}

fn to_text(survey: &Survey, capacity: Capacity, findings: &[Finding]) -> String {
    let endpoint = |(url, member): (&String, &Member)| {
        ("endpoint", format!("{url}: etcd {}, cluster {}", member.version, member.cluster_id))
    };
    let mut rows = Vec::from_iter(survey.members().map(endpoint));
    if let Some(Member { used_bytes, file_bytes, .. }) = survey.largest() {
        let quota = capacity.quota_bytes.map_or_else(|| "none".into(), format_bytes);
        rows.push(("size", format!("{} in use; revgate's quota: {quota}", format_bytes(*used_bytes))));
        rows.push(("disk", format!("{} more on each member, for etcd's snapshot", format_bytes(*file_bytes))));
    }
    if let Some(store) = survey.contents() {
        let (needed, available) = (format_bytes(store.key_memory_bytes()), format_bytes(capacity.key_memory_bytes));
        let auth = if store.is_auth_enabled { "enabled, and this user has the role root" } else { "disabled" };
        rows.extend([
            ("keys", format!("{} at revision {}", store.keys, store.revision)),
            ("memory", format!("about {needed} for the keys, without their history; this machine allows {available}")),
            ("leases", store.leases.to_string()),
            ("alarms", if store.alarms.is_empty() { "none".into() } else { store.alarm_names().join(", ") }),
            ("authentication", auth.into()),
            ("users", store.users.len().to_string()),
            ("roles", store.roles.len().to_string()),
        ]);
    }
    let differences: String = survey.differences().iter().map(|difference| format!("  - {difference}\n")).collect();
    let differences = survey.contents().map(|_| format!("What differs in revgate:\n{differences}"));
    let verdict = if can_move(findings) { "Nothing prevents the move." } else { "The move is not possible yet." };
    let parts = [facts(&rows), differences.unwrap_or_default(), format!("{verdict}\n{}", findings_text(findings))];
    Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty())).join("\n")
}

fn to_json(survey: &Survey, capacity: Capacity, findings: &[Finding]) -> Value {
    let endpoints = survey
        .endpoints
        .iter()
        .map(|(url, member)| json!({"url": url, "status": member.as_ref().ok(), "error": member.as_ref().err()}));
    let store = survey.contents().map(|store| {
        json!({
            "revision": store.revision,
            "keys": store.keys,
            "key_memory_bytes": store.key_memory_bytes(),
            "leases": store.leases,
            "alarms": store.alarm_names(),
            "is_auth_enabled": store.is_auth_enabled,
            "users": store.users.len(),
            "roles": store.roles.len(),
        })
    });
    json!({
        "can_move": can_move(findings),
        "findings": findings,
        "endpoints": Vec::from_iter(endpoints),
        "store": store,
        "quota_bytes": capacity.quota_bytes,
        "key_memory_bytes_max": capacity.key_memory_bytes,
        "differences": survey.differences(),
    })
}
