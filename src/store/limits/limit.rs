//! A limit that knows its holders, and keeps its last tenth for those who hold little of it.
//!
//! The account of memory counts what the holders take. A limit shrinks to what that account still allows.

use std::{
    cmp::Reverse,
    collections::{HashMap, hash_map::Entry},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use prometheus::IntGauge;

use crate::base::{
    memory::{Charge, MemoryAccount, Use, costs},
    metrics::Metrics,
    sort,
    sync::Mutex,
};

/// The last `1 / RESERVE_SHARE` of a limit is for clients that hold less than is free.
const RESERVE_SHARE: usize = 10;
/// Other streams leave `1 / RENEWALS_SHARE` of a limit to the renewals of leases.
const RENEWALS_SHARE: usize = 32;
/// Number of calls over HTTP/2 that the reserve of the memory covers.
const CALLS_MIN: u64 = 64;

/// The resource that a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitKind {
    /// Connections that have a stream.
    Connections,
    /// Calls that stay open.
    Streams,
    LockWaiters,
    /// Bytes of the memory for watches.
    Watches,
    /// Calls over HTTP/2 that are no streams.
    Requests,
    /// Leases of the cluster. Apply counts and limits them, and they have no holders.
    Leases,
}

impl LimitKind {
    /// Returns the label in metrics and logs.
    pub(crate) fn name(self) -> &'static str {
        match self {
            LimitKind::Connections => "stream_connections",
            LimitKind::Streams => "streams",
            LimitKind::LockWaiters => "lock_waiters",
            LimitKind::Watches => "watch_bytes",
            LimitKind::Requests => "http2_requests",
            LimitKind::Leases => "leases",
        }
    }

    /// Returns the use of memory, and the bytes that an amount takes. Connections and leases count their own memory.
    fn cost(self, amount: usize) -> (Use, u64) {
        let amount = amount as u64;
        match self {
            LimitKind::Connections => (Use::Connections, 0),
            LimitKind::Streams => (Use::Streams, amount * costs::STREAM_BYTES),
            LimitKind::LockWaiters => (Use::Waiters, amount * costs::WAITER_BYTES),
            LimitKind::Watches => (Use::Watches, costs::watches_bytes(amount)),
            LimitKind::Requests => (Use::Calls, amount * costs::CALL_BYTES),
            LimitKind::Leases => (Use::Leases, 0),
        }
    }

    /// Returns the size of the limit that the memory allows, if `used` units are taken.
    fn affordable(self, used: u64, account: &MemoryAccount) -> u64 {
        // Renewals need a stream, so watches and waiters end first.
        let beside_renewals = || account.available_to_streams().saturating_sub(account.shares().short_requests() / 4);
        match self {
            // An open connection needs no further memory for this limit.
            LimitKind::Connections => {
                let bytes = account.used(Use::Connections) + account.available(Use::Connections);
                (bytes / costs::DETACHED_CONNECTION_BYTES).max(used)
            }
            LimitKind::Streams => used + account.available_to_streams() / costs::STREAM_BYTES,
            LimitKind::LockWaiters => used + beside_renewals() / (costs::WAITER_BYTES + costs::LOCK_REQUEST_BYTES),
            LimitKind::Watches => used + beside_renewals() / costs::watches_bytes(1 << 10) * (1 << 10),
            // Idle connections must not keep a client from making any call.
            LimitKind::Requests => (used + account.available(Use::Calls) / costs::CALL_BYTES).max(CALLS_MIN),
            LimitKind::Leases => account.shares().leases() / costs::LEASE_PEAK_BYTES,
        }
    }
}

/// A client, as limits and logs know it.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) user: Option<Arc<str>>,
    pub(crate) address: SocketAddr,
}

impl Client {
    /// Takes an empty user for a client without a login, and no address for the member itself.
    pub(crate) fn new(user: &str, address: Option<SocketAddr>) -> Client {
        let address = address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into());
        Client { user: (!user.is_empty()).then(|| user.into()), address }
    }

    fn holder(&self) -> Holder {
        self.user.clone().map_or(Holder::Address(self.address.ip().to_canonical()), Holder::User)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holder().fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Holder {
    User(Arc<str>),
    Address(IpAddr),
    /// Without logins, the clients behind a proxy or on one host differ only in their connections.
    Connection(SocketAddr),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Holder::User(name) => write!(f, "user {name}"),
            Holder::Address(address) => write!(f, "address {address}"),
            Holder::Connection(address) => write!(f, "connection {address}"),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Limit {
    pub(crate) kind: LimitKind,
    used: IntGauge,
    /// Size of the limit if the memory suffices.
    max: AtomicUsize,
    max_gauge: IntGauge,
    memory: Charge,
    /// The amount of each holder, and the address from which it has last taken some.
    holders: Mutex<HashMap<Holder, (usize, IpAddr)>>,
}

/// A part of a limit. Dropping it gives the part back.
#[derive(Debug)]
pub(crate) struct Hold {
    limit: Arc<Limit>,
    amount: usize,
    /// `None` if the limit has not recorded the holder.
    client: Option<Client>,
}

impl Limit {
    pub(crate) fn new(kind: LimitKind, max: usize, account: &Arc<MemoryAccount>, metrics: &Metrics) -> Arc<Limit> {
        let [used, max_gauge] =
            [&metrics.limit_used, &metrics.limit_max].map(|all| all.with_label_values(&[kind.name()]));
        let memory = account.charge(kind.cost(0).0, 0);
        let limit = Limit { kind, used, max: max.into(), max_gauge, memory, holders: Mutex::default() };
        limit.publish();
        Arc::new(limit)
    }

    pub(crate) fn set_max(&self, max: usize) {
        self.max.store(max, Ordering::Relaxed);
        self.publish();
    }

    /// Updates the metric of the size.
    pub(crate) fn publish(&self) {
        self.max_gauge.set(self.usage()[1].try_into().unwrap_or(i64::MAX));
    }

    /// Returns the used amount, and the largest one.
    pub(crate) fn usage(&self) -> [usize; 2] {
        let used = self.used.get().try_into().unwrap_or(0);
        let affordable = self.kind.affordable(used as u64, self.memory.account());
        [used, self.max.load(Ordering::Relaxed).min(affordable.try_into().unwrap_or(usize::MAX))]
    }

    fn hold(self: &Arc<Self>, amount: usize, client: Option<Client>) -> Hold {
        self.used.add(amount as i64);
        self.memory.grow(self.kind.cost(amount).1);
        Hold { limit: Arc::clone(self), amount, client }
    }

    pub(crate) fn take(self: &Arc<Self>, client: &Client, amount: usize) -> Option<Hold> {
        let [used, max] = self.usage();
        // Requests are too frequent for the lock, and one that floods the member also fills the upper half.
        if self.kind == LimitKind::Requests && used + amount <= max / 2 {
            return Some(self.hold(amount, None));
        }
        self.take_leaving(0, client, amount)
    }

    /// Like [`Limit::take`], but leaves a part to the renewals of leases.
    pub(crate) fn take_beside_renewals(self: &Arc<Self>, client: &Client, amount: usize) -> Option<Hold> {
        self.take_leaving(self.usage()[1] / RENEWALS_SHARE, client, amount)
    }

    fn take_leaving(self: &Arc<Self>, left: usize, client: &Client, amount: usize) -> Option<Hold> {
        let mut holders = self.holders.lock();
        let [used, max] = self.usage();
        let (free, reserve) = (max.saturating_sub(used + left), max / RESERVE_SHARE);
        let would_hold = |holder: &Holder| holders.get(holder).map_or(0, |(held, _)| *held) + amount;
        let (holder, connection) = self.holders_of(client);
        // Many connections of one address can take only half of the reserve.
        let is_admitted = amount + reserve <= free
            || would_hold(&holder) <= free
            || connection.as_ref().is_some_and(|connection| would_hold(connection) + reserve / 2 <= free);
        if !is_admitted {
            self.memory.account().check();
            return None;
        }
        for holder in connection.into_iter().chain([holder]) {
            let address = client.address.ip().to_canonical();
            let entry = holders.entry(holder).or_insert((0, address));
            *entry = (entry.0 + amount, address);
        }
        Some(self.hold(amount, Some(client.clone())))
    }

    fn holders_of(&self, client: &Client) -> (Holder, Option<Holder>) {
        let has_connection = client.user.is_none() && self.kind != LimitKind::Connections;
        (client.holder(), has_connection.then_some(Holder::Connection(client.address)))
    }

    /// Describes the users and addresses that hold the most, largest first.
    pub(crate) fn largest_holders(&self, count: usize) -> Vec<String> {
        let mut all = Vec::from_iter(self.holders.lock().iter().map(|(holder, held)| (holder.clone(), *held)));
        all.retain(|(holder, _)| !matches!(holder, Holder::Connection(_)));
        sort::by_key(&mut all, |(_, (amount, _))| Reverse(*amount));
        let describe = |(holder, (amount, address)): (Holder, (usize, IpAddr))| match holder {
            Holder::User(_) if !address.is_unspecified() => format!("{holder} holds {amount}, last from {address}"),
            _ => format!("{holder} holds {amount}"),
        };
        all.into_iter().take(count).map(describe).collect()
    }
}

impl Hold {
    pub(crate) fn amount(&self) -> usize {
        self.amount
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            let (mut holders, (holder, connection)) = (self.limit.holders.lock(), self.limit.holders_of(client));
            for holder in connection.into_iter().chain([holder]) {
                if let Entry::Occupied(mut entry) = holders.entry(holder) {
                    entry.get_mut().0 -= self.amount;
                    if entry.get().0 == 0 {
                        entry.remove();
                    }
                }
            }
        }
        self.limit.used.sub(self.amount as i64);
        self.limit.memory.shrink(self.limit.kind.cost(self.amount).1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(user: &str, host: u8, port: u16) -> Client {
        Client::new(user, Some(([10, 0, 0, host], port).into()))
    }

    fn leak(limit: &Arc<Limit>, client: &Client) -> Vec<Hold> {
        std::iter::from_fn(|| limit.take(client, 1)).collect()
    }

    #[test]
    fn each_further_leak_gets_half_of_the_rest() {
        let limit = Limit::new(LimitKind::Streams, 1_000, &MemoryAccount::new(u64::MAX), &Metrics::new());
        let leaks = ["a", "a", "b", "c"].map(|user| leak(&limit, &client(user, 1, fastrand::u16(..))));
        assert_eq!(leaks.each_ref().map(Vec::len), [900, 0, 50, 25]);
        assert_eq!(limit.largest_holders(1), ["user a holds 900, last from 10.0.0.1"]);
        drop(leaks);
        assert_eq!((limit.usage(), limit.holders.lock().len()), ([0, 1_000], 0));
    }

    #[test]
    fn many_small_clients_get_the_whole_limit_and_no_more() {
        let limit = Limit::new(LimitKind::Connections, 200, &MemoryAccount::new(u64::MAX), &Metrics::new());
        let holds = Vec::from_iter((0..=255).filter_map(|host| limit.take(&client("", host, 1), 1)));
        assert_eq!(holds.len(), 200);
    }

    #[test]
    fn without_logins_new_connections_of_an_address_get_half_of_the_reserve() {
        for (kind, expected) in [(LimitKind::Streams, 950), (LimitKind::Requests, 950), (LimitKind::Connections, 900)] {
            let limit = Limit::new(kind, 1_000, &MemoryAccount::new(u64::MAX), &Metrics::new());
            let first = leak(&limit, &client("", 1, 0));
            let later = Vec::from_iter((1..100).flat_map(|port| leak(&limit, &client("", 1, port))));
            assert_eq!((first.len(), first.len() + later.len()), (900, expected), "{kind:?}");
            assert!(limit.take(&client("", 2, 0), 10).is_some());
        }
    }

    #[test]
    fn limits_share_the_memory_and_follow_its_limit() {
        let (account, metrics) = (MemoryAccount::new(2 << 30), Metrics::new());
        let [watches, streams, calls] = [LimitKind::Watches, LimitKind::Streams, LimitKind::Requests]
            .map(|kind| Limit::new(kind, 256 << 20, &account, &metrics));
        assert_eq!(watches.usage(), [0, 256 << 20]);
        account.set_limit(64 << 20);
        let held = Vec::from_iter((0..=255).flat_map(|host| {
            let watches = &watches;
            std::iter::from_fn(move || watches.take(&client("", host, 1), 1 << 10))
        }));
        assert_eq!(account.used(Use::Watches), costs::watches_bytes(held.len() as u64 * 1024));
        assert!((16 << 10..24 << 10).contains(&held.len()), "{}", held.len());
        let renewals = leak(&streams, &client("a", 1, 1));
        assert!((50..150).contains(&renewals.len()), "{}", renewals.len());
        assert!(leak(&calls, &client("a", 1, 1)).len() > 100 && account.overdraft() == 0);
        drop((held, renewals));
        assert_eq!(account.uses().map(|(_, bytes)| bytes).sum::<u64>(), 0);
    }

    #[test]
    fn a_client_that_has_leaked_watches_can_still_renew() {
        let (limit, client) =
            (Limit::new(LimitKind::Streams, 3_200, &MemoryAccount::new(u64::MAX), &Metrics::new()), client("a", 1, 1));
        let watches = Vec::from_iter(std::iter::from_fn(|| limit.take_beside_renewals(&client, 1)));
        assert_eq!((watches.len(), leak(&limit, &client).len()), (2_780, 100));
    }
}
