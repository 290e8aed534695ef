//! Fewer and larger writes for HTTP/2 connections.
//!
//! The h2 library flushes a connection after almost every response. Each flush would be a system call that wakes the
//! client. [`WriteCollector`] keeps written bytes until the other ready tasks of the thread have run, so that their
//! responses share one write.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of bytes that are kept for the next write. Larger writes go directly to the connection. Three
/// full frames fit, and the fourth one takes them along.
const COLLECTED_BYTES_MAX: usize = 52 * 1024;
/// Largest buffer that an idle connection keeps, in bytes.
const KEPT_BYTES_MAX: usize = 16 * 1024;
/// First bytes of every HTTP/2 connection. No request of HTTP/1.1 begins with them.
const HTTP2_PREFACE_START: &[u8] = b"PRI";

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
}

impl<C: AsyncWrite + Unpin> WriteCollector<C> {
    pub(crate) fn new(connection: C) -> WriteCollector<C> {
        WriteCollector { connection, is_http2: None, collected: BytesMut::new(), is_blocked: false }
    }

    /// Returns true if a write of this size is delayed.
    fn collects(&self, bytes: usize) -> bool {
        self.is_http2 == Some(true) && self.collected.len() + bytes <= COLLECTED_BYTES_MAX
    }

    fn write_collected(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.collected.is_empty() {
            let written = Pin::new(&mut self.connection).poll_write(context, &self.collected);
            self.is_blocked = written.is_pending();
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.collected.advance(bytes),
            }
        }
        if self.collected.try_reclaim(KEPT_BYTES_MAX + 1) {
            self.collected = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncRead for WriteCollector<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(Err(error)) = self.write_collected(context) {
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
            let collected = self.collected.len();
            self.collected.reserve(if bytes > KEPT_BYTES_MAX { COLLECTED_BYTES_MAX - collected } else { bytes });
            slices.iter().for_each(|slice| self.collected.extend_from_slice(slice));
            return Poll::Ready(Ok(bytes));
        }
        let WriteCollector { connection, collected, is_blocked, .. } = &mut *self;
        while !collected.is_empty() {
            let all = [&[IoSlice::new(collected)], slices].concat();
            let written = Pin::new(&mut *connection).poll_write_vectored(context, &all);
            *is_blocked = written.is_pending();
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written <= collected.len() => collected.advance(written),
                written => {
                    let new_bytes = written - collected.len();
                    collected.clear();
                    return Poll::Ready(Ok(new_bytes));
                }
            }
        }
        Pin::new(&mut self.connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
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
        crate::base::clock::watchdog::arm();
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

    #[tokio::test]
    async fn large_frames_arrive_in_order_and_leave_no_buffer() {
        crate::base::clock::watchdog::arm();
        let sent = Vec::from_iter((0..400_000_u32).map(|number| (number % 251) as u8));
        for buffer_bytes in [1_000, 3 * 16_393, 60_000, 1 << 20] {
            let (mut connection, mut client) = connection(b"PRI * HTTP/2.0", buffer_bytes).await;
            let mut received = Vec::new();
            let write = async {
                for frame in sent.chunks(16_393) {
                    connection.write_all_buf(&mut bytes::Buf::chain(&frame[..9], &frame[9..])).await.unwrap();
                }
                connection.shutdown().await.unwrap();
            };
            tokio::join!(write, client.read_to_end(&mut received)).1.unwrap();
            assert!(received == sent && !connection.collected.try_reclaim(KEPT_BYTES_MAX + 1), "{buffer_bytes}");
        }
    }

    #[tokio::test]
    async fn a_flush_waits_for_a_client_that_does_not_read() {
        crate::base::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"PRI * HTTP/2.0", 16).await;
        connection.write_all(&[1; 20]).await.unwrap();
        assert!(connection.read_u8().now_or_never().is_none());
        assert!(connection.flush().now_or_never().is_none());
        client.read_exact(&mut [0; 16]).await.unwrap();
        assert!(connection.flush().now_or_never().is_some());
    }

    #[tokio::test]
    async fn responses_over_http1_are_written_at_once() {
        crate::base::clock::watchdog::arm();
        let (mut connection, mut client) = connection(b"GET / HTTP/1.1", 1 << 20).await;
        connection.write_all(b"one").await.unwrap();
        assert_eq!(client.read(&mut [0; 6]).now_or_never().unwrap().unwrap(), 3);
    }
}
