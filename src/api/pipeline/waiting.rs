//! Calls that stay open, and their parts of the shared limits.

use std::sync::Arc;

use tokio::time::Instant;

use super::{admission::StreamHolds, call::Call};
use crate::{
    api::request::limits::BODY_READ_MAX,
    base::{error::ApiError, memory::Use},
    store::limits::{self, Client, Hold, Limit, LimitKind},
};

/// Largest body of renewals that counts as a request that ends at once, in bytes.
const SHORT_RENEWALS_BYTES_MAX: u64 = 4 << 10;

impl Call {
    /// Marks a call whose duration is up to clients: a stream or a long poll. Such a call is never logged as slow.
    pub(crate) fn begin_waiting(&mut self) -> Result<(), ApiError> {
        self.begin_stream(if self.admission.is_brief { Limit::take } else { Limit::take_beside_renewals })
    }

    /// Like [`Call::begin_waiting`], for a stream of responses. One that ends by itself needs no limit on streams.
    pub(crate) fn begin_responses(&mut self, waits_for_clients: bool) -> Result<(), ApiError> {
        self.set_waiting();
        if waits_for_clients { self.begin_waiting() } else { Ok(()) }
    }

    /// Like [`Call::begin_waiting`], for renewals of leases with a body of this size. Only a stream of them needs a limit.
    pub(crate) fn begin_renewals(&mut self, body_bytes: Option<u64>) -> Result<(), ApiError> {
        if body_bytes.is_none_or(|bytes| bytes > SHORT_RENEWALS_BYTES_MAX) {
            return self.begin_stream(Limit::take);
        }
        self.set_waiting();
        self.deadline = self.deadline.into_iter().chain([Instant::now() + BODY_READ_MAX]).min();
        Ok(())
    }

    /// Like [`Call::begin_waiting`], for a lock or an election. Returns false if the call can get only a free one.
    pub(crate) fn begin_lock_wait(&mut self) -> bool {
        self.set_waiting();
        match self.api().services.core.limits.lock_waiters.take(&self.client(), 1) {
            Some(hold) => self.admission.lock_wait = self.begin_waiting().ok().map(|()| Box::new(hold)),
            None => self.admission.refused_by = LimitKind::LockWaiters.name().into(),
        }
        self.admission.lock_wait.is_some()
    }

    /// Hands the part of the limit on waiters to a socket, which gives it back when it has the lock.
    pub(crate) fn take_lock_wait(&mut self) -> Option<Box<Hold>> {
        self.admission.lock_wait.take()
    }

    /// Returns true if the duration of the call is up to clients.
    pub(crate) fn is_waiting(&self) -> bool {
        self.admission.is_waiting
    }

    pub(super) fn client(&self) -> Client {
        self.api().services.core.client(&self.caller, self.connection.peer())
    }

    fn set_waiting(&mut self) {
        self.admission.is_waiting = true;
        self.record.set_waits_for_clients();
    }

    fn begin_stream(&mut self, take: fn(&Arc<Limit>, &Client, usize) -> Option<Hold>) -> Result<(), ApiError> {
        self.set_waiting();
        if self.admission.holds.is_some() {
            return Ok(());
        }
        let client = self.client();
        let (limits, admission) = (&self.connection.api().services.core.limits, &mut self.admission);
        let stream = take(&limits.streams, &client, admission.weight());
        let _stream = stream.ok_or_else(|| admission.refuse(LimitKind::Streams))?;
        let connection = self.connection.stream_hold(|| take(&limits.connections, &client, 1));
        let _connection = connection.ok_or_else(|| admission.refuse(LimitKind::Connections))?;
        let _headers = self.connection.api().memory_account.charge(Use::Streams, admission.large_headers_bytes());
        admission.holds = Some(Box::new(StreamHolds { _stream, _headers, _connection }));
        admission.slot.release();
        Ok(())
    }

    /// Returns the limit behind an error of this call, and what to do.
    pub(crate) fn advice(&self, error: &ApiError) -> Option<String> {
        match error {
            ApiError::TooManyRequests => Some(limits::advice(self.refusing_limit())),
            _ => self.api().advice(error),
        }
    }

    fn refusing_limit(&self) -> &'static str {
        self.admission.refused_by.get_or_init(|| self.connection.take_refusal())
    }

    /// Counts and logs a call that has failed at a shared limit.
    pub(super) fn record_refusal(&self) {
        let (route, limit, range) = (self.record.route(), self.refusing_limit(), self.record.range_text());
        // The session counts its refusals itself, because most of them end no call.
        if limit != LimitKind::Watches.name() {
            self.api().services.core.limits.record_refusal(route, limit, &self.client(), range.as_deref());
        }
    }
}
