//! Fewer and larger writes for HTTP/2 connections.
//!
//! The h2 library flushes a connection after almost every response. Each flush would be a system call that wakes the
//! client. [`WriteCollector`] keeps written bytes until the other ready tasks of the thread have run, so that their
//! responses share one write.
//!
//! gRPC's Go client sends a ping after almost every response, to estimate the bandwidth. Like a delayed ACK in TCP, the
//! acknowledgement waits briefly for the next response. With etcd's `benchmark`, this saves about 10 % of the server's
//! CPU time, and 15 % of the client's.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf as _, BytesMut};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

/// Maximum number of bytes that are kept for the next write. Larger writes go directly to the connection.
const COLLECTED_BYTES_MAX: usize = 16 * 1024;
/// First bytes of every HTTP/2 connection. No request of HTTP/1.1 begins with them.
const HTTP2_PREFACE_START: &[u8] = b"PRI";
/// Header of the frame that acknowledges a ping.
const PING_ACK_HEADER: &[u8] = &[0, 0, PING_PAYLOAD_BYTES as u8, 6, 1, 0, 0, 0, 0];
const PING_PAYLOAD_BYTES: usize = 8;
/// Longest time that the acknowledgement of a ping waits for other frames.
const PING_ACK_DELAY: Duration = Duration::from_millis(25);

/// A connection that delays small writes until its next read. Each poll of the connection begins with a read, and a
/// flush schedules a poll. Over HTTP/1.1, writes are not delayed.
#[derive(Debug)]
pub(crate) struct WriteCollector<C> {
    connection: C,
    /// `None` until the first read.
    is_http2: Option<bool>,
    collected: BytesMut,
    /// True if the kernel did not accept all collected bytes.
    is_blocked: bool,
    /// True if `ack_timer` was started for the pending ping acknowledgement.
    is_ack_delayed: bool,
    /// Timer for the delay of ping acknowledgements. It is reused, because starting a short timer costs a system call,
    /// but extending one does not.
    ack_timer: Option<Pin<Box<Sleep>>>,
}

impl<C: AsyncWrite + Unpin> WriteCollector<C> {
    pub(crate) fn new(connection: C) -> WriteCollector<C> {
        WriteCollector {
            connection,
            is_http2: None,
            collected: BytesMut::new(),
            is_blocked: false,
            is_ack_delayed: false,
            ack_timer: None,
        }
    }

    /// Returns true if a write of this size is delayed.
    fn collects(&self, bytes: usize) -> bool {
        self.is_http2 == Some(true) && self.collected.len() + bytes <= COLLECTED_BYTES_MAX
    }

    /// Returns true if `collected` holds only a ping acknowledgement whose delay has not expired. In that case, the
    /// timer wakes the task after the delay.
    fn delays_ack(&mut self, context: &mut Context<'_>) -> bool {
        let payload = self.collected.strip_prefix(PING_ACK_HEADER);
        if payload.is_none_or(|payload| payload.len() != PING_PAYLOAD_BYTES) || self.is_blocked {
            return false;
        }
        let timer = self.ack_timer.get_or_insert_with(|| Box::pin(sleep(PING_ACK_DELAY)));
        if !std::mem::replace(&mut self.is_ack_delayed, true) {
            timer.as_mut().reset(Instant::now() + PING_ACK_DELAY);
        }
        timer.as_mut().poll(context).is_pending()
    }

    fn write_collected(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_ack_delayed = false;
        while !self.collected.is_empty() {
            let written = Pin::new(&mut self.connection).poll_write(context, &self.collected);
            self.is_blocked = written.is_pending();
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.collected.advance(bytes),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncRead for WriteCollector<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.delays_ack(context)
            && let Poll::Ready(Err(error)) = self.write_collected(context)
        {
            return Poll::Ready(Err(error));
        }
        let before = into.filled().len();
        ready!(Pin::new(&mut self.connection).poll_read(context, into))?;
        self.is_http2.get_or_insert_with(|| into.filled()[before..].starts_with(HTTP2_PREFACE_START));
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncWrite + Unpin> AsyncWrite for WriteCollector<C> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.collects(bytes.len()) {
            self.collected.extend_from_slice(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        ready!(self.write_collected(context))?;
        Pin::new(&mut self.connection).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        if self.collects(bytes) {
            slices.iter().for_each(|slice| self.collected.extend_from_slice(slice));
            return Poll::Ready(Ok(bytes));
        }
        ready!(self.write_collected(context))?;
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.delays_ack(context) {
            return Pin::new(&mut self.connection).poll_flush(context);
        }
        if !self.collected.is_empty() && !self.is_blocked {
            // The task runs again after all tasks that are ready now. It then calls `poll_read`, which writes the
            // collected bytes.
            context.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.write_collected(context))?;
        Pin::new(&mut self.connection).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.write_collected(context))?;
        Pin::new(&mut self.connection).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;

    /// Returns a connection whose client has sent `first`, and the client's end.
    async fn connection(first: &[u8], buffer_bytes: usize) -> (WriteCollector<DuplexStream>, DuplexStream) {
        let (near, mut far) = tokio::io::duplex(buffer_bytes);
        far.write_all(first).await.unwrap();
        let mut connection = WriteCollector::new(near);
        connection.read_exact(&mut vec![0; first.len()]).await.unwrap();
        (connection, far)
    }

    #[tokio::test]
    async fn responses_over_http2_are_written_together_at_the_next_read() {
        crate::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"PRI * HTTP/2.0", 1 << 20).await;
        for response in [b"one", b"two"] {
            connection.write_all(response).await.unwrap();
            connection.flush().await.unwrap();
        }
        let mut received = [0; 6];
        assert!(client.read(&mut received).now_or_never().is_none());
        assert!(connection.read_u8().now_or_never().is_none());
        assert_eq!(client.read(&mut received).now_or_never().unwrap().unwrap(), 6);
        assert_eq!(&received, b"onetwo");
        // A large write must not overtake the collected bytes.
        connection.write_all(b"three").await.unwrap();
        connection.write_all(&[b'x'; COLLECTED_BYTES_MAX]).await.unwrap();
        connection.write_all(b"four").await.unwrap();
        connection.shutdown().await.unwrap();
        let mut rest = Vec::new();
        client.read_to_end(&mut rest).await.unwrap();
        assert!(rest.starts_with(b"threex") && rest.ends_with(b"xfour"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_acknowledgement_of_a_ping_waits_for_a_response_or_the_timer() {
        crate::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"PRI * HTTP/2.0", 1 << 20).await;
        let ack = [PING_ACK_HEADER, &[7; PING_PAYLOAD_BYTES]].concat();
        let mut received = [0; 64];
        for (response, delay) in [(&b"response"[..], Duration::ZERO), (b"", PING_ACK_DELAY)] {
            let began = tokio::time::Instant::now();
            connection.write_all(&ack).await.unwrap();
            connection.flush().await.unwrap();
            assert!(connection.read_u8().now_or_never().is_none());
            assert!(client.read(&mut received).now_or_never().is_none());
            connection.write_all(response).await.unwrap();
            let bytes = tokio::select! {
                _ = connection.read_u8() => panic!("the client has sent nothing"),
                bytes = client.read(&mut received) => bytes.unwrap(),
            };
            assert_eq!((bytes, began.elapsed()), (ack.len() + response.len(), delay));
        }
    }

    #[tokio::test]
    async fn a_flush_waits_for_a_client_that_does_not_read() {
        crate::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"PRI * HTTP/2.0", 16).await;
        connection.write_all(&[1; 20]).await.unwrap();
        assert!(connection.read_u8().now_or_never().is_none());
        assert!(connection.flush().now_or_never().is_none());
        client.read_exact(&mut [0; 16]).await.unwrap();
        assert!(connection.flush().now_or_never().is_some());
    }

    #[tokio::test]
    async fn responses_over_http1_are_written_at_once() {
        crate::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"GET / HTTP/1.1", 1 << 20).await;
        connection.write_all(b"one").await.unwrap();
        assert_eq!(client.read(&mut [0; 6]).now_or_never().unwrap().unwrap(), 3);
    }
}
