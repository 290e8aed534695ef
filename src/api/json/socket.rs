//! RPCs over a WebSocket. The client sends JSON values in messages, and each response is one text message without a
//! newline.
//!
//! Unlike etcd, the server reports why a socket ends: after an error or at shutdown it sends an error
//! message and a close frame with the reason. Pings detect clients that are gone. Responses are encoded only when the
//! socket can take them, so a slow client delays only its own session.

use std::sync::Arc;

use axum::{extract::Request, response::Response};
use bytes::Buf as _;
use futures_util::TryStreamExt as _;
use hyper::{StatusCode, header::COOKIE, upgrade::Upgraded};
use tokio::task::coop::consume_budget;

use crate::{
    api::{
        codec::{
            mapping, reply,
            split::Splitter,
            stream_messages::{self, JsonEncoder},
        },
        connection::{connections::Connection, exchange::Exchange},
        pipeline::{
            call::{Call, within},
            range,
            stream::{Decoded, Requests, StreamKind},
            stream_reader::{StreamReader, StreamRequest},
            text::{RequestReader, StreamMethod, TextMethod, TextRpc, UnaryMethod},
            watch::{Watch, Watcher},
        },
        request::{FrontEnd, credentials},
        websocket::{Client, GATHERED_BYTES, Handshake},
    },
    base::error::ApiError,
    service::Renewals,
};

const UPGRADED: StatusCode = StatusCode::SWITCHING_PROTOCOLS;

/// Responds to an upgrade request, and serves the socket in a new task. `rpc` is `None` if the path does not exist.
pub(crate) async fn upgrade(rpc: Option<Arc<TextRpc>>, exchange: Exchange, request: Request) -> Response {
    let connection = Arc::clone(&exchange.connection);
    let api = connection.api();
    let meter = rpc.as_ref().map_or(&api.other_requests, |rpc| &rpc.meter);
    let mut call = Call::begin(FrontEnd::WebSocket, meter, exchange, &request);
    let can_write = rpc.as_ref().is_some_and(|rpc| rpc.can_write);
    let accepts_cookie = api.access.accepts_socket_cookie(&request, can_write);
    let (mut head, _) = request.into_parts();
    if !accepts_cookie {
        head.headers.remove(COOKIE);
    }

    let accepted = async {
        let handshake = Handshake::of(&mut head, credentials::TOKEN_PROTOCOL)?;
        let reader = RequestReader::new(api, can_write, &head)?;
        call.admit(&head.headers).await?;
        match rpc.as_ref().map(|rpc| rpc.method) {
            // Like renewals, single requests must work while watches have used up their part.
            Some(
                TextMethod::KeepAlive
                | TextMethod::Unary { .. }
                | TextMethod::ServerStream { waits_for_clients: false, .. },
            ) => call.begin_renewals(None)?,
            _ => call.begin_waiting()?,
        }
        Ok((handshake.accept(), reader))
    };
    let ((response, on_upgrade), reader) = match accepted.await {
        Ok(accepted) => accepted,
        Err(error) => {
            let response = reply::failure(&error, call.advice(&error).as_deref());
            call.finish(response.status(), Some(&error));
            return Handshake::refuse(response);
        }
    };
    call.upgrade();
    // A browser can read an error only in the socket.
    let readers = (reader, StreamReader::new(api, &head));
    Arc::clone(api).spawn_for_client(async move {
        // If the upgrade fails, the client has disconnected.
        let Ok(upgraded) = on_upgrade.await else { return };
        tokio::select! {
            () = serve(upgraded, Box::new(call), rpc.map(|rpc| rpc.method), readers) => {}
            () = connection.control().closed() => {}
        }
    });
    response
}

/// Serves the RPC until it ends, and closes the socket. Each kind of RPC has a boxed future, so that an idle watch does
/// not hold the memory of the largest one.
async fn serve(
    upgraded: Upgraded,
    call: Box<Call>,
    method: Option<TextMethod>,
    readers: (RequestReader, Result<StreamReader, ApiError>),
) {
    let connection = Arc::clone(&call.connection);
    let mut client = Client::new(upgraded, &connection).await;
    let _open = connection.api().sockets.open();
    let text_bytes_max = connection.api().limits.text_bytes_max;
    let requests = |client, reader| SocketRequests { client, reader, text_bytes_max, buffered: None };
    let result = match (method, readers.1) {
        (None, _) => client.send(reply::error_body(&ApiError::NoSuchPath(String::new()))).await,
        (Some(TextMethod::Unary { call: method, waits_for_clients }), _) => {
            Box::pin(unary(&mut client, *call, (method, waits_for_clients), readers.0)).await
        }
        (_, Err(error)) => {
            call.finish(UPGRADED, Some(&error));
            Err(error)
        }
        (Some(TextMethod::Watch), Ok(reader)) => Box::pin(watch(&mut requests(&mut client, reader), call)).await,
        (Some(TextMethod::KeepAlive), Ok(reader)) => {
            Box::pin(keep_alive(&mut requests(&mut client, reader), call)).await
        }
        (Some(TextMethod::ServerStream { call: method, .. }), Ok(reader)) => {
            Box::pin(server_stream(&mut client, *call, method, reader)).await
        }
    };
    Box::pin(client.close(result)).await;
}

/// Serves one request, and one response. An error of the service is a response too.
async fn unary(
    client: &mut Client<'_>,
    mut call: Call,
    (method, waits_for_clients): (UnaryMethod, bool),
    mut reader: RequestReader,
) -> Result<(), ApiError> {
    let response = within(call.deadline(), async {
        let text = call.wait(client.receive()).await?;
        call.restart();
        call.request_received(text.len())?;
        let response = tokio::select! {
            response = method(&mut call, &mut reader, text) => response?,
            // A disconnect interrupts the call only if it waits for other clients.
            error = client.closed(), if waits_for_clients => return Err(error),
        };
        // A frame begins with its length, so the response must be complete.
        let response = range::whole(&mut call, response).await?;
        call.hold(response).await
    });
    let response = response.await;
    let advice = response.as_ref().err().and_then(|error| call.advice(error));
    call.finish(UPGRADED, response.as_ref().err());
    match response {
        Ok(response) => client.send(response).await,
        Err(error @ (ApiError::Stopped | ApiError::DeadlineExceeded)) => Err(error),
        Err(error) if client.has_ended() => Err(error),
        Err(error) => client.send(reply::advised_error_body(&error, advice.as_deref())).await,
    }
}

async fn watch(requests: &mut SocketRequests<'_, '_>, mut call: Box<Call>) -> Result<(), ApiError> {
    let watch = Watcher::of(&mut call)?.open(JsonEncoder { is_line: false });
    let mut stream = call.open_stream(StreamKind::Watch);
    call.finish(UPGRADED, None);
    let result = stream.run(send_deliveries(requests, watch)).await;
    if requests.client.has_ended() {
        stream.disconnect = requests.client.disconnect();
    }
    result.map(drop)
}

async fn send_deliveries(
    requests: &mut SocketRequests<'_, '_>,
    mut watch: Watch<JsonEncoder>,
) -> Result<Option<()>, ApiError> {
    loop {
        let (mut gathered_bytes, mut next) = (0, Some(watch.next(requests).await?));
        while let Some(delivery) = next {
            let text = requests.reader.annotate(watch.encode(delivery)?);
            gathered_bytes += text.remaining();
            requests.client.feed(text);
            next = if gathered_bytes < GATHERED_BYTES { watch.try_next() } else { None };
        }
        requests.client.flush().await?;
    }
}

async fn keep_alive(requests: &mut SocketRequests<'_, '_>, mut call: Box<Call>) -> Result<(), ApiError> {
    let (renewals, mut stream) = (call.renewals(), call.open_stream(StreamKind::Responses));
    let connection = Arc::clone(&call.connection);
    call.finish(UPGRADED, None);
    stream.run(send_renewals(requests, renewals, &connection)).await.map(drop)
}

/// Sends one response for each JSON value.
async fn send_renewals(
    requests: &mut SocketRequests<'_, '_>,
    mut renewals: Renewals,
    connection: &Connection,
) -> Result<Option<()>, ApiError> {
    loop {
        // The renewals of one message share a batch.
        while renewals.takes_requests()
            && let Some(request) = requests.next_buffered()
        {
            renewals.receive(Some(request));
        }
        let takes_requests = renewals.takes_requests();
        tokio::select! {
            // A response comes first, so that a close frame does not overtake it.
            biased;
            response = renewals.next() => match response {
                Some(response) => requests.client.send(requests.reader.annotate(stream_messages::result(&response?))).await?,
                None => return Ok(None),
            },
            request = requests.next(), if takes_requests => {
                connection.check_served()?;
                renewals.receive(request?);
            }
        }
    }
}

/// Serves one request, and a stream of responses.
async fn server_stream(
    client: &mut Client<'_>,
    mut call: Call,
    method: StreamMethod,
    reader: StreamReader,
) -> Result<(), ApiError> {
    let mut stream = call.open_stream(StreamKind::Responses);
    let responses = async {
        let opened = method(&call, &reader, client.receive().await?).await;
        call.finish(UPGRADED, opened.as_ref().err());
        let mut responses = opened?;
        loop {
            tokio::select! {
                response = responses.try_next() => match response? {
                    Some(response) => client.send(reader.annotate(response)).await?,
                    None => return Ok(None::<()>),
                },
                error = client.closed() => return Err(error),
            }
        }
    };
    stream.run(responses).await.map(drop)
}

/// The requests in the messages of a socket.
struct SocketRequests<'c, 'a> {
    client: &'c mut Client<'a>,
    reader: StreamReader,
    text_bytes_max: usize,
    /// Remaining requests of the last message.
    buffered: Option<Splitter>,
}

impl SocketRequests<'_, '_> {
    /// Returns the next request of the last message.
    fn next_buffered<M: StreamRequest>(&mut self) -> Option<Decoded<M>> {
        let text = self.buffered.as_mut()?.next_value(true).transpose();
        let request = text.map(|text| M::read(&mut self.reader, text?));
        self.buffered.take_if(|_| request.is_none());
        request
    }
}

impl<M: StreamRequest> Requests<M> for SocketRequests<'_, '_> {
    async fn next(&mut self) -> Result<Option<Decoded<M>>, ApiError> {
        loop {
            if self.buffered.is_some() {
                // A message can contain a hundred thousand requests, which must not delay other connections.
                consume_budget().await;
            }
            if let Some(request) = self.next_buffered() {
                return Ok(Some(request));
            }
            let text = self.client.receive().await?;
            // A text that cannot be converted to UTF-8 fails when its requests are read.
            let utf8 = mapping::as_utf8(&text);
            self.buffered = Some(Splitter::of_message(utf8.as_deref().unwrap_or(&text), self.text_bytes_max));
        }
    }
}
