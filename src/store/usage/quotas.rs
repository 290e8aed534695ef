//! All quotas of the store, and the checks of a command against them.
//!
//! The checks of keys and bytes depend only on replicated state, so all members refuse the same commands. Rates and
//! counters are local.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    Usage,
    activity::WriteCounts,
    baseline::Baseline,
    prefix_map::PrefixMap,
    quota::{Growth, Limit, PREFIX_BYTES_MAX, QUOTA_KEY_PREFIX, Quota, StoredQuota},
    rate::{Accounts, RateReservation},
    rate_clock::RateClock,
    scope::{Scope, name_text},
};
use crate::base::{
    error::ApiError,
    sort,
    sync::{Mutex, RwLock},
};

/// Maximum number of quotas.
const QUOTAS_MAX: usize = 10_000;
/// Kubernetes compacts only after it has written this key.
const COMPACTION_KEY: &[u8] = b"compact_rev_key";
/// Kubernetes renews its leases by updating keys with these prefixes.
const LEASE_PREFIXES: [&[u8]; 2] = [b"/registry/leases/", b"/registry/masterleases/"];

/// The change of one key, with its sizes. A key that does not exist has no size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Effect<'k> {
    pub(crate) key: &'k [u8],
    pub(crate) before: Option<u64>,
    pub(crate) after: Option<u64>,
}

impl Effect<'_> {
    /// Returns true if an update of the key renews a lease of Kubernetes, and so counts towards no rate.
    pub(crate) fn may_renew(key: &[u8]) -> bool {
        LEASE_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
    }
}

/// A quota in force.
#[derive(Debug)]
pub(crate) struct Rule {
    pub(crate) prefix: Bytes,
    stored: StoredQuota,
    accounts: Accounts,
    /// Number of writes that exceeded the quota.
    violations: AtomicU64,
    /// Number of these writes that are not reported yet, and the description of the last one.
    unreported: Mutex<Option<(u64, String)>>,
}

/// A write that exceeds a quota.
#[derive(Debug)]
pub(crate) struct Violation {
    rule: Arc<Rule>,
    scope: String,
    limit: Limit,
}

/// The quotas, by prefix. Thread-safe.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    rules: RwLock<Rules>,
    /// False while there is no quota. Every write reads this, so it takes no lock.
    is_active: AtomicBool,
    /// True if a full prefix has refused a write recently.
    is_refusing: AtomicBool,
    pub(crate) rate_clock: RateClock,
}

type Rules = PrefixMap<Arc<Rule>>;

/// The sums of a command for each quota and scope that it puts keys into, in the order of both.
type Tallies<'a> = BTreeMap<(&'a [u8], Scope<'a>), Tally<'a>>;

struct Tally<'a> {
    rule: &'a Arc<Rule>,
    growth: Growth,
    rated: WriteCounts,
}

impl Rule {
    fn new(prefix: Bytes, stored: StoredQuota) -> Arc<Rule> {
        let (accounts, violations, unreported) = Default::default();
        Arc::new(Rule { prefix, stored, accounts, violations, unreported })
    }

    pub(crate) fn quota(&self) -> &Quota {
        &self.stored.limits
    }

    pub(crate) fn violations(&self) -> u64 {
        self.violations.load(Ordering::Relaxed)
    }

    /// Returns the number of violations since the previous call, and the description of the last one.
    pub(crate) fn take_violations(&self) -> Option<(u64, String)> {
        self.unreported.lock().take()
    }
}

impl Violation {
    fn new(rule: &Arc<Rule>, scope: Scope<'_>, limit: Limit) -> Violation {
        let name = &scope.name()[..scope.name().len().min(PREFIX_BYTES_MAX)];
        let scope = name_text(name).escape_debug().to_string();
        Violation { rule: Arc::clone(rule), scope, limit }
    }

    /// Counts the violation, and returns the error for the client.
    pub(crate) fn record(self) -> ApiError {
        let size = |bytes: u64| match bytes {
            0..1_024 => format!("{bytes} bytes"),
            1_024..1_048_576 => format!("{:.1} KiB", bytes as f64 / 1_024.0),
            _ => format!("{:.1} MiB", bytes as f64 / 1_048_576.0),
        };
        let (allowed, advice_for_size) = match self.limit {
            Limit::Keys(0) | Limit::Bytes(0) => ("no growth".to_owned(), Some("use another prefix")),
            Limit::WritesPerSecond(1) => ("1 write per second".to_owned(), None),
            Limit::Keys(keys) => (format!("{keys} key{}", if keys == 1 { "" } else { "s" }), Some("delete keys")),
            Limit::Bytes(bytes) => (size(bytes), Some("delete keys")),
            Limit::WritesPerSecond(writes) => (format!("{writes} writes per second"), None),
            Limit::BytesPerSecond(bytes) => (format!("{} per second", size(bytes)), None),
        };
        let description = format!("'{}': its quota allows {allowed}", self.scope);
        let error = match advice_for_size {
            Some(advice) => ApiError::QuotaExceeded(format!("{description}: {advice}")),
            None => ApiError::RateExceeded(description.clone()),
        };
        self.rule.violations.fetch_add(1, Ordering::Relaxed);
        let mut unreported = self.rule.unreported.lock();
        *unreported = Some((unreported.as_ref().map_or(0, |(count, _)| *count) + 1, description));
        error
    }
}

impl Quotas {
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Acquire)
    }

    /// Returns the quota for each child that limits the folder `child` as one of these children.
    pub(crate) fn of_child(&self, child: &[u8]) -> Option<Arc<Rule>> {
        let rules = self.rules.read();
        let found =
            matching(&rules, child).find(|(rule, scope)| rule.quota().each_child && *scope == Scope::Prefix(child));
        found.map(|(rule, _)| Arc::clone(rule))
    }

    /// Returns true if a quota limits a rate.
    pub(crate) fn have_rate(&self) -> bool {
        self.rules.read().values().any(|rule| rule.quota().has_rate())
    }

    /// Returns true if a write is likely to meet a full prefix.
    pub(crate) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::Relaxed)
    }

    /// Returns the quotas whose prefix starts with `prefix`, in order.
    pub(crate) fn list(&self, prefix: &[u8]) -> Vec<Arc<Rule>> {
        let mut rules =
            Vec::from_iter(self.rules.read().values().filter(|rule| rule.prefix.starts_with(prefix)).cloned());
        sort::by(&mut rules, |left, right| left.prefix.cmp(&right.prefix));
        rules
    }

    /// Returns true if a child has an enforced quota of its own, which replaces the rule for each child.
    pub(crate) fn is_overridden(&self, child: Scope<'_>) -> bool {
        is_overridden(&self.rules.read(), child)
    }

    /// Sets the quota of a prefix, or removes it. Returns the key and the value to store.
    pub(crate) fn set(
        &self,
        prefix: &[u8],
        quota: Option<Quota>,
        baseline: Baseline,
    ) -> Result<(Bytes, Option<Bytes>), ApiError> {
        let mut rules = self.rules.write();
        let stored = quota.map(|limits| StoredQuota { limits, baseline });
        match (stored.clone(), rules.get(prefix).is_some()) {
            (None, false) => return Err(ApiError::NoSuchPath(format!(": '{}' has no quota", prefix.escape_ascii()))),
            (None, true) => rules.remove(prefix),
            (Some(_), false) if rules.len() >= QUOTAS_MAX => {
                return Err(ApiError::Malformed(format!(
                    "there are {QUOTAS_MAX} quotas already: remove some, or replace them with one for each child"
                )));
            }
            (Some(stored), _) => {
                let prefix = Bytes::copy_from_slice(prefix);
                rules.insert(prefix.clone(), Rule::new(prefix, stored));
            }
        }
        self.is_active.store(rules.len() > 0, Ordering::Release);
        let json = stored.map(|stored| serde_json::to_vec(&stored).expect("numbers always have a JSON form").into());
        Ok(([QUOTA_KEY_PREFIX, prefix].concat().into(), json))
    }

    /// Replaces all quotas with those in the pairs of the bucket `cluster`.
    pub(crate) fn restore(&self, pairs: &[(Bytes, Bytes)]) -> Result<(), String> {
        let mut restored = Rules::default();
        for (key, value) in pairs.iter().filter(|(key, _)| key.starts_with(QUOTA_KEY_PREFIX)) {
            let stored = serde_json::from_slice(value).map_err(|error| format!("{}: {error}", key.escape_ascii()))?;
            let prefix = key.slice(QUOTA_KEY_PREFIX.len()..);
            restored.insert(prefix.clone(), Rule::new(prefix, stored));
        }
        let mut rules = self.rules.write();
        self.is_active.store(restored.len() > 0, Ordering::Release);
        *rules = restored;
        Ok(())
    }

    /// Decides on a command whose effects are in the usage that `usage` returns. If the command passes, charges it to
    /// the rates at the time that `at` returns, if any.
    pub(crate) fn enforce<'k>(
        &self,
        effects: impl Iterator<Item = Effect<'k>> + Clone,
        usage: impl Fn(Scope<'_>) -> Usage,
        at: impl Fn() -> Option<Duration>,
    ) -> Result<(), ApiError> {
        let rules = self.rules.read();
        let tallies = tally(&rules, effects);
        let mut reported = Vec::new();
        for (&(_, scope), &Tally { rule, growth, .. }) in &tallies {
            debug_assert!(growth.keys <= usage(scope).keys.cast_signed(), "the usage includes the command");
            let Some(limit) = rule.stored.exceeded_by(scope, growth, || usage(scope)) else { continue };
            debug_assert!(growth.keys > 0 || growth.bytes > 0, "a command that adds nothing always passes");
            if !rule.quota().report_only {
                self.is_refusing.store(true, Ordering::Relaxed);
                return Err(Violation::new(rule, scope, limit).record());
            }
            reported.push(Violation::new(rule, scope, limit));
        }
        reported.into_iter().for_each(|violation| drop(violation.record()));
        for ((_, scope), Tally { rule, rated, .. }) in tallies.into_iter().filter(|(_, tally)| tally.is_rated()) {
            let Some(at) = at() else { break };
            rule.accounts.charge((rule.quota(), scope.name()), rated, at);
        }
        Ok(())
    }

    /// Returns the reason why [`enforce`](Self::enforce) would refuse a command whose effects are not in the usage yet.
    pub(crate) fn predict(&self, effects: &[Effect<'_>], usage: impl Fn(Scope<'_>) -> Usage) -> Option<Violation> {
        let rules = self.rules.read();
        let enforced = tally(&rules, effects.iter().copied()).into_iter();
        enforced.filter(|(_, tally)| !tally.rule.quota().report_only).find_map(
            |((_, scope), Tally { rule, growth, .. })| {
                let after = || {
                    let before = usage(scope);
                    let keys = before.keys.saturating_add_signed(growth.keys);
                    Usage { keys, bytes: before.bytes.saturating_add_signed(growth.bytes), ..before }
                };
                Some(Violation::new(rule, scope, rule.stored.exceeded_by(scope, growth, after)?))
            },
        )
    }

    /// Admits a command within the rates. Calls `is_permitted` only if a rate applies: a command without permission
    /// must neither use up a rate nor reveal it, and apply refuses such a command.
    pub(crate) fn reserve(
        &self,
        effects: &[Effect<'_>],
        is_permitted: impl FnOnce() -> bool,
        now: Duration,
    ) -> Result<Vec<RateReservation>, ApiError> {
        let rules = self.rules.read();
        let (tallies, mut reservations) = (tally(&rules, effects.iter().copied()), Vec::new());
        if !tallies.iter().any(|(_, tally)| tally.is_rated()) || !is_permitted() {
            return Ok(reservations);
        }
        for ((_, scope), Tally { rule, rated, .. }) in tallies.into_iter().filter(|(_, tally)| tally.is_rated()) {
            match rule.accounts.reserve((rule.quota(), scope.name()), rated, self.rate_clock.now(now)) {
                Ok(reservation) => reservations.extend(reservation),
                Err(limit) if rule.quota().report_only => drop(Violation::new(rule, scope, limit).record()),
                Err(limit) => return Err(Violation::new(rule, scope, limit).record()),
            }
        }
        Ok(reservations)
    }

    /// Drops the state that only recent writes need.
    pub(crate) fn forget_settled(&self, now: Duration) {
        self.is_refusing.store(false, Ordering::Relaxed);
        self.rules.read().values().for_each(|rule| rule.accounts.close_settled(self.rate_clock.now(now)));
    }
}

impl Tally<'_> {
    fn is_rated(&self) -> bool {
        self.rated.writes > 0 && self.rule.quota().has_rate()
    }
}

fn tally<'a, 'k: 'a>(rules: &'a Rules, effects: impl Iterator<Item = Effect<'k>> + Clone) -> Tallies<'a> {
    let mut tallies = Tallies::new();
    let effects = effects.filter(|effect| effect.key != COMPACTION_KEY);
    let (puts, deletes) =
        (effects.clone().filter(|put| put.after.is_some()), effects.filter(|put| put.after.is_none()));
    for Effect { key, before, after } in puts.chain(deletes) {
        // A delete matters only in a scope with a put.
        if after.is_none() && tallies.is_empty() {
            break;
        }
        for (rule, scope) in matching(rules, key) {
            let tally = match tallies.entry((&rule.prefix[..], scope)) {
                Entry::Vacant(_) if after.is_none() => continue,
                entry => entry.or_insert(Tally { rule, growth: Growth::default(), rated: WriteCounts::default() }),
            };
            tally.growth.keys += i64::from(after.is_some()) - i64::from(before.is_some());
            tally.growth.bytes += after.unwrap_or(0).cast_signed() - before.unwrap_or(0).cast_signed();
            let is_renewal = before.is_some() && Effect::may_renew(key);
            if let Some(bytes) = after.filter(|_| !is_renewal) {
                tally.rated.add(WriteCounts { writes: 1, bytes });
            }
        }
    }
    tallies
}

/// Returns the quotas that apply to a key, each with the scope that it limits, the longest prefix first.
fn matching<'a>(rules: &'a Rules, key: &'a [u8]) -> impl Iterator<Item = (&'a Arc<Rule>, Scope<'a>)> {
    rules.prefixes_of(key).filter_map(move |rule| {
        if !rule.quota().each_child {
            return Some((rule, Scope::Prefix(&key[..rule.prefix.len()])));
        }
        let child = Scope::resource(rule.prefix.len(), key);
        (!is_overridden(rules, child)).then_some((rule, child))
    })
}

fn is_overridden(rules: &Rules, child: Scope<'_>) -> bool {
    rules.get(child.name()).is_some_and(|own| !own.quota().each_child && !own.quota().report_only)
}
