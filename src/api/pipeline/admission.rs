//! The parts of the shared limits that a call holds.

use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;

use crate::{
    api::connection::exchange::RequestSlot,
    base::{error::ApiError, memory::Charge},
    store::limits::{Hold, LimitKind},
};

/// Memory of a header besides its value, in bytes.
const HEADER_BYTES: usize = 64;
/// Number of copies of its token that a stream keeps.
const HEADER_COPIES: usize = 3;
/// A stream counts once more for each such amount of memory for its headers, in bytes.
const WEIGHT_BYTES: usize = 12 << 10;
/// Memory for headers that the cost of every stream includes, in bytes.
const USUAL_HEADERS_BYTES: usize = 2 << 10;

#[derive(Debug)]
pub(super) struct StreamHolds {
    pub(super) _stream: Hold,
    pub(super) _headers: Charge,
    pub(super) _connection: Arc<Hold>,
}

/// The state of a call in the shared limits.
#[derive(Debug)]
pub(super) struct Admission {
    pub(super) slot: RequestSlot,
    /// Memory of the headers and their copies, in bytes.
    headers_bytes: usize,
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
            headers_bytes: 0,
            holds: None,
            lock_wait: None,
            refused_by: OnceLock::new(),
            is_brief: false,
            is_waiting: false,
        }
    }

    /// Fails if the request has found no place.
    pub(super) fn check(&mut self, headers: &HeaderMap) -> Result<(), ApiError> {
        self.headers_bytes = HEADER_COPIES * headers.values().map(|value| HEADER_BYTES + value.len()).sum::<usize>();
        if let RequestSlot::Refused = self.slot { Err(self.refuse(LimitKind::Requests)) } else { Ok(()) }
    }

    /// Returns the number of streams as which the call counts. Large headers make it more than one.
    pub(super) fn weight(&self) -> usize {
        1 + self.headers_bytes / WEIGHT_BYTES
    }

    /// Returns the memory of large headers, in bytes.
    pub(super) fn large_headers_bytes(&self) -> u64 {
        self.headers_bytes.saturating_sub(USUAL_HEADERS_BYTES) as u64
    }

    pub(super) fn refuse(&mut self, limit: LimitKind) -> ApiError {
        self.refused_by = limit.name().into();
        ApiError::TooManyRequests
    }
}
