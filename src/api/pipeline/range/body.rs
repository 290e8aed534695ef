//! Writes the response to a range: whole if it is small, otherwise in pieces while the range is read.
//!
//! The blocking thread pool writes a few pieces ahead of the connection, and long responses take turns. A client that
//! does not read holds a few pieces of memory, but no thread. An error in the middle makes the transfer fail, so no
//! client takes a partial response for a complete one.

use std::{ops::ControlFlow, time::Instant};

use crate::{
    api::{
        codec::range_writer::{RangeWriter, ResponseSize},
        listen::{budget::Memory, panics::run_blocking},
        pipeline::call::Call,
        telemetry::record::CallRecord,
    },
    base::{
        error::ApiError,
        memory::{SMALL_BYTES_MAX, SOCKET_RESPONSE_BYTES_MAX, WHOLE_BYTES_MAX},
        metrics::RangeTimer,
        proto::etcdserverpb::{RangeRequest, ResponseHeader},
    },
    service::{NameFilter, PageTokenEncoder, RangeRead, read_error},
    store::mvcc::RangeCursor,
};

/// Target size of a piece, in bytes. The last pair of a piece can exceed it.
pub(super) const PIECE_BYTES: usize = 128 * 1024;
/// Maximum number of pairs that are read from the cursor at a time.
const STEP_KEYS_MAX: usize = 1_000;
/// Number of pairs that are read from the cursor first, while their average size is still unknown.
const FIRST_STEP_KEYS: usize = 64;
/// A value larger than this, in bytes, is written only if its text fits into the reserved memory.
const LARGE_VALUE_BYTES: usize = SMALL_BYTES_MAX / 2;
/// Space for the key and the revisions of a pair, in bytes.
const PAIR_TEXT_BYTES: usize = 1024;

/// A range response that is being written.
#[derive(Debug)]
pub(crate) struct RangeBody {
    cursor: RangeCursor,
    page_tokens: Option<PageTokenEncoder>,
    writer: RangeWriter,
    timer: RangeTimer,
    /// True if the blocking thread pool must write the response.
    is_long: bool,
    /// Memory for the sorted pairs in the cursor, in bytes, or 0 if the range is read in key order.
    pub(super) sorting_bytes: usize,
    /// Memory that the call has requested for the text, in bytes. The text may take it even if the whole budget is
    /// smaller, because a further request could not get more.
    requested_bytes: usize,
}

/// Response to a range: complete, or its first part and the state for writing the rest.
#[derive(Debug)]
pub(crate) enum EncodedResponse {
    Complete(Vec<u8>),
    Partial(Vec<u8>, Box<RangeBody>),
}

/// Reads a range, and writes its response or the first part of it.
pub(crate) async fn read(
    call: &mut Call,
    request: &RangeRequest,
    filter: NameFilter,
    writer: impl Fn(ResponseHeader) -> RangeWriter,
) -> Result<EncodedResponse, ApiError> {
    let Call { connection, caller, record, memory, count, .. } = call;
    let kv = &connection.api().services.kv;
    record.request_parsed();
    record.range(request);
    let sorting_bytes = kv.range_memory(request);
    // The size of a large value is known only once it is read, so the read is repeated with enough memory.
    let mut response_bytes = if sorting_bytes > 0 { WHOLE_BYTES_MAX } else { 0 };
    loop {
        if response_bytes > 0 {
            // Release first: requests that hold memory while they wait for more could deadlock.
            memory.release();
            memory.reserve(response_bytes.saturating_add(sorting_bytes)).await?;
        }
        let read = kv.open_range(caller, request, filter.clone(), *count).await?;
        record.request_executed(Some(&read.header));
        let mut body = RangeBody::new(read, &writer, sorting_bytes);
        body.requested_bytes = response_bytes;
        match body.begin(record, memory).await? {
            FirstPart::Encoded(answer) => return Ok(answer),
            FirstPart::NeedsMemory { bytes } => response_bytes = bytes.saturating_add(WHOLE_BYTES_MAX),
        }
    }
}

/// Returns the total size of a partly written protobuf response, in bytes. Scans the range once more, at the same
/// revision.
pub(crate) async fn response_bytes(
    call: &mut Call,
    request: RangeRequest,
    rest: &RangeBody,
) -> Result<usize, ApiError> {
    let Call { connection, caller, memory, .. } = call;
    let kv = &connection.api().services.kv;
    let sorting_bytes = kv.range_memory(&request);
    if sorting_bytes > 0 {
        memory.reserve(memory.bytes().saturating_add(sorting_bytes)).await?;
    }
    let header = rest.writer.header();
    let request = RangeRequest { revision: rest.cursor.revision(), r#continue: String::new(), ..request };
    let RangeRead { mut cursor, .. } = kv.range(caller, &request).await?;
    run_blocking(move || {
        let mut size = ResponseSize::default();
        cursor.measure(&mut |bytes| size.add_pair(bytes)).map_err(read_error)?;
        let (more, count) = cursor.more_and_count();
        Ok(size.end(header, more, count))
    })
    .await
}

/// Returns the whole response, for a WebSocket, which cannot send parts.
pub(crate) async fn whole(call: &mut Call, response: EncodedResponse) -> Result<Vec<u8>, ApiError> {
    let (mut whole, mut body) = match response {
        EncodedResponse::Complete(whole) => return Ok(whole),
        EncodedResponse::Partial(first, rest) => (first, rest),
    };
    call.memory.reserve(SOCKET_RESPONSE_BYTES_MAX).await?;
    run_blocking(move || {
        while whole.len() <= SOCKET_RESPONSE_BYTES_MAX {
            let (piece, rest) = body.piece()?;
            whole.extend_from_slice(&piece);
            let Some(rest) = rest else { return Ok(whole) };
            body = rest;
        }
        Err(ApiError::LimitExceeded(format!(
            "the response exceeds the limit of {SOCKET_RESPONSE_BYTES_MAX} bytes for a WebSocket message: set `limit` and read \
             page by page, or use HTTP"
        )))
    })
    .await
}

/// Result of writing the first part of a response.
pub(crate) enum FirstPart {
    Encoded(EncodedResponse),
    /// A large value does not fit. Repeat the read with at least `bytes` of memory reserved.
    NeedsMemory {
        bytes: usize,
    },
}

/// State of a response after some pairs were written.
enum Filled {
    /// All pairs are written. Contains the number of keys in the range.
    End(i64),
    /// The text has the requested size.
    Full,
    /// The next value would exceed the allowed size. Discard the body: its cursor has already passed that value.
    NeedsMemory { bytes: usize },
}

impl RangeBody {
    /// Creates the state for writing a response. Its cursor uses `sorting_bytes` of the reserved memory.
    pub(crate) fn new(
        answer: RangeRead,
        writer: impl Fn(ResponseHeader) -> RangeWriter,
        sorting_bytes: usize,
    ) -> Box<RangeBody> {
        let RangeRead { header, cursor, page_tokens, is_long, timer } = answer;
        Box::new(RangeBody {
            cursor,
            page_tokens,
            writer: writer(header),
            timer,
            is_long,
            sorting_bytes,
            requested_bytes: 0,
        })
    }

    /// Writes the response, or its first part if it is not small.
    pub(crate) async fn begin(
        self: Box<Self>,
        record: &mut CallRecord,
        memory: &mut Memory,
    ) -> Result<FirstPart, ApiError> {
        let sorting_bytes = self.sorting_bytes;
        let mut body = self;
        loop {
            let allowed_bytes =
                memory.bytes().saturating_sub(sorting_bytes).max(body.requested_bytes).max(SMALL_BYTES_MAX);
            let wanted_bytes = allowed_bytes.min(WHOLE_BYTES_MAX);
            let filled = if body.is_long {
                let (filled_body, filled) =
                    run_blocking(move || body.fill(wanted_bytes, allowed_bytes).map(|filled| (body, filled))).await?;
                body = filled_body;
                filled
            } else {
                body.fill(wanted_bytes, allowed_bytes)?
            };
            match filled {
                Filled::End(count) => {
                    record.set_count(count);
                    return Ok(FirstPart::Encoded(EncodedResponse::Complete(body.end(count))));
                }
                Filled::NeedsMemory { bytes } => return Ok(FirstPart::NeedsMemory { bytes }),
                Filled::Full if wanted_bytes < WHOLE_BYTES_MAX => {
                    memory.reserve(WHOLE_BYTES_MAX.saturating_add(sorting_bytes)).await?;
                    body.requested_bytes = WHOLE_BYTES_MAX;
                }
                Filled::Full => return Ok(FirstPart::Encoded(EncodedResponse::Partial(body.writer.take(), body))),
            }
        }
    }

    /// Writes the next piece. Returns the state for writing the rest, or `None` after the last piece.
    pub(super) fn piece(mut self: Box<Self>) -> Result<(Vec<u8>, Option<Box<RangeBody>>), ApiError> {
        self.writer.reserve(PIECE_BYTES);
        match self.fill(PIECE_BYTES, usize::MAX)? {
            Filled::End(count) => Ok((self.end(count), None)),
            Filled::Full | Filled::NeedsMemory { .. } => Ok((self.writer.take(), Some(self))),
        }
    }

    /// Writes pairs until the text has `wanted_bytes`. Stops before a large value that would make the text longer than
    /// `allowed_bytes`.
    fn fill(&mut self, wanted_bytes: usize, allowed_bytes: usize) -> Result<Filled, ApiError> {
        let began = Instant::now();
        let filled = self.write_pairs(wanted_bytes, allowed_bytes);
        match &filled {
            Ok(Filled::Full | Filled::NeedsMemory { .. }) => self.timer.add(began),
            Ok(Filled::End(_)) => self.timer.end(began, true),
            Err(_) => self.timer.end(began, false),
        }
        filled
    }

    fn write_pairs(&mut self, wanted_bytes: usize, allowed_bytes: usize) -> Result<Filled, ApiError> {
        loop {
            let step_keys = self.step_keys(wanted_bytes);
            let writer = &mut self.writer;
            let mut needed_bytes = None;
            let more = self.cursor.next_chunk_while(step_keys, &mut |kv| {
                if kv.value.len() > LARGE_VALUE_BYTES {
                    let bytes = writer.len().saturating_add(text_bytes(kv.value.len()));
                    if bytes > allowed_bytes {
                        needed_bytes = Some(bytes);
                        return ControlFlow::Break(());
                    }
                }
                writer.pair(kv);
                if writer.len() < wanted_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
            let more = more.map_err(read_error)?;
            if let Some(bytes) = needed_bytes {
                return Ok(Filled::NeedsMemory { bytes });
            }
            if !more {
                return Ok(Filled::End(self.cursor.more_and_count().1));
            }
            if self.writer.len() >= wanted_bytes {
                return Ok(Filled::Full);
            }
        }
    }

    /// Ends the text once all pairs are written.
    fn end(&mut self, count: i64) -> Vec<u8> {
        let (more, _) = self.cursor.more_and_count();
        let next_page = self.page_tokens.take().zip(self.cursor.page_end());
        let token = next_page.map(|(tokens, after)| tokens.encode(after, count)).unwrap_or_default();
        self.writer.end(more, count, &token)
    }

    /// Estimates how many more pairs fit, from their average size so far, so that the cursor reads few pairs that do
    /// not fit.
    fn step_keys(&self, bytes: usize) -> usize {
        let Some(pair_bytes) = self.writer.pair_bytes() else { return FIRST_STEP_KEYS };
        let free_bytes = bytes.saturating_sub(self.writer.len());
        (free_bytes / pair_bytes.max(1) + 1).min(STEP_KEYS_MAX)
    }
}

/// Returns the size of a value as base64, with some space for its key and revisions.
fn text_bytes(value_bytes: usize) -> usize {
    (value_bytes / 3 + 1).saturating_mul(4).saturating_add(PAIR_TEXT_BYTES)
}
