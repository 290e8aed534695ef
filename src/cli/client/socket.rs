//! A WebSocket for a watch, which notices a silent member and asks for bookmarks.
//!
//! Only a WebSocket can carry further requests to etcd's gateway, and through proxies.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::{Method, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::time::{self, Instant};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        Message,
        handshake::client::generate_key,
        protocol::{Role, WebSocketConfig},
    },
};
use tokio_util::io::InspectReader;

use super::{connection::Client, error::ClientError};
use crate::net;

const PROGRESS_REQUEST: &str = r#"{"progress_request":{}}"#;

pub(super) struct Socket {
    stream: WebSocketStream<Box<dyn net::Socket>>,
    /// Time without a message after which the socket sends a ping. The member has the same time to respond.
    interval: Duration,
    ping_at: Instant,
    /// True if a byte has arrived since the last ping. A large message can take longer than the interval.
    is_alive: Arc<AtomicBool>,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").finish_non_exhaustive()
    }
}

impl Socket {
    /// Opens a socket, and sends its first request. The inner error is the status of a refused handshake.
    pub(super) async fn open(
        client: &Client,
        path: &str,
        request: Bytes,
    ) -> Result<Result<Socket, StatusCode>, ClientError> {
        let key = generate_key();
        // etcd takes the token of a socket only from this header.
        let login = client.token()?.map(|token| format!("Bearer, {token}"));
        let mut headers = vec![
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-version", "13"),
            ("sec-websocket-key", &key),
        ];
        headers.extend(login.as_deref().map(|login| ("sec-websocket-protocol", login)));
        let response = client.try_members(|| client.send(Method::GET, path, Bytes::new(), &headers)).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Err(response.status()));
        }
        let is_alive = Arc::new(AtomicBool::new(true));
        let flag = Arc::clone(&is_alive);
        let connection = TokioIo::new(hyper::upgrade::on(response).await?);
        let connection = InspectReader::new(connection, move |_| flag.store(true, Ordering::Relaxed));
        // A revision of any size is one message.
        let config = WebSocketConfig::default().max_message_size(None).max_frame_size(None);
        let mut stream = WebSocketStream::from_raw_socket(Box::new(connection) as _, Role::Client, Some(config)).await;
        stream.send(Message::Binary(request)).await.map_err(broken)?;
        let interval = client.failover_time();
        Ok(Ok(Socket { stream, interval, ping_at: Instant::now() + interval, is_alive }))
    }

    /// Waits for the next message. Returns `None` at the end. Can be canceled without losing data.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        loop {
            let Ok(message) = time::timeout_at(self.ping_at, self.stream.next()).await else {
                self.ping().await?;
                continue;
            };
            match message.transpose().map_err(broken)? {
                None | Some(Message::Close(_)) => return Ok(None),
                Some(message @ (Message::Text(_) | Message::Binary(_))) => {
                    self.is_alive.store(true, Ordering::Relaxed);
                    self.ping_at = Instant::now() + self.interval;
                    return Ok(Some(message.into_data()));
                }
                Some(_) => {}
            }
        }
    }

    /// Asks for a bookmark. A member that is still reading history sends none, so only the ping shows that it is alive.
    async fn ping(&mut self) -> Result<(), ClientError> {
        let silent = || ClientError::Socket("the member does not respond".into());
        if !self.is_alive.swap(false, Ordering::Relaxed) {
            return Err(silent());
        }
        self.ping_at = Instant::now() + self.interval;
        let send = async {
            self.stream.feed(Message::Ping(Bytes::new())).await?;
            self.stream.send(Message::text(PROGRESS_REQUEST)).await
        };
        time::timeout_at(self.ping_at, send).await.map_err(|_| silent())?.map_err(broken)
    }
}

fn broken(error: impl fmt::Display) -> ClientError {
    ClientError::Socket(error.to_string())
}
