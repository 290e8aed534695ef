//! Memory budget that requests in flight share.
//!
//! Small requests and responses are not counted. Larger ones wait until enough memory is free, so a burst of large
//! requests takes more time instead of more memory. Free memory goes alternately to the oldest and to the newest
//! waiting request. So old requests are not starved, and a new request is served soon even if hundreds of older ones
//! are waiting. When memory is short, the module closes connections whose clients hold memory, but send their request
//! or read their response too slowly.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use super::control::ConnectionControl;
use crate::{
    error::ApiError,
    memory::{CONNECTION_SHARE, SMALL_BYTES_MAX, SMALL_HTTP2_BYTES_MAX},
};
use bytes::Bytes;
use hyper::Version;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::timeout,
};

/// Maximum number of requests that wait for memory.
const WAITING_MAX: usize = 16_384;
/// Longest wait for memory that the connection itself holds, for example in responses that its client has not read.
const OWN_WAIT_MAX: Duration = Duration::from_secs(120);
/// Longest wait for memory that other connections hold.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(30);
/// Longest time that a request waits for more memory while it already holds some. It is short, because such requests
/// could wait for each other.
const GROWTH_WAIT_MAX: Duration = Duration::from_secs(3);
/// Time that a client may hold memory without progress while other requests wait for memory.
const CLIENT_HOLDS_MAX: Duration = Duration::from_secs(2);
/// Bytes that a client may hold for each byte that it sends or reads within [`CLIENT_HOLDS_MAX`]. A request holds four
/// times its size, so a client must send the request within half a minute.
const HELD_BYTES_PER_PROGRESS: u64 = 60;
/// Pause between two attempts to reclaim memory.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the size of the largest response that is not counted, in bytes.
pub(crate) fn uncounted_bytes_max(version: Version) -> usize {
    if version == Version::HTTP_2 { SMALL_HTTP2_BYTES_MAX } else { SMALL_BYTES_MAX }
}

/// A memory budget. Clones share the same memory.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Mutex<BudgetState>>);

#[derive(Debug)]
struct BudgetState {
    bytes_max: i64,
    /// Negative if responses became larger than expected.
    free_bytes: i64,
    /// Requests that wait for memory, oldest first.
    waiting: VecDeque<Waiter>,
    /// True if the newest waiting request is served next.
    newest_is_next: bool,
    /// Memory held by clients that are sending a request or reading a response, oldest first.
    held_by_clients: BTreeMap<u64, ClientHold>,
    last_hold: u64,
    reclaimed_at: Option<Instant>,
}

#[derive(Debug)]
struct Waiter {
    bytes: i64,
    granted: oneshot::Sender<Grant>,
}

#[derive(Debug)]
struct ClientHold {
    bytes: i64,
    since: Instant,
    /// Traffic of the connection up to `since`, in bytes.
    traffic_bytes: u64,
    connection: ConnectionControl,
}

impl ClientHold {
    fn begin(bytes: i64, connection: ConnectionControl) -> ClientHold {
        ClientHold { bytes, since: Instant::now(), traffic_bytes: connection.traffic_bytes(), connection }
    }

    /// Returns true if the client has held the memory for too long without progress. Progress restarts the time.
    fn is_stalled(&mut self) -> bool {
        if self.since.elapsed() < CLIENT_HOLDS_MAX {
            return false;
        }
        let moved_bytes = self.connection.traffic_bytes() - self.traffic_bytes;
        if moved_bytes <= self.bytes.unsigned_abs() / HELD_BYTES_PER_PROGRESS {
            return true;
        }
        *self = ClientHold::begin(self.bytes, self.connection.clone());
        false
    }
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Budget {
        let bytes_max = signed(bytes_max);
        Budget(Arc::new(Mutex::new(BudgetState {
            bytes_max,
            free_bytes: bytes_max,
            waiting: VecDeque::new(),
            newest_is_next: false,
            held_by_clients: BTreeMap::new(),
            last_hold: 0,
            reclaimed_at: None,
        })))
    }

    /// Takes memory if enough is free. Waiting requests go first, unless `overtakes` is set.
    fn try_take(&self, bytes: usize, overtakes: bool) -> Option<Grant> {
        let mut state = self.0.lock();
        let bytes = signed(bytes).min(state.bytes_max);
        ((overtakes || state.waiting.is_empty()) && state.covers(bytes)).then(|| self.grant(&mut state, bytes))
    }

    fn grant(&self, state: &mut BudgetState, bytes: i64) -> Grant {
        state.free_bytes -= bytes;
        Grant { budget: self.clone(), bytes, client_hold: None, own: None }
    }

    /// Waits until enough memory is free, and takes it.
    async fn take(&self, bytes: usize, wait_max: Duration) -> Result<Grant, ApiError> {
        if let Some(grant) = self.try_take(bytes, false) {
            return Ok(grant);
        }
        let (granted, mut receiver) = oneshot::channel();
        {
            let mut state = self.0.lock();
            if state.waiting.len() >= WAITING_MAX {
                return Err(ApiError::TooManyRequests);
            }
            let bytes = signed(bytes).min(state.bytes_max);
            state.waiting.push_back(Waiter { bytes, granted });
        }
        let granted = async {
            loop {
                self.reclaim();
                if let Ok(Ok(grant)) = timeout(RECLAIM_INTERVAL, &mut receiver).await {
                    return grant;
                }
            }
        };
        timeout(wait_max, granted).await.map_err(|_| ApiError::TooManyRequests)
    }

    /// Closes connections whose clients hold memory without progress, oldest first, until all waiting requests are
    /// covered.
    fn reclaim(&self) {
        let mut state = self.0.lock();
        // Remove requests that no longer wait. Their channels are closed.
        state.waiting.retain(|waiter| !waiter.granted.is_closed());
        self.serve_waiting(&mut state);
        if state.reclaimed_at.is_some_and(|at| at.elapsed() < RECLAIM_INTERVAL) {
            return;
        }
        let waiting_bytes = state.waiting.iter().map(|waiter| waiter.bytes).sum::<i64>().min(state.bytes_max);
        let mut missing_bytes = waiting_bytes - state.free_bytes;
        let BudgetState { held_by_clients, reclaimed_at, .. } = &mut *state;
        held_by_clients.retain(|_, hold| {
            if missing_bytes <= 0 || !hold.is_stalled() {
                return true;
            }
            hold.connection.close_now();
            missing_bytes -= hold.bytes;
            *reclaimed_at = Some(Instant::now());
            false
        });
    }

    fn serve_waiting(&self, state: &mut BudgetState) {
        while let Some(waiter) = state.pop_covered() {
            let grant = self.grant(state, waiter.bytes);
            if let Err(mut unwanted) = waiter.granted.send(grant) {
                state.free_bytes += unwanted.bytes;
                // The lock is held, so dropping the grant must not try to return memory.
                unwanted.bytes = 0;
            }
        }
    }
}

impl BudgetState {
    fn covers(&self, bytes: i64) -> bool {
        self.free_bytes >= bytes
    }

    /// Removes the next request from the queue if enough memory is free for it, or if the request no longer waits.
    fn pop_covered(&mut self) -> Option<Waiter> {
        let next = if self.newest_is_next { self.waiting.back() } else { self.waiting.front() }?;
        if !next.granted.is_closed() && !self.covers(next.bytes) {
            return None;
        }
        let waiter = if self.newest_is_next { self.waiting.pop_back() } else { self.waiting.pop_front() };
        self.newest_is_next = !self.newest_is_next;
        waiter
    }
}

/// Memory that a request may use. Dropping the grant returns the memory to the budget.
#[derive(Debug)]
pub(crate) struct Grant {
    budget: Budget,
    bytes: i64,
    client_hold: Option<u64>,
    /// Permits from the share of the connection.
    own: Option<OwnedSemaphorePermit>,
}

impl Grant {
    /// Adjusts the grant to the memory that is really used. Never waits: if the budget is exceeded, later requests wait
    /// instead.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let mut state = self.budget.0.lock();
        let bytes = signed(bytes);
        state.free_bytes += self.bytes - bytes;
        self.bytes = bytes;
        self.budget.serve_waiting(&mut state);
    }

    /// Adds the memory of another grant.
    pub(crate) fn add(&mut self, mut other: Grant) {
        self.bytes += std::mem::take(&mut other.bytes);
        match (&mut self.own, other.own.take()) {
            (Some(own), Some(more)) => own.merge(more),
            (own, more) => *own = own.take().or(more),
        }
    }

    /// Splits off memory for one part of a response. If this grant is too small, the rest is taken from the budget
    /// without waiting.
    pub(crate) fn split(&mut self, bytes: usize) -> Grant {
        let split_bytes = self.bytes.min(signed(bytes));
        self.bytes -= split_bytes;
        let own = self.own.as_mut().and_then(|own| {
            let permits = usize::try_from(split_bytes).unwrap_or(0).min(own.num_permits());
            own.split(permits)
        });
        let mut part = Grant { budget: self.budget.clone(), bytes: split_bytes, client_hold: None, own };
        if signed(bytes) > split_bytes {
            part.resize(bytes);
        }
        part
    }

    /// Returns true if more memory is in use than the budget allows.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.budget.0.lock().free_bytes < 0
    }

    /// Marks the memory as held by the client of `account`. Under pressure, that client must make progress or its
    /// connection is closed.
    pub(crate) fn hold_by_client(&mut self, account: &Account) {
        self.release_by_client();
        let mut state = self.budget.0.lock();
        state.last_hold += 1;
        let hold = ClientHold::begin(self.bytes, account.0.connection.clone());
        let number = state.last_hold;
        state.held_by_clients.insert(number, hold);
        self.client_hold = Some(number);
    }

    /// Marks the memory as no longer held by the client.
    pub(crate) fn release_by_client(&mut self) {
        if let Some(number) = self.client_hold.take() {
            self.budget.0.lock().held_by_clients.remove(&number);
        }
    }

    /// Like [`Grant::attach`], but first adjusts the grant to the size of the response, and marks the memory as held by
    /// the client.
    pub(crate) fn attach_response(mut self, text: impl AsRef<[u8]> + Send + 'static, account: &Account) -> Bytes {
        self.resize(text.as_ref().len());
        self.hold_by_client(account);
        self.attach(text)
    }

    /// Returns the text as [`Bytes`] that hold the grant until the connection has written them.
    pub(crate) fn attach(self, text: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        Bytes::from_owner(Granted { text, _grant: self })
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if self.bytes == 0 && self.client_hold.is_none() {
            return;
        }
        self.release_by_client();
        let mut state = self.budget.0.lock();
        state.free_bytes += self.bytes;
        self.budget.serve_waiting(&mut state);
    }
}

struct Granted<T> {
    text: T,
    _grant: Grant,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for Granted<T> {
    fn as_ref(&self) -> &[u8] {
        self.text.as_ref()
    }
}

/// A connection's access to the budget. No connection can take all of it.
#[derive(Clone, Debug)]
pub(crate) struct Account(Arc<Share>);

#[derive(Debug)]
struct Share {
    budget: Budget,
    own: Arc<Semaphore>,
    own_bytes_max: usize,
    has_refused: AtomicBool,
    connection: ConnectionControl,
}

impl Account {
    pub(crate) fn new(budget: Budget, connection: ConnectionControl) -> Account {
        let bytes_max = usize::try_from(budget.0.lock().bytes_max).unwrap_or(usize::MAX);
        let own_bytes_max = (bytes_max / CONNECTION_SHARE).max(1);
        let own = Arc::new(Semaphore::new(own_bytes_max));
        Account(Arc::new(Share { budget, own, own_bytes_max, has_refused: false.into(), connection }))
    }

    fn refuse(&self) -> ApiError {
        self.0.has_refused.store(true, Ordering::Relaxed);
        ApiError::TooManyRequests
    }

    /// Returns true if a request has not got its memory since the last call.
    pub(crate) fn take_refusal(&self) -> bool {
        self.0.has_refused.swap(false, Ordering::Relaxed)
    }

    /// Returns the number of permits that a grant of `bytes` takes from the share of its connection: at most the whole
    /// share.
    fn own_bytes(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(self.0.own_bytes_max)).unwrap_or(u32::MAX)
    }

    /// Takes memory if enough is free, even if other requests already wait for it.
    pub(crate) fn try_take(&self, bytes: usize) -> Option<Grant> {
        let own = Arc::clone(&self.0.own).try_acquire_many_owned(self.own_bytes(bytes)).ok()?;
        let mut grant = self.0.budget.try_take(bytes, true)?;
        grant.own = Some(own);
        Some(grant)
    }

    /// Waits until enough memory is free, and takes it.
    pub(crate) async fn take(&self, bytes: usize) -> Result<Grant, ApiError> {
        // Boxed to keep the future of a request small.
        Box::pin(self.take_more(bytes, 0)).await
    }

    /// Like [`Account::take`], for a request that already holds permits of the connection. It must not wait for those.
    async fn take_more(&self, bytes: usize, held_permits: usize) -> Result<Grant, ApiError> {
        let permits = self.own_bytes(bytes.min(self.0.own_bytes_max.saturating_sub(held_permits)));
        let own = timeout(OWN_WAIT_MAX, Arc::clone(&self.0.own).acquire_many_owned(permits)).await;
        let own = own.map_err(|_| self.refuse())?.map_err(|_| ApiError::Stopped)?;
        let mut grant = self.0.budget.take(bytes, MEMORY_WAIT_MAX).await.map_err(|_| self.refuse())?;
        grant.own = Some(own);
        Ok(grant)
    }
}

/// Memory of one request, from its body to its response.
#[derive(Debug)]
pub(crate) struct Memory {
    account: Account,
    grant: Option<Grant>,
}

impl Memory {
    pub(crate) fn new(account: &Account) -> Memory {
        Memory { account: account.clone(), grant: None }
    }

    /// Returns the number of bytes that the request may use.
    pub(crate) fn bytes(&self) -> usize {
        let granted = self.grant.as_ref().map_or(0, |grant| usize::try_from(grant.bytes).unwrap_or(0));
        granted.max(SMALL_BYTES_MAX)
    }

    /// Waits until the request may use `bytes` in total.
    pub(crate) async fn reserve(&mut self, bytes: usize) -> Result<(), ApiError> {
        if bytes <= self.bytes() {
            return Ok(());
        }
        // Boxed to keep the future of a request small, because few requests are large.
        Box::pin(self.grow(bytes)).await
    }

    async fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        match &mut self.grant {
            None => self.grant = Some(self.account.take(bytes).await?),
            Some(grant) => {
                let more = bytes - usize::try_from(grant.bytes).unwrap_or(0);
                let held_permits = grant.own.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
                let more = timeout(GROWTH_WAIT_MAX, self.account.take_more(more, held_permits)).await;
                grant.add(more.map_err(|_| self.account.refuse())??);
            }
        }
        Ok(())
    }

    /// Gives the reserved memory back.
    pub(crate) fn release(&mut self) {
        self.grant = None;
    }

    /// Marks the memory as held by the client, or as no longer held.
    pub(crate) fn set_held_by_client(&mut self, is_held: bool) {
        match &mut self.grant {
            Some(grant) if is_held => grant.hold_by_client(&self.account),
            Some(grant) => grant.release_by_client(),
            None => {}
        }
    }

    /// Takes the grant, if the request needed one.
    pub(crate) fn take_grant(&mut self) -> Option<Grant> {
        self.grant.take()
    }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::FutureExt as _;

    use super::*;

    const MIB: usize = 1 << 20;

    fn account(budget: &Budget) -> Account {
        Account::new(budget.clone(), ConnectionControl::default())
    }

    #[tokio::test]
    async fn a_request_grows_beyond_the_share_of_its_connection() {
        crate::clock::watchdog::arm();
        let mut memory = Memory::new(&account(&Budget::new(10 * MIB)));
        for bytes in [MIB, 4 * MIB, 6 * MIB] {
            assert_eq!(memory.reserve(bytes).now_or_never(), Some(Ok(())), "{bytes}");
            assert_eq!(memory.bytes(), bytes);
        }
    }

    #[tokio::test]
    async fn a_small_request_does_not_overtake_a_large_one() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(10 * MIB);
        let (first, second, third) = (account(&budget), account(&budget), account(&budget));
        let held = first.take(6 * MIB).await.unwrap();
        let mut large = Box::pin(second.take(8 * MIB));
        let mut small = Box::pin(third.take(MIB));
        assert!((&mut large).now_or_never().is_none());
        assert!((&mut small).now_or_never().is_none(), "overtakes a request that came first");
        drop(held);
        let large = large.await.unwrap();
        let small = small.await.unwrap();
        assert!(third.try_take(2 * MIB).is_none());
        drop((large, small));
        assert!(third.try_take(10 * MIB).is_some());
    }

    #[tokio::test]
    async fn a_new_request_does_not_wait_for_all_that_came_before() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(MIB);
        let client = account(&budget);
        let held = client.take(MIB).await.unwrap();
        let others: Vec<_> = (0..100).map(|_| account(&budget)).collect();
        let mut waiting: Vec<_> = others.iter().map(|other| Box::pin(other.take(MIB))).collect();
        assert!(waiting.iter_mut().all(|waiting| waiting.now_or_never().is_none()));
        drop(held);
        let oldest = (&mut waiting[0]).now_or_never().unwrap().unwrap();
        let late = account(&budget);
        let mut late = Box::pin(late.take(MIB));
        assert!((&mut late).now_or_never().is_none());
        drop(oldest);
        drop(late.now_or_never().unwrap().unwrap());
        assert!((&mut waiting[1]).now_or_never().is_some(), "the oldest is next again");
    }

    #[tokio::test]
    async fn returns_the_memory_of_a_request_that_no_longer_waits() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(MIB);
        let client = account(&budget);
        let held = client.take(MIB).await.unwrap();
        let other = account(&budget);
        let mut waiting = Box::pin(other.take(MIB));
        assert!((&mut waiting).now_or_never().is_none());
        drop(held);
        drop(waiting);
        assert!(client.try_take(MIB).is_some());
    }

    #[tokio::test]
    async fn limits_the_share_of_one_connection() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(10 * MIB);
        let greedy = account(&budget);
        let held: Vec<_> = std::iter::from_fn(|| greedy.try_take(MIB)).collect();
        assert_eq!(held.len(), 10 / CONNECTION_SHARE);
        assert!(greedy.take(MIB).now_or_never().is_none());
        assert!(account(&budget).try_take(8 * MIB).is_some());
    }

    #[tokio::test]
    async fn holds_the_memory_of_a_response_until_it_is_written() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(MIB);
        let client = account(&budget);
        let mut grant = client.take(MIB / 2).await.unwrap();
        grant.resize(MIB);
        let answer = grant.attach(vec![b'x'; MIB]);
        let part = answer.slice(..10);
        drop(answer);
        assert!(client.try_take(1).is_none());
        assert_eq!(part, "xxxxxxxxxx");
        drop(part);
        assert!(client.try_take(MIB).is_some());
    }

    #[tokio::test]
    async fn closes_connections_that_hold_memory_without_progress() {
        crate::clock::watchdog::arm();
        let budget = Budget::new(2 * MIB + 1);
        let (silent, busy, other) = (account(&budget), account(&budget), account(&budget));
        let mut held = silent.take(MIB).await.unwrap();
        held.hold_by_client(&silent);
        let working = busy.take(MIB).await.unwrap();
        let reading = account(&budget);
        let mut sent = reading.try_take(1).unwrap();
        sent.hold_by_client(&reading);
        let waiting = other.take(MIB);
        tokio::pin!(waiting);
        tokio::select! {
            _ = &mut waiting => panic!("no memory was free"),
            () = silent.0.connection.closed() => {}
            () = async { loop {
                reading.0.connection.add_traffic(1);
                tokio::time::sleep(Duration::from_millis(100)).await;
            } } => {}
        }
        assert!(reading.0.connection.closed().now_or_never().is_none(), "a client that reads keeps its connection");
        assert!(busy.0.connection.closed().now_or_never().is_none());
        drop(held);
        waiting.await.unwrap();
        drop(working);
    }
}
