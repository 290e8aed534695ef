//! WebSockets of the plain API, for a watch, a held key or a transaction. Each text message of the server is one object.
//!
//! A browser cannot read the status of a refused handshake. The handshake therefore succeeds, and every error is a last
//! message and a close code.

use std::{pin::pin, sync::Arc};

use axum::{
    extract::Request,
    response::{IntoResponse as _, Response},
};
use hyper::{
    Method, StatusCode,
    header::{AUTHORIZATION, COOKIE},
    http::request::Parts,
    upgrade::OnUpgrade,
};
use serde::Serialize;

use super::{
    context::Context,
    events::EventFormat,
    forbidden,
    hold::{self, Hold},
    parameters::Parameters,
    problem::{self, Failure, Problem, RequestKind, bad_request, unavailable},
    target::Target,
    txn,
    watch::{self, Opened, StreamedWatch},
};
use crate::{
    api::{
        connection::{connections::Connection, exchange::Exchange, state::Api},
        pipeline::{
            call::Call,
            stream::{StreamCall, StreamKind},
        },
        request::{FrontEnd, access, credentials, login},
        telemetry::meter::Meter,
        websocket::{self, Client, GATHERED_BYTES, Handshake},
    },
    base::error::ApiError,
    service::Caller,
};

/// The close code of an error is this number plus its HTTP status. RFC 6455 leaves these codes to applications.
const CLOSE_CODE_BASE: u16 = 4000;

/// The last message of a socket.
#[derive(Serialize)]
#[serde(tag = "type", rename = "error")]
struct ErrorMessage<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
}

/// The work of a socket that stays open.
enum Purpose {
    Watch(Box<StreamedWatch>),
    Hold(Box<Hold>),
}

/// An admitted socket, or the reason why it was refused.
enum Outcome {
    Stream(Box<(StreamCall, Purpose)>),
    Transaction(Box<(Call, Parts)>),
    Refused(Box<Problem>),
}

pub(super) fn is_requested(request: &Request) -> bool {
    matches!(*request.method(), Method::GET | Method::CONNECT) && websocket::wants_upgrade(request)
}

/// Responds to an upgrade request, and serves the socket in a new task. The watch begins before the response, so that a
/// client misses no write that it sends after the handshake.
pub(super) async fn upgrade(meter: &Arc<Meter>, exchange: Exchange, request: Request) -> Response {
    let connection = Arc::clone(&exchange.connection);
    let api = connection.api();
    let mut call = Call::begin(FrontEnd::WebSocket, meter, exchange, &request);
    let is_known_page = api.access.accepts_socket_cookie(&request, access::writes_over_socket(request.uri()));
    let (mut head, _) = request.into_parts();
    let (response, on_upgrade) = match Handshake::of(&mut head, credentials::TOKEN_PROTOCOL) {
        Ok(handshake) => handshake.accept(),
        Err(error) => {
            call.finish(StatusCode::BAD_REQUEST, Some(&error));
            return Handshake::refuse(problem::of_service(&error, None, api, RequestKind::SOCKET).into_response());
        }
    };
    let outcome = match open(&mut call, api, &mut head, is_known_page).await {
        Ok(None) => {
            call.upgrade();
            Outcome::Transaction(Box::new((call, head)))
        }
        Ok(Some(purpose)) => {
            call.upgrade();
            let is_watch = matches!(purpose, Purpose::Watch(_));
            let stream = call.open_stream(if is_watch { StreamKind::Watch } else { StreamKind::Responses });
            call.finish(StatusCode::SWITCHING_PROTOCOLS, None);
            Outcome::Stream(Box::new((stream, purpose)))
        }
        Err(failure) => {
            let error = if let Failure::Service(error) = &failure { Some(error.clone()) } else { None };
            let problem = problem_of(failure, |error| call.advice(error), api, &call.caller, RequestKind::SOCKET);
            // The metrics count the status that the client reads in the socket.
            call.finish(problem.status, error.as_ref());
            Outcome::Refused(problem)
        }
    };
    Arc::clone(api).spawn_for_client(async move {
        tokio::select! {
            () = serve(on_upgrade, &connection, outcome) => {}
            () = connection.control().closed() => {}
        }
    });
    response
}

/// Admits a socket. Returns `None` for a transaction, whose call continues with the first message.
async fn open(call: &mut Call, api: &Api, head: &mut Parts, is_known_page: bool) -> Result<Option<Purpose>, Failure> {
    // As for `PUT`, a cookie authorizes no write.
    if access::writes_over_socket(&head.uri) {
        head.headers.remove(COOKIE);
    }
    // A browser adds its cookie, stored password and certificate to the socket of any page.
    if !is_known_page {
        head.headers.remove(COOKIE);
        if login::has_password(&head.headers) {
            head.headers.remove(AUTHORIZATION);
        }
    }
    call.admit(&head.headers).await?;
    call.caller.certificate_name.take_if(|_| !is_known_page);
    if call.caller.token.as_ref().is_some_and(|token| credentials::without_scheme(token, "Basic ").is_some()) {
        api.logins.log_in(&api.services.auth, &head.headers, &mut call.caller).await?;
    }
    call.request_received(0)?;
    let mut parameters = Parameters::parse(head.uri.query().unwrap_or_default())?;
    if parameters.contains("transaction") && parameters.switch("transaction", false)? {
        txn::admit_socket(&mut Context { call, api, head, parameters, resolved_revision: None })?;
        return Ok(None);
    }
    if parameters.switch("hold", false)? {
        let context = Context { call, api, head, parameters, resolved_revision: None };
        return match Box::pin(hold::open(context)).await {
            Err(Failure::Service(ApiError::PermissionDenied)) => {
                Err(forbidden::of_url(call, head, &Method::PUT).into())
            }
            opened => Ok(Some(Purpose::Hold(opened?))),
        };
    }
    if !head.uri.path().starts_with("/kv") || !parameters.switch("watch", true)? {
        return Err(bad_request(
            "Open a WebSocket on /kv/KEY?watch, /kv/FOLDER/?watch, /kv/KEY?hold, /lock/NAME?hold or /kv?transaction.",
        ));
    }
    let target = Target::parse(&Method::GET, head.uri.path(), &mut parameters)?;
    let mut context = Context { call, api, head, parameters, resolved_revision: None };
    match watch::open(&mut context, target, EventFormat::Frames).await? {
        Opened::Stream(watch) => Ok(Some(Purpose::Watch(watch))),
        Opened::LongPoll { .. } => Err(bad_request("A WebSocket stays open for all changes: omit 'wait'.")),
    }
}

/// Serves the socket until it ends. The rare steps are boxed, because every idle watch holds this future.
async fn serve(on_upgrade: OnUpgrade, connection: &Connection, outcome: Outcome) {
    // If the upgrade fails, the client has disconnected.
    let Ok(upgraded) = on_upgrade.await else { return };
    let mut client = Box::pin(Client::new(upgraded, connection)).await;
    let _open = connection.api().sockets.open();
    let advice = |error: &ApiError| connection.advice(error);
    let problem = match outcome {
        Outcome::Stream(mut running) => match &mut *running {
            (stream, Purpose::Watch(watch)) => {
                let error = stream.run(pin!(send_events(&mut client, watch))).await.err().unwrap_or(ApiError::Stopped);
                if client.has_ended() {
                    stream.disconnect = client.disconnect();
                }
                let failure = explain(error, watch);
                problem_of(failure, advice, connection.api(), &watch.keys.watcher.caller, RequestKind::SOCKET)
            }
            (stream, Purpose::Hold(hold)) => {
                let failure = Box::pin(hold.serve(&mut client, connection, stream)).await;
                problem_of(failure, advice, connection.api(), &hold.caller, RequestKind::WRITING_SOCKET)
            }
        },
        Outcome::Transaction(admitted) => match Box::pin(transact(&mut client, connection, admitted)).await {
            Ok(()) => return,
            Err(problem) => problem,
        },
        Outcome::Refused(problem) => problem,
    };
    let message = serde_json::to_vec(&ErrorMessage { problem: &problem }).ok();
    Box::pin(client.close_with(message, CLOSE_CODE_BASE + problem.status.as_u16(), problem.code.into())).await;
}

/// Runs the transaction of a socket. After a success, sends the result and closes the socket.
async fn transact(
    client: &mut Client<'_>,
    connection: &Connection,
    admitted: Box<(Call, Parts)>,
) -> Result<(), Box<Problem>> {
    let (api, (mut call, head)) = (connection.api(), *admitted);
    let context =
        Context { call: &mut call, api, head: &head, parameters: Parameters::default(), resolved_revision: None };
    let result = txn::execute_message(context, client).await;
    let error = if let Err(Failure::Service(error)) = &result { Some(error.clone()) } else { None };
    let advice = |error: &ApiError| call.advice(error);
    let result = result.map_err(|failure| problem_of(failure, advice, api, &call.caller, RequestKind::WRITING_SOCKET));
    call.finish(StatusCode::SWITCHING_PROTOCOLS, error.as_ref());
    // An error message would deny a write that has happened.
    if client.send(result?).await.is_ok() {
        client.close(Ok(())).await;
    }
    Ok(())
}

async fn send_events(client: &mut Client<'_>, watch: &mut StreamedWatch) -> Result<Option<()>, ApiError> {
    let mut gathered_bytes = 0;
    loop {
        let frames = tokio::select! {
            frames = watch.next() => frames?,
            // A read would write the gathered frames.
            error = client.closed(), if gathered_bytes == 0 => return Err(error),
        };
        gathered_bytes += frames.len();
        client.feed_frames(frames);
        if gathered_bytes >= GATHERED_BYTES || !watch.is_ready() {
            client.flush().await?;
            gathered_bytes = 0;
        }
    }
}

/// Returns the failure that tells a client what to do after the end of its watch.
fn explain(error: ApiError, watch: &mut StreamedWatch) -> Failure {
    match error {
        ApiError::WatchRefused(_) | ApiError::TokenEnded | ApiError::NoIssuerKeys => {
            watch.take_revocation().map_or_else(|| unavailable(error.to_string()), Failure::from)
        }
        error => error.into(),
    }
}

fn problem_of(
    failure: Failure,
    advice: impl Fn(&ApiError) -> Option<String>,
    api: &Api,
    caller: &Caller,
    kind: RequestKind,
) -> Box<Problem> {
    match failure {
        Failure::Problem(problem) => problem,
        Failure::Service(error) => {
            Box::new(problem::of_service(api.own_error(caller, &error), advice(&error), api, kind))
        }
    }
}
