//! Decodes the requests and encodes the responses of the JSON gateway.
//!
//! A stream is a chunked body of JSON lines. An error before the first response sets the HTTP status; a later error is
//! the last line. If a client sends a stream of requests without announcing its length, the response headers are sent
//! at once, because the client may wait for them.

use axum::{body::Body, extract::Request, http::request::Parts, response::Response};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Body as _;
use hyper::header::WARNING;
use tokio::time::timeout;

use super::requests::BodyRequests;
use crate::{
    api::{
        codec::{
            compression::Encoding,
            headers::set_text,
            reply,
            shared_text::SharedText,
            stream_messages::{self, JsonEncoder},
        },
        connection::exchange::Exchange,
        pipeline::{
            call::{self, Call},
            range,
            stream::{Requests as _, StreamKind},
            stream_reader::{StreamReader, StreamRequest},
            text::{RequestReader, TextMethod, TextRpc, UnaryMethod},
            watch::Watcher,
        },
        request::{FrontEnd, limits::BODY_READ_MAX},
    },
    base::error::ApiError,
    service::{ResponseStream, WatchSession},
};

/// Responds to a call.
pub(crate) fn serve(rpc: &TextRpc, exchange: Exchange, request: Request) -> impl Future<Output = Response> + use<> {
    let (method, can_write) = (rpc.method, rpc.can_write);
    let fail = move |call: &Call, error: &ApiError| {
        let is_stream = call.is_waiting() && !matches!(method, TextMethod::Unary { .. });
        let respond = if is_stream { reply::stream_error } else { reply::failure };
        respond(error, call.advice(error).as_deref())
    };
    let call = Call::begin(FrontEnd::Json, &rpc.meter, exchange, &request);
    call::serve(call, request, move |call, head, body| Box::pin(handle(call, method, can_write, head, body)), fail)
}

async fn handle(
    call: &mut Call,
    method: TextMethod,
    can_write: bool,
    head: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let reader = RequestReader::new(call.api(), can_write, &head)?;
    match method {
        TextMethod::Unary { call: method, .. } => unary(call, method, reader, head, body).await,
        TextMethod::ServerStream { call: method, waits_for_clients } => {
            call.begin_responses(waits_for_clients)?;
            let reader = StreamReader::new(call.api(), &head)?;
            let text = call.read_body(&head.headers, body).await?;
            let responses = method(call, &reader, text).await?;
            Ok(lines(call, reader, after_first(call, responses).await?))
        }
        TextMethod::KeepAlive => {
            call.begin_renewals(body.size_hint().exact())?;
            call.check_deadline()?;
            let reader = StreamReader::new(call.api(), &head)?;
            let mut requests = BodyRequests::of(call, &reader, body);
            let first = announced_request(&mut requests).await?;
            let responses = call.renew(first, requests).map_ok(|response| stream_messages::result(&response)).boxed();
            let responses = if first.is_some() { after_first(call, responses).await? } else { responses };
            Ok(lines(call, reader, responses))
        }
        TextMethod::Watch => {
            let mut watch = Watcher::of(call)?.open(JsonEncoder { is_line: true });
            let reader = StreamReader::new(call.api(), &head)?;
            let mut requests = BodyRequests::of(call, &reader, body);
            begin_watches(&mut watch.session, &mut requests).await?;
            let lines = call.open_stream(StreamKind::Watch).send(watch.serve(requests));
            Ok(stream_of_lines(call, reader, lines))
        }
    }
}

async fn unary(
    call: &mut Call,
    method: UnaryMethod,
    mut reader: RequestReader,
    head: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    let (text, encoding) = (call.read_body(&head.headers, body).await?, Encoding::accepted(&head.headers));
    // The headers and the body share the read buffer of the connection. hyper allocates a new buffer unless both are
    // dropped before the call waits.
    drop(head);
    let response = method(call, &mut reader, text).await?;
    let response = reply::of_rpc(range::respond(call, response, encoding));
    Ok(with_warning(response, reader.unknown_field.map(|name| format!("unknown field {name}"))))
}

fn with_warning(mut response: Response, text: Option<String>) -> Response {
    if let Some(text) = text {
        set_text(response.headers_mut(), WARNING, &format!("299 - \"{}\"", text.escape_default()));
    }
    response
}

/// Waits for the first response, so that an error can still set the HTTP status. Returns all responses.
async fn after_first(call: &Call, mut responses: ResponseStream<Vec<u8>>) -> Result<ResponseStream<Vec<u8>>, ApiError> {
    tokio::select! {
        first = responses.try_next() => Ok(stream::iter(first?.map(Ok)).chain(responses).boxed()),
        error = call.stream_end(StreamKind::Responses) => Err(error),
    }
}

fn lines(call: &mut Call, reader: StreamReader, responses: ResponseStream<Vec<u8>>) -> Response {
    let lines = responses.map_ok(|response| stream_messages::line(response).into());
    let lines = call.open_stream(StreamKind::Responses).send(lines);
    stream_of_lines(call, reader, lines)
}

/// Sends each line as a chunk of its own, because some clients parse each chunk separately. Chunks that are ready at
/// the same time are still written together.
fn stream_of_lines(call: &Call, reader: StreamReader, lines: ResponseStream<SharedText>) -> Response {
    let warning = reader.first_warning().map(|text| text.replace('"', ""));
    let connection = call.connection.clone();
    let last_line = move |error| stream_messages::error_line(&error, connection.advice(&error).as_deref()).into();
    let lines = lines.map(move |line| reader.annotate(line.unwrap_or_else(&last_line)));
    with_warning(reply::lines(lines), warning)
}

/// Passes the first request of a body with an announced length to the session. An unreadable request sets the HTTP
/// status, unless a valid one follows it.
async fn begin_watches(session: &mut WatchSession, requests: &mut BodyRequests) -> Result<(), ApiError> {
    match announced_request(requests).await {
        Ok(Some(request)) => session.receive(Ok(request)),
        Ok(None) => {}
        Err(ApiError::DeadlineExceeded) => return Err(ApiError::DeadlineExceeded),
        Err(error) => {
            let Ok(Some(next)) = announced_request(requests).await else {
                return Err(error);
            };
            session.receive(Err(error));
            session.receive(Ok(next));
        }
    }
    Ok(())
}

/// Reads the first request if the client has announced the length of the body. An invalid request can then still set
/// the HTTP status.
async fn announced_request<M: StreamRequest>(requests: &mut BodyRequests) -> Result<Option<M>, ApiError> {
    if !requests.is_announced() {
        return Ok(None);
    }
    timeout(BODY_READ_MAX, requests.next()).await.unwrap_or(Err(ApiError::DeadlineExceeded))?.transpose()
}
