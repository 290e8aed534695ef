//! Limits on the rate of writes.
//!
//! Each write costs the time that the rate needs for it. Every member charges all applied writes, so the rate holds for
//! the whole cluster. A member refuses writes while more than one second is unpaid, its own writes in flight included.

use std::{collections::HashMap, sync::Arc, time::Duration};

use super::{
    activity::WriteCounts,
    quota::{Limit, Quota},
};
use crate::base::sync::Mutex;

/// Unpaid time from which on writes are refused.
const BURST: Duration = Duration::from_secs(1);
/// Maximum number of children of one quota with unpaid time. Further children have no limit meanwhile.
const ACCOUNTS_MAX: usize = 100_000;

/// Time for the number of writes, and time for their bytes.
type Cost = [Duration; 2];

#[derive(Debug, Default)]
struct Account {
    /// Time of the monotonic clock at which all applied writes are paid.
    paid_at: Cost,
    in_flight: Cost,
}

/// The accounts of one quota, by the hash of their scope. A key can be too long to be kept.
#[derive(Clone, Debug, Default)]
pub(super) struct Accounts(Arc<Mutex<Ledger>>);

#[derive(Debug, Default)]
struct Ledger {
    /// The only account of a quota without children. Most quotas thus need no lookup.
    own: Account,
    children: HashMap<u64, Account>,
}

/// The cost of a write in flight. Dropping it releases the cost, which apply has charged if the write took effect.
#[derive(Debug)]
pub(crate) struct RateReservation {
    accounts: Accounts,
    account: Option<u64>,
    cost: Cost,
}

impl Accounts {
    /// Reserves the cost of a write. Fails with the exceeded limit.
    pub(super) fn reserve(
        &self,
        (quota, scope): (&Quota, &[u8]),
        counts: WriteCounts,
        now: Duration,
    ) -> Result<Option<RateReservation>, Limit> {
        let (id, cost) = (id_of(quota, scope), cost(quota, counts));
        let limits =
            [quota.writes_per_second.map(Limit::WritesPerSecond), quota.bytes_per_second.map(Limit::BytesPerSecond)];
        let mut accounts = self.0.lock();
        let Some(account) = open(&mut accounts, id) else { return Ok(None) };
        for (kind, limit) in limits.into_iter().enumerate() {
            let unpaid = account.paid_at[kind].saturating_sub(now) + account.in_flight[kind];
            if let Some(limit) = limit.filter(|_| unpaid >= BURST) {
                return Err(limit);
            }
        }
        account.in_flight = [0, 1].map(|kind| account.in_flight[kind] + cost[kind]);
        Ok(Some(RateReservation { accounts: self.clone(), account: id, cost }))
    }

    /// Charges a write that took effect at time `at`.
    pub(super) fn charge(&self, (quota, scope): (&Quota, &[u8]), counts: WriteCounts, at: Duration) {
        let mut accounts = self.0.lock();
        let Some(account) = open(&mut accounts, id_of(quota, scope)) else { return };
        // No refusal pays off the writes beyond a quota that only reports.
        let latest = if quota.report_only { at + 2 * BURST } else { Duration::MAX };
        for (paid_at, cost) in account.paid_at.iter_mut().zip(cost(quota, counts)) {
            *paid_at = (*paid_at).max(at).saturating_add(cost).min(latest);
        }
    }

    /// Removes the accounts in which nothing is unpaid.
    pub(super) fn close_settled(&self, now: Duration) {
        let is_open =
            |account: &Account| account.in_flight != Cost::default() || account.paid_at.iter().any(|at| *at > now);
        self.0.lock().children.retain(|_, account| is_open(account));
    }
}

impl Drop for RateReservation {
    fn drop(&mut self) {
        if let Some(account) = open(&mut self.accounts.0.lock(), self.account) {
            account.in_flight = [0, 1].map(|kind| account.in_flight[kind].saturating_sub(self.cost[kind]));
        }
    }
}

fn id_of(quota: &Quota, scope: &[u8]) -> Option<u64> {
    quota.each_child.then(|| xxhash_rust::xxh3::xxh3_64(scope))
}

fn open(Ledger { own, children: accounts }: &mut Ledger, id: Option<u64>) -> Option<&mut Account> {
    let Some(id) = id else { return Some(own) };
    if accounts.len() < ACCOUNTS_MAX { Some(accounts.entry(id).or_default()) } else { accounts.get_mut(&id) }
}

fn cost(quota: &Quota, WriteCounts { writes, bytes }: WriteCounts) -> Cost {
    [(writes, quota.writes_per_second), (bytes, quota.bytes_per_second)].map(|(amount, rate)| {
        let nanos = rate.map_or(0, |rate| amount.saturating_mul(1_000_000_000).div_ceil(rate.max(1)));
        Duration::from_nanos(nanos)
    })
}
