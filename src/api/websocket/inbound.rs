//! Memory limits for WebSocket messages that are being received.
//!
//! The WebSocket library allocates memory for a whole frame as soon as it has read the frame's header. This wrapper
//! reads the headers first and takes memory for large messages from the budget. If there is not enough, the connection
//! fails.

use std::{
    io::{self, Cursor, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::tungstenite::protocol::frame::{FrameHeader, coding::OpCode};

use crate::{
    api::listen::budget::{Account, Grant},
    base::memory::SMALL_BYTES_MAX,
};

/// Longest header of a frame, in bytes.
const HEAD_BYTES_MAX: usize = 14;
/// Size of a frame that the memory of a stream includes, in bytes.
const SHORT_FRAME_BYTES: u64 = 512;

/// A connection that carries WebSocket frames.
#[derive(Debug)]
pub(crate) struct Inbound<C> {
    connection: C,
    account: Account,
    message_bytes_max: usize,
    head: [u8; HEAD_BYTES_MAX],
    head_bytes: usize,
    /// Bytes of the current frame that are still to come.
    frame_bytes: u64,
    /// Payload of the current message up to the end of the current frame, in bytes.
    message_bytes: usize,
    is_last_frame: bool,
    memory: Option<Grant>,
}

impl<C> Inbound<C> {
    /// Wraps a connection. Messages larger than `message_bytes_max` take no memory here, because the WebSocket library
    /// refuses them.
    pub(crate) fn new(connection: C, account: Account, message_bytes_max: usize) -> Inbound<C> {
        Inbound {
            connection,
            account,
            message_bytes_max,
            head: [0; HEAD_BYTES_MAX],
            head_bytes: 0,
            frame_bytes: 0,
            message_bytes: 0,
            is_last_frame: true,
            memory: None,
        }
    }

    /// Returns the connection itself, for reads that buffer no message.
    pub(super) fn unmetered(&mut self) -> &mut C {
        &mut self.connection
    }

    fn received(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.frame_bytes > 0 {
                let part = usize::try_from(self.frame_bytes).unwrap_or(usize::MAX).min(bytes.len());
                self.frame_bytes -= part as u64;
                bytes = &bytes[part..];
            } else {
                self.head[self.head_bytes] = bytes[0];
                self.head_bytes += 1;
                bytes = &bytes[1..];
                match FrameHeader::parse(&mut Cursor::new(&self.head[..self.head_bytes])) {
                    Ok(None) => {}
                    Ok(Some((header, payload_bytes))) => {
                        self.head_bytes = 0;
                        self.begin_frame(&header, payload_bytes)?;
                    }
                    // The WebSocket library reports the error.
                    Err(_) => self.frame_bytes = u64::MAX,
                }
            }
            if self.frame_bytes == 0 && self.is_last_frame {
                self.memory = None;
            }
        }
        Ok(())
    }

    fn begin_frame(&mut self, header: &FrameHeader, payload_bytes: u64) -> io::Result<()> {
        self.frame_bytes = payload_bytes;
        if matches!(header.opcode, OpCode::Control(_)) {
            // The library checks the size of a control frame only after it has buffered the frame.
            if payload_bytes > SMALL_BYTES_MAX as u64 {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "a control frame is too large"));
            }
            return Ok(());
        }
        if self.is_last_frame {
            self.message_bytes = 0;
        }
        self.is_last_frame = header.is_final;
        if payload_bytes <= self.message_bytes_max as u64 {
            // The library keeps the buffer of its largest frame.
            self.account.connection().note_buffer(payload_bytes.saturating_sub(SHORT_FRAME_BYTES));
        }
        let before = self.message_bytes;
        self.message_bytes = before.saturating_add(usize::try_from(payload_bytes).unwrap_or(usize::MAX));
        if self.message_bytes <= SMALL_BYTES_MAX || self.message_bytes > self.message_bytes_max {
            return Ok(());
        }
        let missing = if self.memory.is_some() { self.message_bytes - before } else { self.message_bytes };
        let Some(more) = self.account.try_take(missing) else {
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, "too many large messages are being received"));
        };
        let memory = match self.memory.take() {
            Some(mut memory) => {
                memory.add(more);
                memory
            }
            None => more,
        };
        self.memory.insert(memory).hold_by_client(&self.account);
        Ok(())
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for Inbound<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(context, into))?;
        Poll::Ready(self.received(&into.filled()[before..]))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for Inbound<C> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;
    use crate::api::listen::{budget::Budget, control::ConnectionControl};

    const LARGE_BYTES: usize = 100_000;

    fn inbound(budget: &Budget) -> Inbound<()> {
        Inbound::new((), Account::new(budget.clone(), ConnectionControl::default()), 1 << 20)
    }

    /// A masked frame with a payload of zeros.
    fn frame(first: u8, payload_bytes: usize) -> Vec<u8> {
        let length = u64::try_from(payload_bytes).unwrap().to_be_bytes();
        [&[first, 0xff][..], &length, &[0; 4], &vec![0; payload_bytes]].concat()
    }

    #[test]
    fn holds_memory_until_a_large_message_is_received() {
        let budget = Budget::new(10 * LARGE_BYTES);
        let mut connection = inbound(&budget);
        let (first, last) = (frame(0x01, LARGE_BYTES / 2), frame(0x80, LARGE_BYTES / 2));
        let ping = [0x89, 0x81, 0, 0, 0, 0, b'x'];
        let message = [&first[..], &ping, &last].concat();
        for chunk_bytes in [1, 7, 4096, message.len()] {
            for _ in 0..2 {
                let (all_but_one, end) = message.split_at(message.len() - 1);
                all_but_one.chunks(chunk_bytes).for_each(|chunk| connection.received(chunk).unwrap());
                assert!(connection.memory.is_some() && connection.message_bytes == LARGE_BYTES);
                connection.received(end).unwrap();
                assert!(connection.memory.is_none());
            }
        }
    }

    #[test]
    fn refuses_a_large_control_frame_at_its_header() {
        for first in [0x88, 0x89, 0x8a] {
            assert!(inbound(&Budget::new(LARGE_BYTES)).received(&frame(first, LARGE_BYTES)[..20]).is_err());
        }
    }

    #[test]
    fn refuses_a_large_message_while_others_hold_the_memory() {
        let budget = Budget::new(2 * LARGE_BYTES);
        let head = &frame(0x81, LARGE_BYTES)[..20];
        let mut connections: Vec<_> = (0..3).map(|_| inbound(&budget)).collect();
        let results: Vec<bool> = connections.iter_mut().map(|connection| connection.received(head).is_ok()).collect();
        assert_eq!(results, [true, true, false]);
        connections.remove(0);
        assert!(inbound(&budget).received(head).is_ok());
        assert!(inbound(&budget).received(&frame(0x81, 100)).is_ok(), "small messages need no memory of the budget");
    }
}
