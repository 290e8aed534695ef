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
    api::{json::messages, server::connections::Connection, state::Api},
    error::ApiError,
    service::{WatchOutput, WatchSession},
};

/// Largest message, as a multiple of the largest request. Up to this size, a request that is too large gets an error
/// response. A larger message is a protocol error, which closes the connection.
const MESSAGE_TEXTS_MAX: usize = 2;
/// Responses are collected up to this size, in bytes, and written together.
const GATHERED_BYTES: usize = 32 * 1024;
/// Longest time that a client may take to respond to a close frame.
pub(super) const CLOSE_WAIT_MAX: Duration = Duration::from_secs(2);
/// Longest reason in a close frame, in bytes.
const CLOSE_REASON_BYTES_MAX: usize = 120;

/// The reason for the early end of a call.
pub(super) enum End {
    /// The connection ended or broke.
    ConnectionLost,
    /// The client did not respond to pings.
    PingTimeout,
    /// The client sent a close frame, which needs a response.
    ClosedByClient,
    /// The client violated the WebSocket protocol.
    ProtocolError(String),
    /// The call failed. The client receives the error.
    Failed(ApiError),
}

impl From<ApiError> for End {
    fn from(error: ApiError) -> End {
        End::Failed(error)
    }
}

impl From<Error> for End {
    /// Most clients disconnect without a close frame, so a missing close frame is not a protocol error.
    fn from(error: Error) -> End {
        match error {
            Error::Io(error) if error.kind() == ErrorKind::OutOfMemory => End::Failed(ApiError::TooManyRequests),
            Error::Io(_)
            | Error::ConnectionClosed
            | Error::AlreadyClosed
            | Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => End::ConnectionLost,
            error => End::ProtocolError(error.to_string()),
        }
    }
}

/// The server's side of a WebSocket connection.
pub(super) struct Client<'a> {
    api: &'a Api,
    socket: Socket,
    pings: Interval,
    is_ping_due: bool,
    received_at: Instant,
}

impl<'a> Client<'a> {
    pub(super) async fn new(upgraded: Upgraded, connection: &'a Connection) -> Client<'a> {
        let api = connection.api();
        let message_bytes_max = api.limits.text_bytes_max.saturating_mul(MESSAGE_TEXTS_MAX);
        let socket = Socket::new(upgraded, message_bytes_max, connection.account().clone()).await;
        let mut pings = interval_at(Instant::now() + api.ping_interval, api.ping_interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Client { api, socket, pings, is_ping_due: false, received_at: Instant::now() }
    }

    /// Returns the next message that is not empty. Sends pings while it waits. Cancel safe.
    pub(super) async fn receive(&mut self) -> Result<Bytes, End> {
        loop {
            if self.is_ping_due {
                self.socket.send_control(Message::Ping(Bytes::new())).await?;
                self.is_ping_due = false;
            }
            tokio::select! {
                message = self.socket.recv() => {
                    self.received_at = Instant::now();
                    let text = match message.ok_or(End::ConnectionLost)?? {
                        Message::Text(text) => text.into(),
                        Message::Binary(bytes) => bytes,
                        Message::Close(_) => return Err(End::ClosedByClient),
                        Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => continue,
                    };
                    if !text.is_empty() {
                        self.api.metrics.client_received_bytes.inc_by(text.len() as u64);
                        return Ok(text);
                    }
                }
                _ = self.pings.tick() => {
                    if self.received_at.elapsed() >= self.api.stall_timeout {
                        return Err(End::PingTimeout);
                    }
                    self.is_ping_due = true;
                }
            }
        }
    }

    /// Sends a text message.
    pub(super) async fn send(&mut self, text: Bytes) -> Result<(), End> {
        self.api.metrics.client_sent_bytes.inc_by(text.len() as u64);
        self.socket.feed(text.into());
        self.flush().await
    }

    /// Sends a response of a watch session together with others that are ready, up to a limit.
    pub(super) async fn send_outputs(&mut self, session: &mut WatchSession, first: WatchOutput) -> Result<(), End> {
        let (mut gathered_bytes, mut next) = (0, Some(first));
        while let Some(output) = next {
            let text = messages::encode(self.api, output, messages::watch_message).await?;
            gathered_bytes += text.remaining();
            self.socket.feed(text);
            next = if gathered_bytes < GATHERED_BYTES { session.try_next() } else { None };
        }
        self.api.metrics.client_sent_bytes.inc_by(gathered_bytes as u64);
        self.flush().await
    }

    /// Writes the queued messages. The duration does not count towards the ping timeout, because no pongs are read
    /// during a write. If the client does not read, the write timeout of the connection ends the write.
    async fn flush(&mut self) -> Result<(), End> {
        let began = Instant::now();
        self.socket.flush().await.map_err(|_| End::ConnectionLost)?;
        self.received_at += began.elapsed();
        Ok(())
    }

    /// Sends a close frame, and waits a limited time for the client's close frame.
    pub(super) async fn close(&mut self, code: CloseCode, mut reason: String) {
        while reason.len() > CLOSE_REASON_BYTES_MAX {
            reason.pop();
        }
        let frame = Message::Close(Some(CloseFrame { code, reason: reason.into() }));
        if let Ok(Ok(())) = timeout(CLOSE_WAIT_MAX, self.socket.send_control(frame)).await {
            self.finish_close().await;
        }
    }

    /// Reads until both sides have sent a close frame. tungstenite responds to the client's close frame during the
    /// read.
    pub(super) async fn finish_close(&mut self) {
        let exchange = async { while let Some(Ok(_)) = self.socket.recv().await {} };
        // If the client does not respond in time, the connection closes without the client's close frame.
        let _ = timeout(CLOSE_WAIT_MAX, exchange).await;
    }
}
