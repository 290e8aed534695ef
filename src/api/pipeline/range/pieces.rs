//! Sends a long range in pieces, while it is read.

use std::{collections::VecDeque, fmt::Display};

use axum::{body::Body, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::header::{CONTENT_ENCODING, HeaderValue, VARY};

use super::body::{EncodedResponse, PIECE_BYTES, RangeBody};
use crate::{
    api::{
        codec::compression::{Encoder, Encoding},
        listen::{
            budget::{Account, Grant},
            panics::spawn_blocking,
        },
        pipeline::{call::Call, stream::StreamKind},
    },
    base::{error::ApiError, task::Blocking},
    service::{ClientKey, FairPermit, FairSemaphore, ResponseStream},
};

/// Number of pieces in a batch. Waking a thread is slow, so it writes several pieces each time.
const BATCH_PIECES: usize = 4;
/// The next batch is started early if at most this many pieces wait for the connection.
const WAITING_PIECES_MIN: usize = 1;

/// Permits and memory for sending a long response.
pub(crate) struct StreamResources {
    /// Limits how many long responses are written at the same time.
    pub(crate) turns: FairSemaphore,
    pub(crate) share: ClientKey,
    /// Memory for pieces.
    pub(crate) account: Account,
    /// Memory that was reserved for the first part.
    pub(crate) memory: Option<Grant>,
}

/// Returns an HTTP response without a content type. A long range is sent while it is read.
pub(crate) fn respond(call: &mut Call, response: EncodedResponse, encoding: Encoding) -> Response {
    let begun = match response {
        EncodedResponse::Complete(text) => return Response::new(text.into()),
        EncodedResponse::Partial(first, rest) => (first, rest),
    };
    let mut response = Response::new(Body::from_stream(pieces(call, begun, encoding)));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    if let Some(name) = encoding.name() {
        response.headers_mut().insert(CONTENT_ENCODING, name);
    }
    response
}

/// Returns the pieces of a response that has begun. An error, or the client's deadline, aborts the transfer.
pub(crate) fn pieces(call: &mut Call, begun: (Vec<u8>, Box<RangeBody>), encoding: Encoding) -> ResponseStream<Bytes> {
    call.record.set_response_bytes(begun.0.len());
    let resources = StreamResources {
        turns: call.api().long_response_permits.clone(),
        share: call.caller.client_key,
        account: call.connection.long_answers().clone(),
        memory: call.memory.take_grant(),
    };
    let streamed = call.api().metrics.range_streamed_bytes.clone();
    call.open_stream(StreamKind::Pieces)
        .send(range_pieces(begun, encoding, resources))
        .inspect_ok(move |piece| streamed.inc_by(piece.len() as u64))
        .inspect_err(|error| tracing::warn!(%error, "range response aborted before its end"))
        .boxed()
}

/// Returns the pieces of a response that begins with `first`.
pub(crate) fn range_pieces(
    (first, body): (Vec<u8>, Box<RangeBody>),
    encoding: Encoding,
    resources: StreamResources,
) -> ResponseStream<Bytes> {
    let StreamResources { turns, share, account, mut memory } = resources;
    // Lets the budget reclaim this memory if the client never reads the first part.
    if let Some(memory) = &mut memory {
        memory.hold_by_client(&account);
    }
    let writer = PieceWriter { first: Some(first), memory, body, encoding, encoder: None, account: account.clone() };
    let writer = Some(Box::new(writer));
    let pieces = RangePieces { writer, batch: None, waiting: VecDeque::new(), turns, share, account };
    stream::try_unfold(pieces, async |mut pieces| Ok(pieces.next().await?.map(|piece| (piece, pieces)))).boxed()
}

/// Writes pieces on the blocking thread pool.
struct PieceWriter {
    /// First part of the response, written before streaming began.
    first: Option<Vec<u8>>,
    /// Memory that was reserved for the first part.
    memory: Option<Grant>,
    body: Box<RangeBody>,
    encoding: Encoding,
    /// Encoder and its memory, created with the first piece.
    encoder: Option<(Encoder, Grant)>,
    account: Account,
}

/// Encoded pieces, and the writer if there are more.
type Batch = (Vec<Bytes>, Option<Box<PieceWriter>>);

impl PieceWriter {
    /// Returns the memory for the next batch, in bytes.
    fn batch_bytes(&self) -> usize {
        let encoder = if self.encoder.is_none() { self.encoding.memory_bytes() } else { 0 };
        PIECE_BYTES * BATCH_PIECES + encoder
    }

    /// Writes a batch. Each piece holds its part of `memory` until the client has read it.
    fn write(mut self: Box<Self>, mut memory: Grant) -> Result<Batch, ApiError> {
        let mut batch = Vec::with_capacity(BATCH_PIECES);
        for _ in 0..BATCH_PIECES {
            // End the batch early if the budget is exceeded: a large value can need more memory than was reserved for
            // its piece.
            if memory.is_overdrawn() {
                break;
            }
            let (piece, rest) = match self.first.take() {
                Some(first) => (first, Some(self.body)),
                None => self.body.piece()?,
            };
            let encoder = match &mut self.encoder {
                Some((encoder, _)) => encoder,
                None => {
                    let encoder = Encoder::new(self.encoding).map_err(internal)?;
                    let mut state = memory.split(self.encoding.memory_bytes());
                    state.hold_during_transfer(&self.account);
                    &mut self.encoder.insert((encoder, state)).0
                }
            };
            let encoded = encoder.encode(piece, rest.is_none()).map_err(internal)?;
            // The encoder returns nothing while it buffers its input.
            if !encoded.is_empty() {
                batch.push(memory.split(encoded.len()).attach_response(encoded, &self.account));
            }
            let Some(body) = rest else { return Ok((batch, None)) };
            if body.sorting_bytes == 0 {
                self.memory = None;
            }
            self.body = body;
        }
        Ok((batch, Some(self)))
    }
}

fn internal(error: impl Display) -> ApiError {
    ApiError::Internal(error.to_string())
}

/// The remaining pieces of a response.
struct RangePieces {
    /// `None` while a batch is being written, and after the last one.
    writer: Option<Box<PieceWriter>>,
    /// The batch that is being written.
    batch: Option<Blocking<Result<Batch, ApiError>>>,
    /// Pieces that wait for the connection.
    waiting: VecDeque<Bytes>,
    turns: FairSemaphore,
    share: ClientKey,
    account: Account,
}

impl RangePieces {
    async fn next(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            if let Some(batch) = self.batch.take_if(|batch| self.waiting.is_empty() || batch.is_finished()) {
                let (pieces, writer) = batch.await.map_err(internal)??;
                self.waiting.extend(pieces);
                self.writer = writer;
            }
            if let Some(piece) = self.waiting.pop_front() {
                if self.waiting.len() <= WAITING_PIECES_MIN {
                    self.prefetch();
                }
                return Ok(Some(piece));
            }
            let Some(writer) = self.writer.take() else { return Ok(None) };
            let (turn, memory) = self.reserve(writer.batch_bytes()).await?;
            self.start(writer, turn, memory);
        }
    }

    /// Waits for a permit to write a batch, and for enough memory for the batch.
    async fn reserve(&self, bytes: usize) -> Result<(FairPermit, Grant), ApiError> {
        let turn = self.turns.acquire(self.share).await;
        if let Some(memory) = self.account.try_take(bytes) {
            return Ok((turn, memory));
        }
        // The holder of a permit never waits for memory, so a permit comes soon.
        drop(turn);
        let memory = self.account.take(bytes).await?;
        Ok((self.turns.acquire(self.share).await, memory))
    }

    /// Starts the next batch early if a permit and enough memory are free. Does not wait for them, because the client
    /// may have stopped reading.
    fn prefetch(&mut self) {
        let Some(writer) = &self.writer else { return };
        let Some(memory) = self.account.try_take(writer.batch_bytes()) else { return };
        let Some(turn) = self.turns.try_acquire(self.share) else { return };
        if let Some(writer) = self.writer.take() {
            self.start(writer, turn, memory);
        }
    }

    fn start(&mut self, writer: Box<PieceWriter>, turn: FairPermit, memory: Grant) {
        self.batch = Some(spawn_blocking(move || {
            let _turn = turn;
            writer.write(memory)
        }));
    }
}
