//! The account of a member's memory: the bytes that each kind of use holds, and the bytes that it may still take.
//!
//! Each use has its [`Share`]. Beyond it, a use borrows what the keys do not need. The keys never wait for that memory,
//! because all members must store them: if they grow, or the limit falls, the account is overdrawn until the API has
//! closed enough connections. The keys' share itself shrinks if the kernel counts much more than the account.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use tokio::sync::Notify;

use super::{LIMIT_BYTES_MIN, Share, Shares, system};

/// The account checks for a shortage whenever a use crosses a multiple of this size, in bytes.
const CHECK_STEP_BYTES: u64 = 128 << 10;

/// A kind of use of the memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// The key index, with the history.
    Keys,
    /// Leases, with their owners and the names of their keys.
    Leases,
    /// Users and roles.
    Users,
    /// The records of idempotency keys.
    Idempotency,
    /// Proposals, log entries, changes that are not in the data file, and the journal of the backup.
    Writes,
    /// A snapshot that is being installed, or a delete of many keys.
    Apply,
    Requests,
    Responses,
    /// Connections, with the state and the buffers of TLS and HTTP.
    Connections,
    /// The kernel's memory for the connections, without their data in transit.
    Sockets,
    /// Calls whose response has not begun, and those over HTTP/2 until it has ended.
    Calls,
    Streams,
    Watches,
    /// Events that wait for their clients.
    Events,
    /// Requests and responses that slow clients are sending or reading, outside the budgets that others wait for.
    Transfers,
    /// Calls that wait for a lock or an election.
    Waiters,
    Tokens,
    /// The part of `Requests` that is reserved for decoding and logging a body, beside the body itself.
    Reserved,
}

impl Use {
    const ALL: [Use; 18] = {
        use Use::*;
        [
            Keys,
            Leases,
            Users,
            Idempotency,
            Writes,
            Apply,
            Requests,
            Responses,
            Connections,
            Sockets,
            Calls,
            Streams,
            Watches,
            Events,
            Transfers,
            Waiters,
            Tokens,
            Reserved,
        ]
    };

    /// Returns the label in metrics and reports, and the share.
    const fn row(self) -> (&'static str, Share) {
        match self {
            Use::Keys => ("keys", Share::Keys),
            Use::Leases => ("leases", Share::Keys),
            Use::Users => ("users", Share::Keys),
            Use::Idempotency => ("idempotency", Share::Keys),
            Use::Writes => ("writes", Share::Writes),
            Use::Apply => ("apply", Share::Writes),
            Use::Requests => ("requests", Share::Requests),
            Use::Responses => ("responses", Share::Responses),
            Use::Connections => ("connections", Share::Clients),
            Use::Sockets => ("sockets", Share::Clients),
            Use::Calls => ("calls", Share::Clients),
            Use::Streams => ("streams", Share::Clients),
            Use::Watches => ("watches", Share::Clients),
            Use::Events => ("events", Share::Clients),
            Use::Transfers => ("transfers", Share::Clients),
            Use::Waiters => ("waiters", Share::Clients),
            Use::Tokens => ("tokens", Share::Clients),
            Use::Reserved => ("reserved", Share::Reserve),
        }
    }
}

/// The memory of one member. All sizes are in bytes.
#[derive(Debug)]
pub(crate) struct MemoryAccount {
    limit: AtomicU64,
    used: [AtomicU64; Use::ALL.len()],
    /// Further memory that the keys and the leases need at a start, or to be deleted.
    provisions: [AtomicU64; 2],
    /// The last reading of the anonymous memory of the process.
    anonymous: AtomicU64,
    /// That reading without the uses that end by themselves.
    lasting: AtomicU64,
    shortage: Notify,
}

impl MemoryAccount {
    pub(crate) fn new(limit: u64) -> Arc<MemoryAccount> {
        let (used, provisions, anonymous, lasting, shortage) = Default::default();
        Arc::new(MemoryAccount { limit: limit.into(), used, provisions, anonymous, lasting, shortage })
    }

    /// Returns an empty account with the current limit of the process.
    pub(crate) fn of_process() -> Arc<MemoryAccount> {
        MemoryAccount::new(system::limit_bytes())
    }

    pub(crate) fn shares(&self) -> Shares {
        Shares::of(self.limit.load(Relaxed))
    }

    pub(crate) fn set_limit(&self, limit: u64) {
        self.limit.store(limit, Relaxed);
        self.check();
    }

    pub(crate) fn used(&self, kind: Use) -> u64 {
        self.used[kind as usize].load(Relaxed)
    }

    /// Returns the label and the size of each use. `reserved` has the memory that is kept free for requests and deletes.
    pub(crate) fn uses(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let bytes = |kind| match kind {
            Use::Requests => self.used(kind).saturating_sub(self.used(Use::Reserved)),
            Use::Reserved => self.used(kind) + self.kept_for_deletes(self.shares()),
            _ => self.used(kind),
        };
        Use::ALL.into_iter().map(move |kind| (kind.row().0, bytes(kind)))
    }

    #[inline]
    fn used_of(&self, share: Share) -> u64 {
        Use::ALL.into_iter().filter(|kind| kind.row().1 == share).map(|kind| self.used(kind)).sum()
    }

    /// Records the total of a use that has no [`Charge`].
    pub(crate) fn report(&self, kind: Use, bytes: u64) {
        let before = self.used[kind as usize].swap(bytes, Relaxed);
        self.check_growth(before, bytes);
    }

    /// Like [`MemoryAccount::report`], for the keys or the leases. They need `peak_bytes` at a start, or to be deleted.
    pub(crate) fn report_stored(&self, kind: Use, bytes: u64, peak_bytes: u64) {
        self.provisions[kind as usize].store(peak_bytes.saturating_sub(bytes), Relaxed);
        let before = self.used[kind as usize].swap(bytes, Relaxed);
        // Only the kernel knows whether the new keys have found gaps in the heap.
        if has_crossed_step(before, bytes) {
            self.shortage.notify_one();
        }
    }

    /// Returns the most that [`MemoryAccount::stored_peak`] may reach. Requests and events do not lower it.
    pub(crate) fn stored_max(&self) -> u64 {
        self.shares().keys_beside(self.lasting.load(Relaxed) + self.used(Use::Sockets))
    }

    fn provision(&self) -> u64 {
        self.provisions.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// Returns the part of the provision that the keys do not lend.
    fn kept_for_deletes(&self, shares: Shares) -> u64 {
        self.provision().min(shares.kept_for_deletes())
    }

    /// Returns the peak of all stored data. The share of the keys limits this figure, which a restart does not change.
    pub(crate) fn stored_peak(&self) -> u64 {
        self.used_of(Share::Keys) + self.provision()
    }

    /// Returns the part of the keys' share that is neither used nor lent, and the excess if that part is negative.
    fn balance(&self, shares: Shares) -> (u64, u64) {
        let stored = self.used_of(Share::Keys) + self.kept_for_deletes(shares);
        let lendable = shares.keys_beside(self.process_bytes()).saturating_sub(stored);
        let borrowed_by = |share| self.used_of(share).saturating_sub(shares.bytes(share));
        let borrowed = borrowed_by(Share::Writes)
            + borrowed_by(Share::Requests)
            + borrowed_by(Share::Responses)
            + borrowed_by(Share::Clients);
        (lendable.saturating_sub(borrowed), borrowed.saturating_sub(lendable))
    }

    /// Returns the memory that a use may still take: the rest of its share, and what it can borrow.
    #[inline]
    pub(crate) fn available(&self, kind: Use) -> u64 {
        let (shares, share) = (self.shares(), kind.row().1);
        // Clients leave gaps in the heap that large blocks cannot use, so a large heap must not take all the rest.
        let kept = if share == Share::Clients && self.has_large_heap() { shares.kept_for_large_blocks() } else { 0 };
        shares.bytes(share).saturating_sub(self.used_of(share)) + self.balance(shares).0.saturating_sub(kept)
    }

    fn has_large_heap(&self) -> bool {
        self.anonymous.load(Relaxed) > self.limit.load(Relaxed) / 3
    }

    /// Like [`MemoryAccount::available_to_streams`], for transfers. They can make the heap large themselves.
    pub(crate) fn available_to_transfers(&self) -> u64 {
        let still_to_keep = if self.has_large_heap() { 0 } else { self.shares().kept_for_large_blocks() };
        self.available_to_streams().saturating_sub(still_to_keep)
    }

    /// Like [`MemoryAccount::available`], for a use that lasts as long as a client wants.
    pub(crate) fn available_to_streams(&self) -> u64 {
        self.available(Use::Streams).saturating_sub(self.shares().short_requests())
    }

    /// Returns the memory that a second key index may take, beside the present one and the clients.
    pub(crate) fn available_to_snapshot(&self) -> u64 {
        let shares = self.shares();
        let (free, excess) = self.balance(shares);
        (free + self.kept_for_deletes(shares)).saturating_sub(excess)
    }

    /// Records the anonymous memory of the process, as the kernel counts it.
    pub(crate) fn set_anonymous(&self, bytes: u64) {
        let temporary = [Use::Writes, Use::Apply, Use::Requests, Use::Responses, Use::Events, Use::Transfers];
        let temporary_bytes = temporary.into_iter().map(|kind| self.used(kind)).sum();
        self.anonymous.store(bytes, Relaxed);
        self.lasting.store(bytes.saturating_sub(temporary_bytes), Relaxed);
    }

    /// Returns the counted memory that is on the heap.
    pub(crate) fn heap_bytes(&self) -> u64 {
        let on_heap = Use::ALL.into_iter().filter(|kind| ![Use::Sockets, Use::Reserved].contains(kind));
        on_heap.map(|kind| self.used(kind)).sum()
    }

    /// Returns the memory that the kernel counts for the process, without the page cache.
    fn process_bytes(&self) -> u64 {
        self.anonymous.load(Relaxed) + self.used(Use::Sockets)
    }

    /// Returns true if the last reading of the anonymous memory restricts a use.
    pub(crate) fn is_restricted(&self) -> bool {
        let shares = self.shares();
        self.is_near_limit() || shares.keys_beside(self.process_bytes()) < shares.bytes(Share::Keys)
    }

    /// Returns true if large blocks would take the reserve, whatever the account has free: they do not fit into the gaps
    /// of the heap. The events count again, because they can grow much between two readings.
    pub(crate) fn is_near_limit(&self) -> bool {
        let shares = self.shares();
        let taken = self.process_bytes() + self.used(Use::Events);
        self.anonymous.load(Relaxed) > 0 && taken + shares.bytes(Share::Reserve) > shares.limit()
    }

    /// Returns true if streams will soon be refused, so that idle connections should give way.
    pub(crate) fn is_short(&self) -> bool {
        self.available_to_streams() < self.shares().short_requests() / 2
    }

    /// Returns the memory that the clients hold beyond their share.
    pub(crate) fn lent_to_clients(&self) -> u64 {
        self.used_of(Share::Clients).saturating_sub(self.shares().bytes(Share::Clients))
    }

    /// Returns the memory that the clients have borrowed, and must give back.
    pub(crate) fn overdraft(&self) -> u64 {
        let shares = self.shares();
        // A large delete may use what the keys have kept for it.
        let tolerated = shares.margin() + self.used(Use::Apply).min(self.kept_for_deletes(shares));
        self.balance(shares).1.saturating_sub(tolerated).min(self.lent_to_clients())
    }

    /// Returns true if there is an overdraft that would end if the clients read their events.
    pub(crate) fn is_overdrawn_by_events(&self) -> bool {
        (1..=self.used(Use::Events)).contains(&self.overdraft())
    }

    /// Returns the signal that wakes the task that reads the size of the process, and closes connections.
    pub(crate) fn shortage(&self) -> &Notify {
        &self.shortage
    }

    /// Signals a shortage, if there is one. While clients borrow, the kernel may see one before the account does.
    pub(crate) fn check(&self) {
        if self.is_short() || self.lent_to_clients() > 0 {
            self.shortage.notify_one();
        }
    }

    fn check_growth(&self, before: u64, after: u64) {
        if has_crossed_step(before, after) {
            self.check();
        }
    }

    /// Counts memory, even if it is not available.
    pub(crate) fn charge(self: &Arc<Self>, kind: Use, bytes: u64) -> Charge {
        let charge = Charge { account: Arc::clone(self), kind, bytes: AtomicU64::new(0) };
        charge.grow(bytes);
        charge
    }

    /// Logs a warning if the limit is too small for the stored data.
    pub(crate) fn warn_if_too_small(&self) {
        let shares = self.shares();
        if MemoryAccount::is_too_small(shares, self.stored_peak(), self.used_of(Share::Keys)) {
            MemoryAccount::warn_of_small_limit(shares, self.stored_peak());
        }
    }

    /// Returns true if a limit is too small for keys and leases with this peak, and this present size.
    pub(crate) fn is_too_small(shares: Shares, peak_bytes: u64, used_bytes: u64) -> bool {
        shares.limit() < LIMIT_BYTES_MIN
            || peak_bytes > shares.tolerated_keys()
            || used_bytes > MemoryAccount::loaded_bytes_max(shares)
    }

    /// Returns the memory that stored data can take at a start, which has neither clients nor writes.
    pub(crate) fn loaded_bytes_max(shares: Shares) -> u64 {
        shares.bytes(Share::Keys) + shares.bytes(Share::Clients) + shares.bytes(Share::Writes)
    }

    /// Logs that the limit is too small for keys and leases whose peak is `key_bytes`.
    pub(crate) fn warn_of_small_limit(shares: Shares, key_bytes: u64) {
        let limit_mib = shares.limit() >> 20;
        let minimum_mib = Shares::holding(key_bytes).limit() >> 20;
        tracing::warn!(
            "the memory limit of {limit_mib} MiB is too small, so the member may refuse writes or be killed: raise it \
             to at least {minimum_mib} MiB"
        );
    }
}

fn has_crossed_step(before: u64, after: u64) -> bool {
    after / CHECK_STEP_BYTES > before / CHECK_STEP_BYTES
}

/// Memory that an account counts until this is dropped.
#[derive(Debug)]
pub(crate) struct Charge {
    account: Arc<MemoryAccount>,
    kind: Use,
    bytes: AtomicU64,
}

impl Charge {
    pub(crate) fn account(&self) -> &Arc<MemoryAccount> {
        &self.account
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the most that this charge may hold at the moment, if it is the only one of its share.
    pub(crate) fn reachable(&self) -> u64 {
        let shares = self.account.shares();
        let own = shares.bytes(self.kind.row().1);
        if self.account.is_near_limit() {
            return own;
        }
        let (free, excess) = self.account.balance(shares);
        (self.bytes().max(own) + free).saturating_sub(excess).max(own)
    }

    pub(crate) fn grow(&self, bytes: u64) {
        self.bytes.fetch_add(bytes, Relaxed);
        let before = self.account.used[self.kind as usize].fetch_add(bytes, Relaxed);
        self.account.check_growth(before, before + bytes);
    }

    pub(crate) fn shrink(&self, bytes: u64) {
        self.bytes.fetch_sub(bytes, Relaxed);
        self.account.used[self.kind as usize].fetch_sub(bytes, Relaxed);
    }

    pub(crate) fn resize(&self, bytes: u64) {
        let before = self.bytes.swap(bytes, Relaxed);
        let change = bytes.wrapping_sub(before);
        let total = self.account.used[self.kind as usize].fetch_add(change, Relaxed);
        self.account.check_growth(total, total.wrapping_add(change));
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.account.used[self.kind as usize].fetch_sub(*self.bytes.get_mut(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn has_signaled(account: &MemoryAccount) -> bool {
        account.shortage().notified().now_or_never().is_some()
    }

    #[test]
    fn clients_borrow_what_the_keys_do_not_use_and_leave_the_other_shares() {
        let account = MemoryAccount::new(128 * MIB);
        let shares = account.shares();
        account.report_stored(Use::Keys, 10 * MIB, 14 * MIB);
        let streams = account.charge(Use::Streams, account.available_to_streams());
        let expected = shares.bytes(Share::Clients) + shares.bytes(Share::Keys) - 14 * MIB - shares.short_requests();
        assert_eq!((streams.bytes(), account.available_to_streams()), (expected, 0));
        let connections = account.charge(Use::Connections, account.available(Use::Connections));
        assert_eq!(connections.bytes(), shares.short_requests());
        assert_eq!(account.available(Use::Requests), shares.bytes(Share::Requests));
        assert_eq!(account.overdraft(), 0);
        drop((streams, connections));
        assert_eq!(account.uses().map(|(_, bytes)| bytes).sum::<u64>(), 14 * MIB);
    }

    #[test]
    fn growing_keys_and_a_lower_limit_take_back_only_borrowed_memory() {
        let account = MemoryAccount::new(256 * MIB);
        let watches = account.charge(Use::Watches, 100 * MIB);
        assert!(has_signaled(&account) && account.overdraft() == 0);
        account.set_limit(128 * MIB);
        assert!(has_signaled(&account) && account.overdraft() > 0);
        watches.resize(50 * MIB);
        assert_eq!(account.overdraft(), 0);
        account.report_stored(Use::Keys, 200 * MIB, 200 * MIB);
        assert!(has_signaled(&account));
        watches.resize(account.shares().bytes(Share::Clients) - MIB);
        assert_eq!((account.overdraft(), account.available(Use::Connections)), (0, MIB));
    }

    #[test]
    fn gaps_in_the_heap_take_memory_from_the_borrowers_and_the_keys() {
        let account = MemoryAccount::new(128 * MIB);
        let share = account.shares().bytes(Share::Keys);
        account.report_stored(Use::Keys, 40 * MIB, 40 * MIB);
        assert!(has_signaled(&account));
        let _streams = account.charge(Use::Streams, 40 * MIB);
        account.set_anonymous(100 * MIB);
        assert_eq!((account.stored_max(), account.overdraft(), account.is_restricted()), (share, 0, false));
        let sockets = account.charge(Use::Sockets, 8 * MIB);
        assert!(account.overdraft() > 0 && account.is_restricted());
        assert!(account.stored_max() > account.stored_peak(), "the borrowers give way first");
        drop(sockets);
        account.set_anonymous(114 * MIB);
        assert!(account.stored_max() < account.stored_peak());
        account.set_limit(256 * MIB);
        assert_eq!(account.stored_max(), account.shares().bytes(Share::Keys));
    }

    #[test]
    fn unread_events_take_no_memory_from_the_keys() {
        let account = MemoryAccount::new(128 * MIB);
        let _events = account.charge(Use::Events, 60 * MIB);
        account.set_anonymous(114 * MIB);
        assert_eq!(account.stored_max(), account.shares().bytes(Share::Keys));
        assert!(account.overdraft() > 0);
    }

    #[test]
    fn requests_borrow_nothing_while_the_process_is_near_its_limit() {
        let account = MemoryAccount::new(128 * MIB);
        let (requests, own) = (account.charge(Use::Requests, 0), account.shares().bytes(Share::Requests));
        account.set_anonymous(105 * MIB);
        assert!(requests.reachable() > own);
        let _events = account.charge(Use::Events, 8 * MIB);
        assert_eq!(requests.reachable(), own);
    }

    #[test]
    fn the_peak_of_the_stored_data_includes_leases_and_users() {
        let account = MemoryAccount::new(128 * MIB);
        account.report_stored(Use::Keys, 1, 10);
        account.report_stored(Use::Leases, 20, 200);
        account.report(Use::Users, 3_000);
        assert_eq!(account.stored_peak(), 3_210);
    }
}
