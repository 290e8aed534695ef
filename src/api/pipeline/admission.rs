//! The parts of the shared limits that a call holds.

use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;

use crate::{
    api::connection::exchange::RequestSlot,
    error::ApiError,
    limits::{Hold, LimitKind},
    memory::STREAM_BYTES,
};

/// Memory of a header besides its value, in bytes.
const HEADER_BYTES: usize = 64;
/// Number of copies of its token that a stream keeps.
const HEADER_COPIES: usize = 3;

#[derive(Debug)]
pub(super) struct StreamHolds {
    pub(super) _stream: Hold,
    pub(super) _connection: Arc<Hold>,
}

/// The state of a call in the shared limits.
#[derive(Debug)]
pub(super) struct Admission {
    pub(super) slot: RequestSlot,
    /// Number of streams as which the call counts. Large headers make it more than one.
    pub(super) weight: usize,
    pub(super) holds: Option<Box<StreamHolds>>,
    pub(super) lock_wait: Option<Box<Hold>>,
    /// Name of the limit that has refused the call.
    pub(super) refused_by: OnceLock<&'static str>,
    /// True if the client ends its stream without waiting for changes.
    pub(super) is_brief: bool,
    /// True if the duration of the call is up to clients.
    pub(super) is_waiting: bool,
}

impl Admission {
    pub(super) fn new(slot: RequestSlot) -> Admission {
        Admission {
            slot,
            weight: 1,
            holds: None,
            lock_wait: None,
            refused_by: OnceLock::new(),
            is_brief: false,
            is_waiting: false,
        }
    }

    /// Fails if the request has found no place.
    pub(super) fn check(&mut self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.weight +=
            HEADER_COPIES * headers.values().map(|value| HEADER_BYTES + value.len()).sum::<usize>() / STREAM_BYTES;
        if let RequestSlot::Refused = self.slot { Err(self.refuse(LimitKind::Requests)) } else { Ok(()) }
    }

    pub(super) fn refuse(&mut self, limit: LimitKind) -> ApiError {
        self.refused_by = limit.name().into();
        ApiError::TooManyRequests
    }
}
