//! Reads and writes the messages of a WebSocket.
//!
//! tungstenite reads messages and writes control frames. Text messages bypass its write buffer, which must stay small
//! because it also collects pongs for clients that do not read. With text messages in that buffer, in frames of 4 KiB,
//! an event cost 5 % more CPU time (15.8 µs instead of 15.1 µs), and each client that did not read occupied 8 KiB more
//! memory.
//!
//! Frames are never interleaved: tungstenite writes nothing while a text is partly written, and no text begins while a
//! control frame is partly written.

use std::{
    collections::VecDeque,
    future::poll_fn,
    io::{self, Cursor, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{
    Buf as _,
    buf::{Chain, Take},
};
use futures_util::{Sink as _, SinkExt as _, Stream as _};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Error, Message,
        protocol::{
            Role, WebSocketConfig,
            frame::{
                FrameHeader,
                coding::{Data, OpCode},
            },
        },
    },
};

use super::inbound::Inbound;
use crate::api::{codec::shared_text::SharedText, listen::budget::Account};

/// Size of a socket's read buffer, in bytes. Every open socket has such a buffer, so the size is much smaller than
/// tungstenite's default of 128 KiB.
const READ_BUFFER_BYTES: usize = 512;
/// Largest buffer of unwritten control frames, in bytes. While it is full, only the latest pong is kept.
const CONTROL_FRAMES_BYTES_MAX: usize = 4 * 1024;
/// Longest header of a frame without a mask, in bytes. Servers do not mask their frames.
const UNMASKED_HEAD_BYTES_MAX: usize = 10;
/// Largest number of slices in one vectored write.
const SLICES_MAX: usize = 64;
/// Largest capacity that an empty queue of frames keeps.
const IDLE_FRAMES_MAX: usize = 4;

/// A WebSocket.
#[derive(Debug)]
pub(super) struct Socket<C = Inbound<TokioIo<Upgraded>>> {
    stream: WebSocketStream<C>,
    /// Text messages that are not completely written.
    frames: VecDeque<Frame>,
    /// True if a part of the first frame is written.
    is_begun: bool,
}

/// A text message with the header of its frame.
type Frame = Chain<Head, SharedText>;
type Head = Take<Cursor<[u8; UNMASKED_HEAD_BYTES_MAX]>>;

fn frame(text: SharedText) -> Frame {
    head(text.remaining()).chain(text)
}

/// Turns the text of `out` from `start` on into a frame. Frames of a server have no mask, so clients can share them.
pub(crate) fn frame_in_place(out: &mut Vec<u8>, start: usize) {
    let head = head(out.len() - start);
    out.splice(start..start, head.chunk().iter().copied());
}

fn head(text_bytes: usize) -> Head {
    let header = FrameHeader { opcode: OpCode::Data(Data::Text), ..FrameHeader::default() };
    let mut head = Cursor::new([0; UNMASKED_HEAD_BYTES_MAX]);
    let formatted = header.format(text_bytes as u64, &mut head);
    debug_assert!(formatted.is_ok(), "the buffer is large enough for any header");
    let head_bytes = head.position() as usize;
    head.set_position(0);
    head.take(head_bytes)
}

impl Socket {
    /// Creates a socket on an upgraded connection. Reading fails if the client sends a message larger than
    /// `message_bytes_max`.
    pub(super) async fn new(upgraded: Upgraded, message_bytes_max: usize, account: Account) -> Socket {
        let connection = Inbound::new(TokioIo::new(upgraded), account, message_bytes_max);
        Socket::on(connection, message_bytes_max).await
    }

    /// Ends the output, and discards the input until the client disconnects. Closing a connection with unread bytes
    /// would reset it, and the client could lose the close frame.
    pub(super) async fn discard_rest(&mut self) {
        let connection = self.stream.get_mut().unmetered();
        if connection.shutdown().await.is_ok() {
            // An error also ends the connection.
            let _ = tokio::io::copy(connection, &mut tokio::io::sink()).await;
        }
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> Socket<C> {
    async fn on(connection: C, message_bytes_max: usize) -> Socket<C> {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_write_buffer_size(CONTROL_FRAMES_BYTES_MAX)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        let stream = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
        Socket { stream, frames: VecDeque::new(), is_begun: false }
    }

    /// Returns the next message, or `None` once the connection has ended. Cancel safe.
    pub(super) async fn recv(&mut self) -> Option<Result<Message, Error>> {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Queues a text message for the next flush. The text must be UTF-8.
    pub(super) fn feed(&mut self, text: SharedText) {
        self.frames.push_back(frame(text));
    }

    /// Queues complete frames of [`frame_in_place`] for the next flush.
    pub(super) fn feed_frames(&mut self, frames: SharedText) {
        self.frames.push_back(Cursor::new([0; UNMASKED_HEAD_BYTES_MAX]).take(0).chain(frames));
    }

    /// Writes the queued text messages. Cancel safe.
    pub(super) async fn flush(&mut self) -> Result<(), Error> {
        poll_fn(|context| self.poll_flush(context)).await
    }

    /// Discards the queued text messages, so that a failed write does not fail the next read.
    pub(super) fn discard_texts(&mut self) {
        self.frames.clear();
    }

    /// Sends a control frame.
    pub(super) async fn send_control(&mut self, message: Message) -> Result<(), Error> {
        self.flush().await?;
        self.stream.send(message).await
    }

    /// Reads the next message. Writes the queued texts first, because tungstenite may respond to a message at once.
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Message, Error>>> {
        if let Err(error) = ready!(self.poll_frames(context)) {
            return Poll::Ready(Some(Err(error.into())));
        }
        Pin::new(&mut self.stream).poll_next(context)
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        ready!(self.poll_frames(context))?;
        // Also flushes the layers below, such as TLS.
        Pin::new(&mut self.stream).poll_flush(context)
    }

    /// Writes all queued texts.
    fn poll_frames(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.frames.is_empty() {
            return Poll::Ready(Ok(()));
        }
        if !self.is_begun {
            // A control frame, such as a pong, may be partly written.
            ready!(Pin::new(&mut self.stream).poll_flush(context)).map_err(io::Error::other)?;
        }
        while !self.frames.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let mut used = 0;
            for frame in &self.frames {
                used += frame.chunks_vectored(&mut slices[used..]);
            }
            let written = ready!(Pin::new(self.stream.get_mut()).poll_write_vectored(context, &slices[..used]))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.advance(written);
        }
        if self.frames.capacity() > IDLE_FRAMES_MAX {
            self.frames = VecDeque::new();
        }
        Poll::Ready(Ok(()))
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(frame) = self.frames.front_mut() {
            let bytes = written.min(frame.remaining());
            frame.advance(bytes);
            written -= bytes;
            self.is_begun = bytes > 0 && frame.has_remaining();
            if frame.has_remaining() {
                return;
            }
            self.frames.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use futures_util::StreamExt as _;
    use tokio_tungstenite::tungstenite::protocol::frame;

    use super::*;

    #[test]
    fn writes_the_same_frames_as_tungstenite() {
        for length in [0, 1, 125, 126, 127, 65_535, 65_536, 200_000] {
            let text = "x".repeat(length);
            let mut expected = Vec::new();
            frame::Frame::message(text.clone(), OpCode::Data(Data::Text), true).format(&mut expected).unwrap();
            let mut written = self::frame(text.into());
            assert!(written.copy_to_bytes(written.remaining()) == expected, "{length}");
            let mut out = format!("before{}", "x".repeat(length)).into_bytes();
            frame_in_place(&mut out, 6);
            assert!(out.strip_prefix(b"before") == Some(&expected), "{length}");
        }
    }

    #[tokio::test]
    async fn keeps_few_pongs_for_a_client_that_does_not_read() {
        crate::base::clock::watchdog::arm();
        const PINGS: usize = 1000;
        let (near, far) = tokio::io::duplex(1024);
        let mut socket = Socket::on(near, 1 << 20).await;
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        for number in 0..PINGS {
            client.send(Message::Ping(format!("{number:100}").into())).await.unwrap();
            assert!(matches!(poll_fn(|context| socket.poll_next(context)).await, Some(Ok(Message::Ping(_)))));
        }
        let flushing = tokio::spawn(async move { poll_fn(|context| socket.poll_flush(context)).await });
        let (mut pongs, last) = (1, Message::Pong(format!("{:100}", PINGS - 1).into()));
        while client.next().await.unwrap().unwrap() != last {
            pongs += 1;
        }
        assert!(pongs < 100, "{pongs}");
        flushing.await.unwrap().unwrap();
    }

    /// The connection buffers only 64 bytes. While a text is partly written, a ping arrives, to which tungstenite
    /// responds.
    #[tokio::test]
    async fn writes_pongs_between_texts() {
        crate::base::clock::watchdog::arm();
        const TEXTS: usize = 20;
        let (near, far) = tokio::io::duplex(64);
        let mut socket = Socket::on(near, 1 << 20).await;
        let mut client = WebSocketStream::from_raw_socket(far, Role::Client, None).await;
        client.send(Message::Ping("anyone?".into())).await.unwrap();
        let text = |number: usize| format!("{number}{}", "x".repeat(100 * number));
        for number in 0..TEXTS {
            socket.feed(text(number).into());
        }
        let serving = tokio::spawn(async move {
            let message = poll_fn(|context| {
                // The order must not matter: there are texts to write and a ping to read.
                let _ = socket.poll_flush(context)?;
                socket.poll_next(context)
            });
            assert!(matches!(message.await, Some(Ok(Message::Ping(_)))));
            socket.feed("last".into());
            poll_fn(|context| socket.poll_flush(context)).await.unwrap();
            socket
        });
        for number in 0..TEXTS {
            assert_eq!(client.next().await.unwrap().unwrap(), Message::text(text(number)));
        }
        let (pong, last) = (client.next().await.unwrap().unwrap(), client.next().await.unwrap().unwrap());
        assert_eq!((pong, last), (Message::Pong("anyone?".into()), Message::text("last")));
        let socket = serving.await.unwrap();
        assert!(socket.frames.capacity() <= IDLE_FRAMES_MAX, "nothing is kept");
    }
}
