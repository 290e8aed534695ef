//! The queue in which requests in flight wait for their share of the account of memory.
//!
//! Small requests and responses are not counted. Larger ones wait until enough memory is free, so a burst of large
//! requests takes more time instead of more memory. Free memory goes alternately to the oldest and to the newest
//! waiting request. So old requests are not starved, and a new request is served soon even if hundreds of older ones
//! are waiting. A slow client keeps no other request waiting: see `client_holds`.

mod client_holds;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use self::client_holds::{ClientHolds, Penalty};
use super::control::ConnectionControl;
use crate::base::{
    error::ApiError,
    memory::{CONNECTION_SHARE, Charge, MemoryAccount, SMALL_BYTES_MAX, SMALL_HTTP2_BYTES_MAX, Shares, Use},
    sync::Mutex,
};
use bytes::Bytes;
use hyper::Version;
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
/// Pause between two attempts to reclaim memory.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(100);
/// Largest body that is never counted, in bytes.
const SHORT_BODY_BYTES_MAX: usize = 2 << 10;
/// An uncounted request takes at most the memory of this many connections.
const MEDIUM_BODY_CONNECTIONS: u64 = 4;

/// Returns the size of the largest response that is not counted, in bytes.
pub(crate) fn uncounted_bytes_max(version: Version) -> usize {
    if version == Version::HTTP_2 { SMALL_HTTP2_BYTES_MAX } else { SMALL_BYTES_MAX }
}

/// A memory budget. Clones share the same memory.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Mutex<BudgetState>>);

#[derive(Debug)]
struct BudgetState {
    /// The granted memory. It exceeds the maximum if responses became larger than expected.
    used: Charge,
    ceiling: Ceiling,
    /// Requests that wait for memory, oldest first.
    waiting: VecDeque<Waiter>,
    /// True if the newest waiting request is served next.
    newest_is_next: bool,
    client_holds: ClientHolds,
    /// Time of the last search for connections to close.
    searched_at: Option<Instant>,
}

/// The most that a budget may hold, even if more memory is available.
#[derive(Clone, Copy, Debug)]
enum Ceiling {
    Of(fn(Shares) -> u64),
    #[cfg(test)]
    Fixed(usize),
}

#[derive(Debug)]
struct Waiter {
    bytes: i64,
    granted: oneshot::Sender<Grant>,
}

impl Budget {
    /// Returns the budget for requests until their response begins.
    pub(crate) fn for_requests(account: &Arc<MemoryAccount>) -> Budget {
        Budget::with(account.charge(Use::Requests, 0), Ceiling::Of(Shares::requests))
    }

    /// Returns the budget for the later parts of long responses.
    pub(crate) fn for_responses(account: &Arc<MemoryAccount>) -> Budget {
        Budget::with(account.charge(Use::Responses, 0), Ceiling::Of(Shares::responses))
    }

    #[cfg(test)]
    pub(crate) fn new(bytes_max: usize) -> Budget {
        Budget::with(MemoryAccount::new(u64::MAX).charge(Use::Requests, 0), Ceiling::Fixed(bytes_max))
    }

    fn with(used: Charge, ceiling: Ceiling) -> Budget {
        Budget(Arc::new(Mutex::new(BudgetState {
            used,
            ceiling,
            waiting: VecDeque::new(),
            newest_is_next: false,
            client_holds: ClientHolds::default(),
            searched_at: None,
        })))
    }

    /// Takes memory if enough is free. Waiting requests go first, unless `overtakes` is set.
    fn try_take(&self, bytes: usize, overtakes: bool) -> Option<Grant> {
        let mut state = self.0.lock();
        if !overtakes && !state.waiting.is_empty() {
            return None;
        }
        let bytes = state.covered(signed(bytes)).or_else(|| {
            let missing_bytes = state.missing_bytes_for(signed(bytes));
            state.move_client_holds(missing_bytes, Instant::now());
            state.covered(signed(bytes))
        })?;
        Some(self.grant(&mut state, bytes))
    }

    fn grant(&self, state: &mut BudgetState, bytes: i64) -> Grant {
        state.add(bytes);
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
            state.waiting.push_back(Waiter { bytes: signed(bytes), granted });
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

    /// Frees the memory that slow clients hold, until all waiting requests are covered.
    fn reclaim(&self) {
        let mut state = self.0.lock();
        // Remove requests that no longer wait. Their channels are closed.
        state.waiting.retain(|waiter| !waiter.granted.is_closed());
        self.serve_waiting(&mut state);
        let (now, missing_bytes) = (Instant::now(), state.missing_bytes());
        state.move_client_holds(missing_bytes, now);
        self.serve_waiting(&mut state);
        let missing_bytes = state.missing_bytes();
        // Each waiting request gets here, and the search visits every hold.
        if missing_bytes > 0 && state.searched_at.is_none_or(|at| now - at >= RECLAIM_INTERVAL / 2) {
            state.searched_at = Some(now);
            let spared_bytes = state.bytes_max().unsigned_abs() / 2;
            state.client_holds.close_slow(missing_bytes, spared_bytes, now);
        }
    }

    fn serve_waiting(&self, state: &mut BudgetState) {
        while let Some(waiter) = state.pop_covered() {
            let grant = self.grant(state, waiter.bytes);
            if let Err(mut unwanted) = waiter.granted.send(grant) {
                state.add(-unwanted.bytes);
                // The lock is held, so dropping the grant must not try to return memory.
                unwanted.bytes = 0;
            }
        }
    }
}

impl BudgetState {
    fn ceiling_bytes(&self) -> u64 {
        match self.ceiling {
            Ceiling::Of(ceiling) => ceiling(self.used.account().shares()),
            #[cfg(test)]
            Ceiling::Fixed(bytes) => bytes as u64,
        }
    }

    /// Returns the most that the budget can hold at the moment, in bytes.
    fn bytes_max(&self) -> i64 {
        self.ceiling_bytes().min(self.used.reachable()).cast_signed()
    }

    fn free_bytes(&self) -> i64 {
        self.bytes_max() - self.used.bytes().cast_signed()
    }

    fn add(&mut self, bytes: i64) {
        self.used.resize(self.used.bytes().saturating_add_signed(bytes));
    }

    /// Returns the memory that the waiting requests lack, in bytes.
    fn missing_bytes(&self) -> u64 {
        self.missing_bytes_for(self.waiting.iter().map(|waiter| waiter.bytes).fold(0, i64::saturating_add))
    }

    fn missing_bytes_for(&self, wanted_bytes: i64) -> u64 {
        let missing_bytes = wanted_bytes.min(self.bytes_max()) - self.free_bytes();
        if wanted_bytes > 0 { missing_bytes.try_into().unwrap_or(0) } else { 0 }
    }

    fn move_client_holds(&mut self, missing_bytes: u64, now: Instant) {
        let moved_bytes = self.client_holds.move_out(missing_bytes, self.used.account(), now);
        self.add(-moved_bytes.cast_signed());
    }

    fn end_hold(&mut self, hold: &mut Option<u64>) {
        if let Some(number) = hold.take() {
            let moved_bytes = self.client_holds.end(number);
            self.add(moved_bytes.cast_signed());
        }
    }

    /// Returns the size of the grant for `bytes` if that memory is free. A request for more than the whole budget gets
    /// the whole budget.
    fn covered(&self, bytes: i64) -> Option<i64> {
        let bytes_max = self.bytes_max();
        Some(bytes.min(bytes_max)).filter(|bytes| self.used.bytes().cast_signed() + bytes <= bytes_max)
    }

    /// Removes the next request from the queue if enough memory is free for it, or if the request no longer waits.
    fn pop_covered(&mut self) -> Option<Waiter> {
        let next = if self.newest_is_next { self.waiting.back() } else { self.waiting.front() }?;
        let bytes = if next.granted.is_closed() { 0 } else { self.covered(next.bytes)? };
        let waiter = if self.newest_is_next { self.waiting.pop_back() } else { self.waiting.pop_front() };
        self.newest_is_next = !self.newest_is_next;
        Some(Waiter { bytes, ..waiter? })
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
    /// instead. Ends a hold by the client.
    pub(crate) fn resize(&mut self, bytes: usize) {
        let mut state = self.budget.0.lock();
        state.end_hold(&mut self.client_hold);
        let bytes = signed(bytes);
        state.add(bytes - self.bytes);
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
        self.budget.0.lock().free_bytes() < 0
    }

    /// Marks the memory as held by the client of `account`. If other requests need the memory, it moves to the
    /// connection, or the client must be quick to keep its connection.
    pub(crate) fn hold_by_client(&mut self, account: &Account) {
        self.begin_hold(account, Penalty::Close);
    }

    /// Like [`Grant::hold_by_client`], for memory that lasts for a whole response. It never closes the connection.
    pub(crate) fn hold_during_transfer(&mut self, account: &Account) {
        self.begin_hold(account, Penalty::None);
    }

    fn begin_hold(&mut self, account: &Account, penalty: Penalty) {
        self.release_by_client();
        let (bytes, connection) = (self.bytes.unsigned_abs(), account.0.connection.clone());
        self.client_hold = Some(self.budget.0.lock().client_holds.begin(bytes, penalty, connection, Instant::now()));
    }

    /// Marks the memory as no longer held by the client. Memory that has moved counts in the budget again.
    pub(crate) fn release_by_client(&mut self) {
        if self.client_hold.is_some() {
            self.budget.0.lock().end_hold(&mut self.client_hold);
        }
    }

    /// Adjusts the grant to the size of a response. Returns the response, which holds the memory until the client has
    /// read it.
    pub(crate) fn attach_response(mut self, text: impl AsRef<[u8]> + Send + 'static, account: &Account) -> Bytes {
        self.resize(text.as_ref().len());
        self.hold_by_client(account);
        attach(text, self)
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        if self.bytes == 0 && self.client_hold.is_none() {
            return;
        }
        let mut state = self.budget.0.lock();
        state.end_hold(&mut self.client_hold);
        state.add(-self.bytes);
        self.budget.serve_waiting(&mut state);
    }
}

/// Returns a text as [`Bytes`] that keep a guard until the connection has written them.
pub(crate) fn attach(text: impl AsRef<[u8]> + Send + 'static, guard: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Guarded { text, _guard: guard })
}

struct Guarded<T, G> {
    text: T,
    _guard: G,
}

impl<T: AsRef<[u8]>, G> AsRef<[u8]> for Guarded<T, G> {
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
    memory: Arc<MemoryAccount>,
    own: Arc<Semaphore>,
    own_bytes_max: usize,
    has_refused: AtomicBool,
    connection: ConnectionControl,
}

impl Account {
    pub(crate) fn new(budget: Budget, connection: ConnectionControl) -> Account {
        let bytes_max = usize::try_from(budget.0.lock().ceiling_bytes()).unwrap_or(usize::MAX);
        let memory = Arc::clone(budget.0.lock().used.account());
        let own_bytes_max = (bytes_max / CONNECTION_SHARE).max(1);
        let own = Arc::new(Semaphore::new(own_bytes_max));
        Account(Arc::new(Share { budget, memory, own, own_bytes_max, has_refused: false.into(), connection }))
    }

    pub(crate) fn connection(&self) -> &ConnectionControl {
        &self.0.connection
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
    /// The part of the grant that exceeds the body.
    reserved: Option<Box<Charge>>,
}

impl Memory {
    pub(crate) fn new(account: &Account) -> Memory {
        Memory { account: account.clone(), grant: None, reserved: None }
    }

    /// Returns the number of bytes that the request may use.
    pub(crate) fn bytes(&self) -> usize {
        let granted = self.grant.as_ref().map_or(0, |grant| usize::try_from(grant.bytes).unwrap_or(0));
        granted.max(SMALL_BYTES_MAX)
    }

    /// Returns true if the account must count a request with a body of this size. Medium ones stay uncounted while the
    /// share of the requests could hold one for each connection.
    pub(crate) fn counts_body(&self, bytes: usize) -> bool {
        let memory = &self.account.0.memory;
        let has_many_connections =
            || memory.used(Use::Connections) > memory.shares().requests() / MEDIUM_BODY_CONNECTIONS;
        bytes > SMALL_BYTES_MAX || (bytes > SHORT_BODY_BYTES_MAX && has_many_connections())
    }

    /// Like [`Memory::reserve`], for a body that is still arriving. Over HTTP/2, up to a window of it waits in memory
    /// meanwhile. Fails if the account lacks that memory.
    pub(crate) async fn reserve_for_body(&mut self, body_bytes: usize, bytes: usize) -> Result<(), ApiError> {
        // `reserve` ignores amounts of up to `SMALL_BYTES_MAX` bytes, so reserve at least one more.
        let bytes = bytes.max(SMALL_BYTES_MAX + 1);
        let Share { memory, connection, budget, .. } = &*self.account.0;
        // Only HTTP/2 has both pings and bodies.
        let window_bytes = if connection.pinged_since().is_some() { memory.shares().stream_window() } else { 0 };
        let buffered_bytes = u64::from(window_bytes).min(body_bytes as u64);
        let must_wait = || budget.try_take(bytes, true).is_none();
        if buffered_bytes > 0 && buffered_bytes > memory.available_to_streams() && must_wait() {
            return Err(self.account.refuse());
        }
        let _buffered = memory.charge(Use::Calls, buffered_bytes);
        self.reserve(bytes).await?;
        let reserved_bytes = self.bytes().saturating_sub(body_bytes) as u64;
        self.reserved = Some(Box::new(self.account.0.memory.charge(Use::Reserved, reserved_bytes)));
        Ok(())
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
                // A request that asks for more than the whole budget would wait for its own memory.
                let wanted_bytes = signed(bytes).min(grant.budget.0.lock().bytes_max());
                let Ok(more @ 1..) = usize::try_from(wanted_bytes - grant.bytes) else { return Ok(()) };
                let held_permits = grant.own.as_ref().map_or(0, OwnedSemaphorePermit::num_permits);
                let more = timeout(GROWTH_WAIT_MAX, self.account.take_more(more, held_permits)).await;
                grant.add(more.map_err(|_| self.account.refuse())??);
            }
        }
        Ok(())
    }

    /// Gives the reserved memory back.
    pub(crate) fn release(&mut self) {
        drop(self.take_grant());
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
        self.reserved = None;
        self.grant.take()
    }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
