//! The calls and behaviors in which revgate differs from each version of etcd.

/// Differences that no call to etcd can rule out.
const DIFFERENCES: [&str; 7] = [
    "The cluster id, the members, Raft terms, alarms and tokens are revgate's own. Clients log in again.",
    "Until `finish`, users and roles can only be changed on etcd. At `finish`, leases restart with their full TTL.",
    "etcd does not reveal its flags. Give revgate the same --max-request-bytes, --max-txn-ops and --auto-compaction-*.",
    "A transaction may delete 100,000 keys and return 32 MiB. See docs/limits.md for all limits.",
    "Downgrade is refused. An upgrade of revgate has its own way back, see docs/cluster.md#upgrade.",
    "There is no API v2. Its data is not copied.",
    "Over JSON, some errors differ, and writes refuse what etcd ignores. See docs/http-api.md#differences-from-etcd.",
];

/// For etcd 3.4 to 3.7, the first patch release that is known to behave like revgate.
type Since = [u32; 4];
const NEVER: u32 = u32::MAX;
/// The releases that added the checks of CVE-2026-33413 and CVE-2026-33343.
const GUARDED: Since = [NEVER, 28, 9, 0];

const BY_VERSION: [(Since, &str); 4] = [
    ([NEVER, NEVER, 0, 0], "Range and Txn refuse an unknown sort order or target."),
    ([NEVER, 24, 6, 0], "Watch refuses a negative start revision."),
    ([NEVER, 16, 0, 0], "RoleGrantPermission refuses an empty key, and a range that ends before it begins."),
    ([0, 0, NEVER, 0], "The way back to etcd 3.6 needs `etcdutl migrate`. See docs/moving-from-etcd.md."),
];

const WITH_AUTHENTICATION: [(Since, &str); 10] = [
    (GUARDED, "Compact needs the role root. Kubernetes compacts, so its user needs that role."),
    (GUARDED, "Alarm needs a login to list alarms, and the role root to raise or disarm one."),
    (GUARDED, "MemberList, LeaseGrant, LeaseRevoke and LeaseTimeToLive need a login."),
    (
        GUARDED,
        "LeaseKeepAlive needs permission to write the keys of the lease, and LeaseLeases to read all leased keys.",
    ),
    (GUARDED, "Txn needs the permissions for its nested transactions too."),
    ([NEVER, 37, 18, 0], "Txn checks a put like Put: prev_kv needs permission to read, and a lease to write its keys."),
    ([NEVER, 33, 14, 1], "Watch from a key on needs permission to read all later keys."),
    ([26, 9, 0, 0], "LeaseTimeToLive with keys needs permission to read them."),
    ([NEVER, 37, 0, 0], "Status needs a login."),
    ([NEVER, NEVER, 0, 0], "MoveLeader needs the role root."),
];

/// Returns the differences from a cluster whose members have these versions.
pub(super) fn of(versions: &[&str], is_auth_enabled: bool) -> Vec<&'static str> {
    let conditional = BY_VERSION.iter().chain(WITH_AUTHENTICATION.iter().filter(|_| is_auth_enabled));
    let found = conditional.filter(|(since, _)| versions.iter().any(|version| is_older(version, since) == Some(true)));
    DIFFERENCES.into_iter().chain(found.map(|(_, text)| *text)).collect()
}

fn is_older(version: &str, since: &Since) -> Option<bool> {
    let mut numbers = version.strip_prefix("3.")?.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    let first = since.get(numbers.next()?.checked_sub(4)? as usize)?;
    Some(numbers.next()? < *first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_only_the_differences_of_the_versions() {
        for (version, is_auth_enabled, word, is_named) in [
            ("3.5.16", true, "Compact", true),
            ("3.5.16", false, "Compact", false),
            ("3.6.0-rc.1", true, "Compact", true),
            ("3.6.9", true, "Compact", false),
            ("3.6.18", false, "etcdutl migrate", true),
            ("3.7.3", true, "etcdutl migrate", false),
            ("unknown", true, "Compact", false),
        ] {
            assert_eq!(of(&["3.7.3", version], is_auth_enabled).concat().contains(word), is_named, "{version} {word}");
        }
    }
}
