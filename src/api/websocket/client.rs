//! The server's side of a WebSocket connection: messages, pings, and the closing handshake.

use std::{io::ErrorKind, time::Duration};

use bytes::{Buf as _, Bytes};
use hyper::upgrade::Upgraded;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout};
use tokio_tungstenite::tungstenite::{
    Error, Message,
    error::ProtocolError,
    protocol::{CloseFrame, frame::coding::CloseCode},
};

use super::frames::Socket;
use crate::{
    api::{
        codec::{reply, shared_text::SharedText},
        connection::connections::Connection,
        pipeline::stream::Disconnect,
    },
    base::error::{ApiError, Code},
};

/// Largest message, as a multiple of the largest request. Up to this size, a request that is too large gets an error
/// response. A larger message closes the connection.
const MESSAGE_TEXTS_MAX: usize = 2;
/// Longest time that a client may take to respond to a close frame.
const CLOSE_FRAME_WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest reason in a close frame, in bytes.
const CLOSE_REASON_BYTES_MAX: usize = 120;

/// The reason why a client can no longer be served.
enum End {
    /// The connection ended or broke.
    ConnectionLost,
    /// The client did not respond to pings.
    PingTimeout,
    /// The client sent a close frame with this code, which needs a response.
    ClosedByClient(u16),
    /// The client violated the WebSocket protocol, or exceeded the size of a message.
    ProtocolError(CloseCode, String),
}

/// The server's side of a WebSocket connection. Once the socket has ended, its methods fail with
/// [`ApiError::Canceled`].
pub(crate) struct Client<'a> {
    connection: &'a Connection,
    socket: Socket,
    pings: Interval,
    is_ping_due: bool,
    received_at: Instant,
    end: Option<End>,
    /// True after an error, which ends the parsing of frames.
    is_unreadable: bool,
}

impl<'a> Client<'a> {
    pub(crate) async fn new(upgraded: Upgraded, connection: &'a Connection) -> Client<'a> {
        let api = connection.api();
        connection.control().expect_pongs();
        let message_bytes_max = api.limits.text_bytes_max.saturating_mul(MESSAGE_TEXTS_MAX);
        let socket = Socket::new(upgraded, message_bytes_max, connection.account().clone()).await;
        let mut pings = interval_at(Instant::now() + api.ping_interval, api.ping_interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let received_at = Instant::now();
        Client { connection, socket, pings, is_ping_due: false, received_at, end: None, is_unreadable: false }
    }

    /// Returns the next message that is not empty. Sends pings while it waits. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Bytes, ApiError> {
        loop {
            if let Some(text) = self.receive_any().await?.filter(|text| !text.is_empty()) {
                return Ok(text);
            }
        }
    }

    /// Makes the next read send a ping.
    pub(crate) fn request_ping(&mut self) {
        self.is_ping_due = true;
    }

    /// Like [`Client::receive`], but also returns empty messages, and `None` for a ping or a pong.
    pub(crate) async fn receive_any(&mut self) -> Result<Option<Bytes>, ApiError> {
        loop {
            if self.is_ping_due {
                self.socket.send_control(Message::Ping(Bytes::new())).await.map_err(|error| self.broke(error))?;
                self.is_ping_due = false;
            }
            tokio::select! {
                message = self.socket.recv() => {
                    self.received_at = Instant::now();
                    let text: Bytes = match message.unwrap_or(Err(Error::ConnectionClosed)).map_err(|error| self.broke(error))? {
                        Message::Text(text) => text.into(),
                        Message::Binary(bytes) => bytes,
                        Message::Close(frame) => return Err(self.ended(End::ClosedByClient(code_of(frame)))),
                        Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => return Ok(None),
                    };
                    self.connection.api().metrics.client_received_bytes.inc_by(text.len() as u64);
                    return Ok(Some(text));
                }
                _ = self.pings.tick() => {
                    if self.received_at.elapsed() >= self.connection.api().stall_timeout {
                        return Err(self.ended(End::PingTimeout));
                    }
                    self.is_ping_due = true;
                }
            }
        }
    }

    /// Discards messages until the socket ends. Cancel safe.
    pub(crate) async fn closed(&mut self) -> ApiError {
        loop {
            if let Err(error) = self.receive().await {
                return error;
            }
        }
    }

    /// Sends a text message.
    pub(crate) async fn send(&mut self, text: impl Into<SharedText>) -> Result<(), ApiError> {
        self.feed(text.into());
        self.flush().await
    }

    /// Queues a text message for the next flush.
    pub(crate) fn feed(&mut self, text: SharedText) {
        self.connection.api().metrics.client_sent_bytes.inc_by(text.remaining() as u64);
        self.socket.feed(text);
    }

    /// Queues text messages that already have their frames.
    pub(crate) fn feed_frames(&mut self, frames: Bytes) {
        self.connection.api().metrics.client_sent_bytes.inc_by(frames.len() as u64);
        self.socket.feed_frames(frames.into());
    }

    /// Writes the queued messages. The duration does not count towards the ping timeout, because no pongs are read
    /// during a write. If the client does not read, the write timeout of the connection ends the write.
    pub(crate) async fn flush(&mut self) -> Result<(), ApiError> {
        let began = Instant::now();
        self.socket.flush().await.map_err(|_| self.ended(End::ConnectionLost))?;
        self.received_at += began.elapsed();
        Ok(())
    }

    /// Most clients disconnect without a close frame, so a missing close frame is not a protocol error.
    fn broke(&mut self, error: Error) -> ApiError {
        self.is_unreadable = true;
        match error {
            Error::Io(error) if error.kind() == ErrorKind::OutOfMemory => ApiError::TooManyRequests,
            Error::Io(error) if error.kind() == ErrorKind::InvalidData => {
                self.ended(End::ProtocolError(CloseCode::Protocol, error.to_string()))
            }
            Error::Io(_)
            | Error::ConnectionClosed
            | Error::AlreadyClosed
            | Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => self.ended(End::ConnectionLost),
            Error::Utf8(_) => self.ended(End::ProtocolError(CloseCode::Invalid, "a text is not UTF-8".into())),
            Error::Capacity(error) => self.ended(End::ProtocolError(CloseCode::Size, error.to_string())),
            error => self.ended(End::ProtocolError(CloseCode::Protocol, error.to_string())),
        }
    }

    fn ended(&mut self, end: End) -> ApiError {
        self.end = Some(end);
        ApiError::Canceled
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the code of the close frame with which the client has ended the socket. A client that disconnects right
    /// after that frame can fail a write before the frame is read.
    pub(crate) async fn received_close_code(&mut self) -> Option<u16> {
        match self.end {
            Some(End::ClosedByClient(code)) => return Some(code),
            Some(End::ConnectionLost) => self.socket.discard_texts(),
            _ => return None,
        }
        let search = async {
            while let Some(Ok(message)) = self.socket.recv().await {
                if let Message::Close(frame) = message {
                    return Some(code_of(frame));
                }
            }
            None
        };
        timeout(CLOSE_FRAME_WAIT_MAX, search).await.ok().flatten()
    }

    /// Ends the socket without a response to the client's close frame. That response cannot have another code.
    pub(crate) fn abandon(&mut self) {
        self.end = Some(End::ConnectionLost);
    }

    /// Returns the reason for the end of the socket, unless its connection was lost.
    pub(crate) fn disconnect(&self) -> Option<Disconnect> {
        match self.end.as_ref()? {
            End::ConnectionLost => None,
            End::PingTimeout => Some(Disconnect::Silent),
            End::ClosedByClient(_) => Some(Disconnect::Closed),
            End::ProtocolError(..) => Some(Disconnect::Refused),
        }
    }

    /// Sends the error of an RPC that failed, and closes the socket.
    pub(crate) async fn close(&mut self, result: Result<(), ApiError>) {
        let Err(error) = result else { return self.close_with(None, CloseCode::Normal.into(), String::new()).await };
        let mut message = Vec::new();
        reply::write_stream_error(&mut message, &error, self.connection.advice(&error).as_deref());
        let reason = if error == ApiError::Stopped { "going away".into() } else { error.to_string() };
        self.close_with(Some(message), close_code(&error).into(), reason).await;
    }

    /// Sends a last message and a close frame. Waits a limited time for the client's close frame.
    pub(crate) async fn close_with(&mut self, message: Option<Vec<u8>>, code: u16, reason: String) {
        let (code, mut reason) = match self.end.take() {
            Some(End::ConnectionLost | End::PingTimeout) => return,
            Some(End::ClosedByClient(_)) => return self.finish_close().await,
            Some(End::ProtocolError(code, problem)) => (code, problem),
            None => {
                if let Some(message) = message
                    && !matches!(timeout(CLOSE_FRAME_WAIT_MAX, self.send(message)).await, Ok(Ok(())))
                {
                    return;
                }
                (code.into(), reason)
            }
        };
        while reason.len() > CLOSE_REASON_BYTES_MAX {
            reason.pop();
        }
        let frame = Message::Close(Some(CloseFrame { code, reason: reason.into() }));
        if let Ok(Ok(())) = timeout(CLOSE_FRAME_WAIT_MAX, self.socket.send_control(frame)).await {
            self.finish_close().await;
        }
    }

    /// Reads until both sides have sent a close frame. tungstenite responds to the client's close frame during the
    /// read.
    async fn finish_close(&mut self) {
        let exchange = async {
            if self.is_unreadable {
                return self.socket.discard_rest().await;
            }
            while let Some(Ok(_)) = self.socket.recv().await {}
        };
        // If the client does not respond in time, the connection closes without the client's close frame.
        let _ = timeout(CLOSE_FRAME_WAIT_MAX, exchange).await;
    }
}

fn code_of(frame: Option<CloseFrame>) -> u16 {
    frame.map_or(CloseCode::Status, |frame| frame.code).into()
}

fn close_code(error: &ApiError) -> CloseCode {
    match error {
        ApiError::Stopped => CloseCode::Away,
        ApiError::Malformed(_) => CloseCode::Invalid,
        ApiError::MessageTooLarge { .. } => CloseCode::Size,
        ApiError::TooManyRequests | ApiError::BackendBusy => CloseCode::Again,
        _ if error.code() == Code::Unavailable => CloseCode::Again,
        _ if error.code() == Code::Internal => CloseCode::Error,
        _ => CloseCode::Policy,
    }
}
