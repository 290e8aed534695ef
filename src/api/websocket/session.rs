//! RPCs over a WebSocket. The client sends JSON values in messages, and each response is one text message without a
//! newline.
//!
//! Unlike etcd, the server reports why a socket ends: after an error or at shutdown it sends an error
//! message and a close frame with the reason. Pings detect clients that are gone. Responses are encoded only when the
//! socket can take them, so a slow client delays only its own session.

use std::{
    future::{Future, pending, poll_fn},
    sync::Arc,
};

use axum::{
    extract::Request,
    response::{IntoResponse as _, Response},
};
use futures_util::StreamExt as _;
use hyper::{HeaderMap, StatusCode, upgrade::Upgraded};
use tokio::time::{Instant, timeout};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::{
    client::{CLOSE_WAIT_MAX, Client, End},
    handshake::Handshake,
};
use crate::{
    api::{
        exchange::Exchange,
        json::{call::within, mapping, messages, reply, split::Splitter},
        range::RangeBody,
        request::{
            credentials,
            options::{self, CallOptions},
            writes,
        },
        rpc::{CallContext, Rpc, TextCall, TextRpc, TextStream},
        server::{budget::Memory, connections::Connection, disconnect::Disconnect},
        state::Api,
        telemetry::meter::Call,
    },
    error::{ApiError, Code},
    service::{Caller, Renewals, UnaryResponse, WatchSession, is_member_full},
};

/// Maximum number of requests from one message that are handled before the session does other work.
const REQUESTS_AT_ONCE_MAX: usize = 64;

/// The RPC, client and options of a socket.
struct Session {
    /// RPC of the path; `None` if the path does not exist.
    rpc: Option<Arc<Rpc>>,
    caller: Caller,
    options: CallOptions,
    /// True if unknown fields are refused.
    is_strict: bool,
}

/// Responds to an upgrade request, and serves the socket in a new task.
pub(crate) async fn upgrade(rpc: Option<Arc<Rpc>>, exchange: Exchange, request: Request) -> Response {
    let Exchange { connection, arrival } = exchange;
    let api = connection.api();
    let mut call = rpc.as_ref().map_or(&api.other_requests, |rpc| &rpc.meter).start(arrival);
    let (mut head, _) = request.into_parts();
    let accepted = Handshake::of(&mut head, credentials::TOKEN_PROTOCOL).and_then(|handshake| {
        if rpc.as_ref().is_some_and(|rpc| rpc.can_write) {
            writes::check_head(&head.headers, head.uri.query())?;
        }
        let options = CallOptions::of_json(api, &head.headers)?;
        connection.acquire_stream_permit()?;
        Ok((handshake, options))
    });
    let (handshake, options) = match accepted {
        Ok(accepted) => accepted,
        Err(error) => {
            call.set_result(Some(&error));
            call.count_response(reply::status_of(&error));
            return error.into_response();
        }
    };
    call.count_response(StatusCode::SWITCHING_PROTOCOLS);
    let caller = credentials::of_socket(&head.headers, connection.certificate_name());
    let is_strict = api.access.strict_json || options::prefers_strict(&head.headers);
    let session = Session { rpc, caller, options, is_strict };
    let task = api.tasks.token();
    let (response, on_upgrade) = handshake.accept();
    tokio::spawn(async move {
        // If the upgrade fails, the client has disconnected.
        let Ok(upgraded) = on_upgrade.await else { return };
        // Boxed, because the future of the session is large, and the task would otherwise need that much memory while
        // it waits for the upgrade.
        Box::pin(async {
            tokio::select! {
                () = serve(upgraded, &connection, session, call) => {}
                () = connection.control().closed() => {}
            }
        })
        .await;
        drop(connection);
        drop(task);
    });
    response
}

async fn serve(upgraded: Upgraded, connection: &Connection, session: Session, mut call: Call) {
    let api = connection.api();
    connection.control().expect_pongs();
    let mut client = Client::new(upgraded, connection).await;
    let _open = api.sockets.open();
    let deadline = session.options.timeout;
    let is_watch = session.rpc.as_ref().is_some_and(|rpc| matches!(rpc.call, TextRpc::Watch));
    let result = {
        // Dropped at the end of this block, so that its memory is free before the closing messages are sent.
        within(deadline, run(&mut client, connection, session)).await
    };
    if is_watch {
        disconnect(&result, connection).count(&api.metrics);
    }
    Box::pin(close(&mut client, api, result, &mut call)).await;
}

fn disconnect(result: &Result<(), End>, connection: &Connection) -> Disconnect {
    match result {
        Ok(()) | Err(End::ClosedByClient) => Disconnect::Closed,
        Err(End::ConnectionLost) if connection.stalled().get() => Disconnect::Stalled,
        Err(End::ConnectionLost) => Disconnect::Gone,
        Err(End::PingTimeout) => Disconnect::Silent,
        Err(End::Failed(error)) => Disconnect::of(error),
        Err(End::ProtocolError(_)) => Disconnect::Refused,
    }
}

/// Sends the error of a call that failed, and closes the socket.
async fn close(client: &mut Client<'_>, api: &Api, result: Result<(), End>, call: &mut Call) {
    let (code, reason) = match result {
        Ok(()) => {
            call.set_result(None);
            (CloseCode::Normal, String::new())
        }
        Err(End::ConnectionLost | End::PingTimeout) => return,
        Err(End::ClosedByClient) => return client.finish_close().await,
        Err(End::ProtocolError(problem)) => (CloseCode::Protocol, problem),
        Err(End::Failed(error)) => {
            call.set_result(Some(&error));
            let mut message = Vec::new();
            reply::write_advised_stream_error(&mut message, &error, api.advice(&error).as_deref());
            if !matches!(timeout(CLOSE_WAIT_MAX, client.send(message.into())).await, Ok(Ok(()))) {
                return;
            }
            let code = match error {
                ApiError::Stopped => CloseCode::Away,
                ApiError::Malformed(_) => CloseCode::Invalid,
                ApiError::MessageTooLarge { .. } => CloseCode::Size,
                ApiError::TooManyRequests | ApiError::BackendBusy => CloseCode::Again,
                ApiError::WatchRefused(ref reason) if is_member_full(reason) => CloseCode::Again,
                _ if error.code() == Code::Unavailable => CloseCode::Again,
                _ if error.code() == Code::Internal => CloseCode::Error,
                _ => CloseCode::Policy,
            };
            (code, if code == CloseCode::Away { "going away".into() } else { error.to_string() })
        }
    };
    client.close(code, reason).await;
}

/// Serves the RPC until it ends.
async fn run(client: &mut Client<'_>, connection: &Connection, session: Session) -> Result<(), End> {
    let api = connection.api();
    let Session { rpc, caller, options, is_strict } = session;
    let Some(rpc) = rpc else {
        return client.send(reply::error_body(&ApiError::NoSuchPath(String::new())).into()).await;
    };
    match &rpc.call {
        TextRpc::Watch => {
            let session = api.services.watch.open(caller, options.requires_leader, Some(connection.peer()));
            Box::pin(watch(client, api, session)).await
        }
        TextRpc::KeepAlive => Box::pin(until_ended(api, options, keep_alive(client, api, &caller))).await,
        TextRpc::ServerStream(method) => {
            Box::pin(until_ended(api, options, server_stream(client, api, method.as_ref(), &caller))).await
        }
        TextRpc::Unary(method) => {
            Box::pin(unary(client, connection, (&rpc, method.as_ref()), &caller, is_strict)).await
        }
    }
}

async fn until_shutdown<T>(api: &Api, work: impl Future<Output = Result<T, End>>) -> Result<T, End> {
    api.shutting_down.run_until_cancelled(work).await.unwrap_or(Err(End::Failed(ApiError::Stopped)))
}

/// Serves a stream until the member shuts down, or until it has lost a leader that the client requires.
async fn until_ended<T>(api: &Api, options: CallOptions, work: impl Future<Output = Result<T, End>>) -> Result<T, End> {
    tokio::select! {
        result = until_shutdown(api, work) => result,
        () = api.services.watch.leader_lost(), if options.requires_leader => Err(End::Failed(ApiError::NoLeader)),
    }
}

/// Serves a watch session: handles requests, responses and pings concurrently.
async fn watch(client: &mut Client<'_>, api: &Api, mut session: WatchSession) -> Result<(), End> {
    let mut is_finishing = false;
    // Remaining requests of the last message. A message can contain a hundred thousand requests that all need a
    // response, so they are handled in batches.
    let mut requests: Option<Splitter> = None;
    loop {
        handle_requests(&mut requests, &mut session);
        tokio::select! {
            text = client.receive(), if requests.is_none() => {
                let text = text?;
                requests = (!is_finishing).then(|| split(&text, api));
            }
            () = tokio::task::yield_now(), if requests.is_some() => {}
            output = poll_fn(|context| session.poll_next(context)) => match output {
                Some(output) => client.send_outputs(&mut session, output).await?,
                None => return Err(End::Failed(session.failure().unwrap_or(ApiError::Stopped))),
            },
            () = api.watches_end.cancelled(), if !is_finishing => {
                is_finishing = true;
                requests = None;
                session.finish();
            }
        }
    }
}

/// Splits a message into requests. A text that cannot be converted to UTF-8 fails when its requests are read.
fn split(text: &[u8], api: &Api) -> Splitter {
    Splitter::of_message(mapping::as_utf8(text).as_deref().unwrap_or(text), api.limits.text_bytes_max)
}

/// Passes some requests of a message to the session, but none while too many responses wait.
fn handle_requests(requests: &mut Option<Splitter>, session: &mut WatchSession) {
    for _ in 0..REQUESTS_AT_ONCE_MAX {
        let Some(splitter) = requests.as_mut().filter(|_| session.takes_requests()) else { break };
        match splitter.next_value(true).transpose() {
            Some(value) => session.receive(value.and_then(mapping::read)),
            None => *requests = None,
        }
    }
}

/// Serves lease renewals, with one response for each JSON value.
async fn keep_alive(client: &mut Client<'_>, api: &Api, caller: &Caller) -> Result<(), End> {
    let mut renewals = Renewals::new(api.services.lease.clone(), caller.clone());
    // Remaining requests of the last message.
    let mut requests: Option<Splitter> = None;
    loop {
        while let Some(splitter) = requests.as_mut().filter(|_| renewals.takes_requests()) {
            match splitter.next_value(true).transpose() {
                Some(value) => renewals.receive(Some(value.and_then(mapping::read))),
                None => requests = None,
            }
        }
        tokio::select! {
            // A response comes first, so that a close frame does not overtake it.
            biased;
            Some(response) = renewals.next() => client.send(messages::result(&response?).into()).await?,
            text = client.receive(), if requests.is_none() => requests = Some(split(&text?, api)),
        }
    }
}

/// Serves a call with one request and a stream of responses.
async fn server_stream(client: &mut Client<'_>, api: &Api, method: &TextStream, caller: &Caller) -> Result<(), End> {
    let text = client.receive().await?;
    let mut responses = method(api, caller, &text).await?;
    loop {
        tokio::select! {
            response = responses.next() => match response {
                Some(response) => client.send(response?.into()).await?,
                None => return Ok(()),
            },
            ignored = client.receive() => drop(ignored?),
        }
    }
}

/// Serves a unary call: one request, and one response.
async fn unary(
    client: &mut Client<'_>,
    connection: &Connection,
    (rpc, method): (&Rpc, &TextCall),
    caller: &Caller,
    is_strict: bool,
) -> Result<(), End> {
    let api = connection.api();
    let mut memory = Memory::new(connection.account());
    let text = until_shutdown(api, client.receive()).await?;
    let _call = api.begin_call()?;
    let mut record = api.call_log.begin(rpc.meter.route(), Instant::now().into_std());
    record.join_trace(&HeaderMap::new());
    record.body_received(text.len());
    let waits_for_clients = rpc.definition.waits_for_clients;
    if waits_for_clients {
        record.set_waits_for_clients();
    }
    let (can_write, unknown_field) = (rpc.can_write, &mut None);
    let context =
        CallContext { api, caller, record: &mut record, memory: &mut memory, is_strict, can_write, unknown_field };
    // A disconnect or a shutdown interrupts the call only if it waits for other clients.
    let gone = async {
        if !waits_for_clients {
            return pending().await;
        }
        loop {
            if let Err(end) = until_shutdown(api, client.receive()).await {
                return end;
            }
        }
    };
    let response = tokio::select! {
        response = method(context, text) => response,
        end = gone => return Err(end),
    };
    // A frame begins with its length, so the response must be complete.
    let response = match response {
        Ok(UnaryResponse { response, stages, memory: _reserved }) => {
            if let Some(stages) = stages {
                record.set_write_stages(stages);
            }
            RangeBody::whole(response, &mut memory).await
        }
        Err(error) => Err(error),
    };
    record.set_result(response.as_ref().map(Vec::len));
    drop(record);
    let body = response.unwrap_or_else(|error| reply::advised_error_body(&error, api.advice(&error).as_deref()));
    let body = match memory.into_grant() {
        Some(memory) => memory.attach_response(body, connection.account()),
        None => body.into(),
    };
    client.send(body).await
}
