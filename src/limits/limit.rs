//! A limit that knows its holders, and keeps its last tenth for those who hold little of it.

use std::{
    cmp::Reverse,
    collections::{HashMap, hash_map::Entry},
    fmt,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use parking_lot::Mutex;
use prometheus::IntGauge;

use crate::{metrics::Metrics, sort};

/// The last `1 / RESERVE_SHARE` of a limit is for clients that hold less than is free.
const RESERVE_SHARE: usize = 10;
/// Other streams leave `1 / RENEWALS_SHARE` of a limit to the renewals of leases.
const RENEWALS_SHARE: usize = 32;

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
    max: IntGauge,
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
    pub(crate) fn new(kind: LimitKind, max: usize, metrics: &Metrics) -> Arc<Limit> {
        let [used, gauge] = [&metrics.limit_used, &metrics.limit_max].map(|all| all.with_label_values(&[kind.name()]));
        let limit = Limit { kind, used, max: gauge, holders: Mutex::default() };
        limit.set_max(max);
        Arc::new(limit)
    }

    pub(crate) fn set_max(&self, max: usize) {
        self.max.set(max.try_into().unwrap_or(i64::MAX));
    }

    /// Returns the used amount, and the largest one.
    pub(crate) fn usage(&self) -> [usize; 2] {
        [&self.used, &self.max].map(|gauge| gauge.get().try_into().unwrap_or(0))
    }

    pub(crate) fn take(self: &Arc<Self>, client: &Client, amount: usize) -> Option<Hold> {
        let [used, max] = self.usage();
        // Requests are too frequent for the lock, and one that floods the member also fills the upper half.
        if self.kind == LimitKind::Requests && used + amount <= max / 2 {
            self.used.add(amount as i64);
            return Some(Hold { limit: Arc::clone(self), amount, client: None });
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
            return None;
        }
        for holder in connection.into_iter().chain([holder]) {
            let address = client.address.ip().to_canonical();
            let entry = holders.entry(holder).or_insert((0, address));
            *entry = (entry.0 + amount, address);
        }
        self.used.add(amount as i64);
        Some(Hold { limit: Arc::clone(self), amount, client: Some(client.clone()) })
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
        let limit = Limit::new(LimitKind::Streams, 1_000, &Metrics::new());
        let leaks = ["a", "a", "b", "c"].map(|user| leak(&limit, &client(user, 1, fastrand::u16(..))));
        assert_eq!(leaks.each_ref().map(Vec::len), [900, 0, 50, 25]);
        assert_eq!(limit.largest_holders(1), ["user a holds 900, last from 10.0.0.1"]);
        drop(leaks);
        assert_eq!((limit.usage(), limit.holders.lock().len()), ([0, 1_000], 0));
    }

    #[test]
    fn many_small_clients_get_the_whole_limit_and_no_more() {
        let limit = Limit::new(LimitKind::Connections, 200, &Metrics::new());
        let holds = Vec::from_iter((0..=255).filter_map(|host| limit.take(&client("", host, 1), 1)));
        assert_eq!(holds.len(), 200);
    }

    #[test]
    fn without_logins_new_connections_of_an_address_get_half_of_the_reserve() {
        for (kind, expected) in [(LimitKind::Streams, 950), (LimitKind::Requests, 950), (LimitKind::Connections, 900)] {
            let limit = Limit::new(kind, 1_000, &Metrics::new());
            let first = leak(&limit, &client("", 1, 0));
            let later = Vec::from_iter((1..100).flat_map(|port| leak(&limit, &client("", 1, port))));
            assert_eq!((first.len(), first.len() + later.len()), (900, expected), "{kind:?}");
            assert!(limit.take(&client("", 2, 0), 10).is_some());
        }
    }

    #[test]
    fn a_client_that_has_leaked_watches_can_still_renew() {
        let (limit, client) = (Limit::new(LimitKind::Streams, 3_200, &Metrics::new()), client("a", 1, 1));
        let watches = Vec::from_iter(std::iter::from_fn(|| limit.take_beside_renewals(&client, 1)));
        assert_eq!((watches.len(), leak(&limit, &client).len()), (2_780, 100));
    }
}
