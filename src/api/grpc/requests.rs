//! Reads a stream of gRPC requests.
//!
//! A request that is malformed or too large is reported and skipped, so the requests after it can still be read. At
//! most one request and one piece of the body are in memory.

use axum::{body::Body, http::request::Parts};
use bytes::{Buf as _, Bytes};
use http_body_util::BodyExt as _;
use prometheus::IntCounter;
use prost::Message;
use tonic::{Code, Status};

use super::{compression::Compression, message::PREFIX_BYTES};
use crate::{
    api::pipeline::{
        call::Call,
        stream::{Decoded, Requests},
    },
    base::error::ApiError,
};

/// Largest request of a streaming call, in bytes. These requests contain keys or a lease, but no values.
pub(super) const STREAM_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// The remaining requests of a call.
pub(super) struct BodyRequests {
    body: Body,
    compression: Compression,
    /// Unread part of the last piece of the body.
    piece: Bytes,
    /// Received part of the current request, with its prefix.
    current: Vec<u8>,
    /// Remaining bytes of a request that is too large.
    skipped_bytes: usize,
    received: IntCounter,
}

impl<M: Message + Default> Requests<M> for BodyRequests {
    async fn next(&mut self) -> Result<Option<Decoded<M>>, ApiError> {
        loop {
            if let Some(request) = self.next_of_piece() {
                return Ok(Some(request));
            }
            // An empty piece would still keep the read buffer of the connection in memory.
            self.piece = Bytes::new();
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    self.piece = frame.into_data().unwrap_or_default();
                    self.received.inc_by(self.piece.len() as u64);
                }
                Some(Err(error)) => {
                    let status = Status::from_error(error.into_inner());
                    return match status.code() {
                        Code::Cancelled => Ok(None),
                        _ => Err(ApiError::Malformed(format!("malformed request: {}", status.message()))),
                    };
                }
                None if self.current.is_empty() => return Ok(None),
                None => {
                    self.current = Vec::new();
                    return Ok(Some(Err(ApiError::Malformed("malformed request: the message is incomplete".into()))));
                }
            }
        }
    }
}

impl BodyRequests {
    /// Returns the requests of a call. Fails if their compression is not supported.
    pub(super) fn of(call: &Call, head: &Parts, body: Body) -> Result<BodyRequests, ApiError> {
        Ok(BodyRequests::new(body, Compression::of(&head.headers)?, call.api().metrics.client_received_bytes.clone()))
    }

    fn new(body: Body, compression: Compression, received: IntCounter) -> BodyRequests {
        BodyRequests { body, compression, piece: Bytes::new(), current: Vec::new(), skipped_bytes: 0, received }
    }

    /// Returns `None` if the piece ends before the next request does.
    fn next_of_piece<M: Message + Default>(&mut self) -> Option<Result<M, ApiError>> {
        let skipped_bytes = self.skipped_bytes.min(self.piece.len());
        self.piece.advance(skipped_bytes);
        self.skipped_bytes -= skipped_bytes;
        self.fill(PREFIX_BYTES)?;
        let length = self.current[1..PREFIX_BYTES].iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
        if length > STREAM_REQUEST_BYTES_MAX {
            self.current.clear();
            self.skipped_bytes = length;
            let max = STREAM_REQUEST_BYTES_MAX as u64;
            return Some(Err(ApiError::MessageTooLarge { received: length as u64, max }));
        }
        self.fill(PREFIX_BYTES + length)?;
        let request = std::mem::take(&mut self.current);
        Some(self.decode(request[0], &request[PREFIX_BYTES..]))
    }

    /// Extends the current request to at least `bytes`. Returns `None` if the piece is too short.
    fn fill(&mut self, bytes: usize) -> Option<()> {
        let taken_bytes = bytes.saturating_sub(self.current.len()).min(self.piece.len());
        self.current.extend_from_slice(&self.piece[..taken_bytes]);
        self.piece.advance(taken_bytes);
        (self.current.len() >= bytes).then_some(())
    }

    fn decode<M: Message + Default>(&self, flag: u8, message: &[u8]) -> Result<M, ApiError> {
        let mut plain = Vec::new();
        if flag != 0 {
            self.compression.inflate(flag, message, STREAM_REQUEST_BYTES_MAX, &mut plain)?;
        }
        M::decode(if flag == 0 { message } else { &plain[..] })
            .map_err(|error| ApiError::Malformed(format!("malformed request: {error}")))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::stream;

    use super::*;
    use crate::base::proto::etcdserverpb::LeaseKeepAliveRequest;

    #[tokio::test]
    async fn reads_the_requests_after_bad_ones_however_the_body_is_divided() {
        let large = [&b"\0\0\0\x50\0"[..], &[0; 0x5000]].concat();
        let body = [&b"\0\0\0\0\x02\x08\x01"[..], &large, b"\0\0\0\0\x01\xff", b"\0\0\0\0\0", b"\0\0"].concat();
        for piece_bytes in [1, 3, 7, 4096, body.len()] {
            let pieces: Vec<_> = body.chunks(piece_bytes).map(|piece| Ok::<_, ApiError>(piece.to_vec())).collect();
            let received = IntCounter::new("received", "received").unwrap();
            let mut requests =
                BodyRequests::new(Body::from_stream(stream::iter(pieces)), Compression::Identity, received);
            let mut read = Vec::new();
            while let Some(request) = Requests::<LeaseKeepAliveRequest>::next(&mut requests).await.unwrap() {
                read.push(request.map(|request| request.id).map_err(|error| error.code().number()));
            }
            assert_eq!(read, [Ok(1), Err(8), Err(3), Ok(0), Err(3)], "{piece_bytes}");
        }
    }
}
