//! Write timeout for connections whose clients do not read (`--client-stall-timeout`).
//!
//! The kernel detects clients whose host no longer responds. This module detects clients that stay connected without
//! reading: a write fails if no byte could be written for some time. Every written byte restarts that time.
//!
//! A connection that the server gives up ends with a reset, so that the client notices it without reading.

use std::{
    future::Future,
    io::{self, IoSlice},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep},
};

use super::{control::ConnectionControl, reset_counter::ResetCounter};
use crate::{base::memory::costs::READ_BUFFER_BYTES, net::reset::Reset};

/// A flag that is set if a connection failed because its client did not read. Shared with the requests on the
/// connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stalled(Arc<AtomicBool>);

impl Stalled {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A connection whose writes fail after `stall_timeout` without progress.
#[derive(Debug)]
pub(crate) struct WriteTimeout<C: Reset> {
    connection: C,
    stall_timeout: Duration,
    stalled: Stalled,
    control: ConnectionControl,
    /// Runs while a write is pending.
    timer: Option<Pin<Box<Sleep>>>,
    /// Time at which the last bytes arrived. `None` until the server sends pings, which saves a read of the clock.
    read_at: Option<Instant>,
    /// Maximum size of one read, in bytes.
    pub(crate) read_bytes_max: Option<usize>,
    /// Maximum number of open streams, if the client chooses HTTP/2.
    pub(crate) http2_streams_max: u32,
    has_written: bool,
    /// `None` unless the output is HTTP/2.
    resets: Option<Box<ResetCounter>>,
}

impl<C: Reset> WriteTimeout<C> {
    /// Wraps a connection. `control` counts the bytes that are read and written.
    pub(crate) fn new(
        connection: C,
        stall_timeout: Duration,
        stalled: Stalled,
        control: ConnectionControl,
    ) -> WriteTimeout<C> {
        WriteTimeout {
            connection,
            stall_timeout,
            stalled,
            control,
            timer: None,
            read_at: None,
            read_bytes_max: None,
            http2_streams_max: 0,
            has_written: false,
            resets: None,
        }
    }

    /// Sets `stalled` if the kernel reports a timeout because the client did not acknowledge data.
    fn note<T>(&self, outcome: &Poll<io::Result<T>>) {
        if matches!(outcome, Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::TimedOut) {
            self.stalled.0.store(true, Ordering::Relaxed);
        }
    }

    /// Counts the written part of `slices`.
    fn count(&mut self, slices: &[IoSlice<'_>], written: &Poll<io::Result<usize>>) {
        let Poll::Ready(Ok(mut bytes)) = *written else { return };
        self.control.add_traffic(bytes);
        // HTTP/2 begins with the length of a short frame, and HTTP/1 with a letter.
        if !self.has_written && slices.iter().find_map(|slice| slice.first()) == Some(&0) {
            self.resets = Some(Box::new(ResetCounter::new(self.http2_streams_max)));
        }
        self.has_written = true;
        let (Some(resets), Some(memory)) = (&mut self.resets, self.control.memory()) else { return };
        for slice in slices {
            let written = &slice[..bytes.min(slice.len())];
            bytes -= written.len();
            resets.observe(written).inspect(|count| memory.note_reset_streams(*count));
        }
    }

    /// Returns the outcome of a write, or an error if writes have been pending for `stall_timeout`.
    fn check_timeout<T>(&mut self, context: &mut Context<'_>, outcome: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.control.set_blocked(outcome.is_pending());
        if outcome.is_ready() {
            self.note(&outcome);
            self.timer = None;
            return outcome;
        }
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(self.stall_timeout)));
        ready!(timer.as_mut().poll(context));
        self.stalled.0.store(true, Ordering::Relaxed);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read")))
    }
}

impl<C: Reset> Drop for WriteTimeout<C> {
    fn drop(&mut self) {
        let heard_at = self.read_at.or(self.control.pinged_since());
        let ignores_pings = heard_at.is_some_and(|at| at.elapsed() >= self.stall_timeout);
        if self.has_written && (self.stalled.get() || ignores_pings || self.control.is_closed()) {
            self.connection.reset_on_close();
        }
    }
}

impl<C: AsyncRead + Reset + Unpin> AsyncRead for WriteTimeout<C> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        // The offered space is the only sign of the size of hyper's buffer.
        if let Some(grown_bytes) = (into.remaining() as u64).checked_sub(READ_BUFFER_BYTES) {
            self.control.note_buffer(grown_bytes);
        }
        let outcome = match self.read_bytes_max {
            None => Pin::new(&mut self.connection).poll_read(context, into),
            Some(bytes_max) => {
                let mut part = ReadBuf::new(into.initialize_unfilled_to(bytes_max.min(into.remaining())));
                let outcome = Pin::new(&mut self.connection).poll_read(context, &mut part);
                let bytes = part.filled().len();
                into.advance(bytes);
                outcome
            }
        };
        let bytes = into.filled().len() - before;
        if bytes > 0 {
            self.control.add_traffic(bytes);
            self.read_at = self.control.pinged_since().map(|_| Instant::now());
        }
        self.note(&outcome);
        outcome
    }
}

impl<C: AsyncWrite + Reset + Unpin> AsyncWrite for WriteTimeout<C> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.connection).poll_write(context, bytes);
        self.count(&[IoSlice::new(bytes)], &outcome);
        self.check_timeout(context, outcome)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.connection).poll_write_vectored(context, slices);
        self.count(slices, &outcome);
        self.check_timeout(context, outcome)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.connection).poll_flush(context);
        // A flush without data succeeds at once. It must not stop the timer of a pending write.
        if outcome.is_ready() { outcome } else { self.check_timeout(context, outcome) }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let outcome = Pin::new(&mut self.connection).poll_shutdown(context);
        self.check_timeout(context, outcome)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const STALL_MAX: Duration = Duration::from_secs(60);

    impl Reset for tokio::io::DuplexStream {
        fn reset_on_close(&self) {}
    }

    #[tokio::test(start_paused = true)]
    async fn fails_if_the_client_does_not_read() {
        crate::base::clock::watchdog::arm();
        let (near, _far) = tokio::io::duplex(16);
        let stalled = Stalled::default();
        let mut connection = WriteTimeout::new(near, STALL_MAX, stalled.clone(), ConnectionControl::default());
        let begun = tokio::time::Instant::now();
        let error = connection.write_all(&[0; 100]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(stalled.get());
        assert_eq!(begun.elapsed().as_secs(), STALL_MAX.as_secs());
    }

    /// A connection that records its reset.
    struct Resettable(Arc<AtomicBool>);

    impl Reset for Resettable {
        fn reset_on_close(&self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn resets_a_client_that_is_silent_from_the_start_of_the_pings() {
        crate::base::clock::watchdog::arm();
        for (is_pinged, silence, expected) in
            [(true, STALL_MAX, true), (true, STALL_MAX / 2, false), (false, STALL_MAX, false)]
        {
            let (is_reset, control) = (Arc::new(AtomicBool::new(false)), ConnectionControl::default());
            let socket = Resettable(Arc::clone(&is_reset));
            let mut connection = WriteTimeout::new(socket, STALL_MAX, Stalled::default(), control.clone());
            connection.count(&[], &Poll::Ready(Ok(1)));
            if is_pinged {
                control.expect_pongs();
            }
            tokio::time::sleep(silence).await;
            drop(connection);
            assert_eq!(is_reset.load(Ordering::Relaxed), expected, "pinged: {is_pinged}, silent for {silence:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_slow_clients_that_make_progress() {
        crate::base::clock::watchdog::arm();
        let (near, mut far) = tokio::io::duplex(16);
        let stalled = Stalled::default();
        let mut connection = WriteTimeout::new(near, STALL_MAX, stalled.clone(), ConnectionControl::default());
        let reading = tokio::spawn(async move {
            let mut all = Vec::new();
            while all.len() < 100 {
                tokio::time::sleep(STALL_MAX / 2).await;
                let mut some = [0; 16];
                let read = far.read(&mut some).await.unwrap();
                all.extend_from_slice(&some[..read]);
            }
        });
        connection.write_all(&[0; 100]).await.unwrap();
        reading.await.unwrap();
        assert!(!stalled.get());
    }
}
