//! Calls over plain HTTP: `POST` with a JSON body.

use std::{
    future::{Future, ready},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use axum::{body::Body, extract::Request, response::Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use hyper::{
    HeaderMap, StatusCode,
    header::{CONTENT_ENCODING, EXPECT, HeaderValue, VARY, WARNING},
    http::request::Parts,
};

use super::{encoding::Encoding, reply, requests::Requests, streams};
use crate::{
    api::{
        exchange::Exchange,
        range::{EncodedResponse, RangeBody, StreamResources, range_pieces},
        request::credentials,
        request::digests,
        request::options::{self, CallOptions},
        request::writes,
        responses::StreamLimits,
        rpc::{CallContext, Rpc, TextCall, TextRpc, TextStream},
        server::{
            budget::{Grant, Memory},
            connections::{self, Connection},
        },
        state::Api,
        telemetry::meter::Call,
    },
    error::ApiError,
    metrics::Stage,
    service::{Caller, UnaryResponse},
};

/// Maximum size of one request on a stream, in bytes. Such requests only name a range of keys or a lease.
const STREAM_VALUE_BYTES_MAX: usize = 128 * 1024;

/// Responds to a call.
///
/// An async function would hold the request twice, as its argument and as its local variable. Large futures cost time,
/// because they are moved and allocated with each request.
pub(crate) fn call(rpc: Arc<Rpc>, exchange: Exchange, request: Request) -> BoxFuture<'static, Response> {
    let Exchange { connection, arrival } = exchange;
    let call = rpc.meter.start(arrival);
    let (Parts { headers, uri, .. }, body) = request.into_parts();
    let checked = if rpc.can_write { writes::check_head(&headers, uri.query()) } else { Ok(()) };
    let options = match checked.and_then(|()| CallOptions::of_json(connection.api(), &headers)) {
        Ok(options) => options,
        Err(error) => return Box::pin(ready(fail(call, &error, connection.api()))),
    };
    let mut caller = credentials::of_request(&headers, connection.certificate_name());
    caller.client_key = connections::share(&connection);
    let incoming = Incoming { connection, headers, body, options, caller };
    match &rpc.call {
        TextRpc::Unary(method) => {
            Box::pin(unary(Arc::clone(method), (rpc.definition.waits_for_clients, rpc.can_write), incoming, call))
        }
        TextRpc::ServerStream(method) => Box::pin(server_stream(Arc::clone(method), incoming, call)),
        TextRpc::Watch => Box::pin(watch(incoming, call)),
        TextRpc::KeepAlive => Box::pin(keep_alive(incoming, call)),
    }
}

/// A request whose headers were read.
struct Incoming {
    connection: Arc<Connection>,
    headers: HeaderMap,
    body: Body,
    options: CallOptions,
    caller: Caller,
}

impl Incoming {
    /// Reads the whole body.
    async fn read(body: Body, waits_for_continue: bool, api: &Api, memory: &mut Memory<'_>) -> Result<Bytes, ApiError> {
        let text = api.limits.read_body(body, waits_for_continue, memory).await?;
        api.metrics.client_received_bytes.inc_by(text.len() as u64);
        Ok(text)
    }
}

fn unary(
    method: Arc<TextCall>,
    (waits_for_clients, can_write): (bool, bool),
    incoming: Incoming,
    mut call: Call,
) -> impl Future<Output = Response> {
    let Incoming { connection, headers, body, options: CallOptions { timeout, .. }, caller } = incoming;
    async move {
        let (api, began) = (connection.api(), call.arrived_at());
        if waits_for_clients && let Err(error) = connection.acquire_stream_permit() {
            return fail(call, &error, api);
        }
        let mut record = api.call_log.begin(call.route(), began);
        record.join_trace(&headers);
        let mut memory = Memory::new(connection.account());
        let is_strict = api.access.strict_json || options::prefers_strict(&headers);
        let (waits_for_continue, encoding) = (headers.contains_key(EXPECT), Encoding::accepted(&headers));
        // The headers and the body share the read buffer of the connection. hyper allocates a new buffer unless both
        // are dropped before the call waits.
        let with_digests = digests::are_present(&headers).then(|| Box::new(headers.clone()));
        drop(headers);
        let mut unknown_field = None;
        let answer = {
            let answer = pin!(async {
                // Boxed to keep the future of the call below 1 KiB, because glibc allocates such small blocks faster.
                let text = Box::pin(Incoming::read(body, waits_for_continue, api, &mut memory)).await?;
                record.body_received(text.len());
                if let Some(headers) = &with_digests {
                    digests::check(headers, &text)?;
                }
                let _call = api.begin_call()?;
                if waits_for_clients {
                    record.set_waits_for_clients();
                }
                let context = CallContext {
                    api,
                    caller: &caller,
                    record: &mut record,
                    memory: &mut memory,
                    is_strict,
                    can_write,
                    unknown_field: &mut unknown_field,
                };
                let answer = method(context, text);
                if waits_for_clients {
                    api.shutting_down.run_until_cancelled(answer).await.unwrap_or(Err(ApiError::Stopped))
                } else {
                    answer.await
                }
            });
            within(timeout.map(|timeout| timeout.saturating_sub(began.elapsed())), answer).await
        };
        record.set_result(answer.as_ref().map(|written| written.response.len()));
        let UnaryResponse { response, stages, memory: _reserved } = match answer {
            Ok(written) => written,
            Err(error) => return fail(call, &error, api),
        };
        if let Some(stages) = stages {
            let respond = api.metrics.time.now().saturating_sub(stages.applied_at);
            api.metrics.stages.of(Stage::Respond).observe(respond);
            record.set_write_stages(stages);
        }
        let mut response = match response {
            EncodedResponse::Complete(text) => {
                call.complete(StatusCode::OK, None);
                reply::answer(text, memory.into_grant(), connection.account())
            }
            EncodedResponse::Partial(first, rest) => {
                call.count_response(StatusCode::OK);
                let remaining = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
                reply::streamed(stream_range(
                    (first, rest),
                    (encoding, remaining),
                    (&connection, &caller),
                    memory.into_grant(),
                    call,
                ))
            }
        };
        if let Some(name) = unknown_field
            && let Ok(warning) = HeaderValue::from_str(&format!("299 - \"unknown field {}\"", name.escape_default()))
        {
            response.headers_mut().insert(WARNING, warning);
        }
        response
    }
}

/// Returns a response that sends a long range while it is read.
pub(crate) fn stream_range(
    begun: (Vec<u8>, Box<RangeBody>),
    (encoding, remaining): (Encoding, Option<Duration>),
    (connection, caller): (&Connection, &Caller),
    memory: Option<Box<Grant>>,
    call: Call,
) -> Response {
    let api = connection.api();
    let resources = StreamResources {
        turns: api.long_response_permits.clone(),
        share: caller.client_key,
        account: connection.long_answers().clone(),
        memory,
    };
    let streamed = api.metrics.range_streamed_bytes.clone();
    let mut response =
        Response::new(Body::from_stream(range_pieces(begun, encoding, resources, remaining, call, streamed)));
    response.headers_mut().insert(VARY, HeaderValue::from_static("accept-encoding"));
    if let Some(name) = encoding.name() {
        response.headers_mut().insert(CONTENT_ENCODING, name);
    }
    response
}

/// Waits for a response, at most until the client's deadline.
pub(crate) async fn within<T, E: From<ApiError>>(
    remaining: Option<Duration>,
    answer: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    match remaining {
        None => answer.await,
        Some(Duration::ZERO) => Err(ApiError::DeadlineExceeded.into()),
        Some(remaining) => {
            // Boxed to keep the future of a request small: few requests have a deadline.
            let answer = Box::pin(tokio::time::timeout(remaining, answer)).await;
            answer.unwrap_or(Err(ApiError::DeadlineExceeded.into()))
        }
    }
}

fn fail(mut call: Call, error: &ApiError, api: &Api) -> Response {
    call.complete(reply::status_of(error), Some(error));
    reply::failure(error, api.advice(error).as_deref())
}

async fn server_stream(method: Arc<TextStream>, incoming: Incoming, mut call: Call) -> Response {
    let Incoming { connection, headers, body, options, caller } = incoming;
    if let Err(error) = connection.acquire_stream_permit() {
        return streams::refused(&error, &mut call);
    }
    let api = connection.api();
    let responses = async {
        let mut memory = Memory::new(connection.account());
        let text = Incoming::read(body, headers.contains_key(EXPECT), api, &mut memory).await?;
        method(api, &caller, &text).await
    };
    let limits = StreamLimits::of_call(api, options, &api.line_streams);
    streams::server_stream(responses, limits, call).await
}

async fn watch(incoming: Incoming, mut call: Call) -> Response {
    let Incoming { connection, body, options: CallOptions { timeout, requires_leader }, caller, .. } = incoming;
    if let Err(error) = connection.acquire_stream_permit() {
        return streams::refused(&error, &mut call);
    }
    let requests = stream_requests(body, connection.api());
    let session = connection.api().services.watch.open(caller, requires_leader, Some(connection.peer()));
    streams::watch(session, requests, connection, timeout, call).await
}

async fn keep_alive(incoming: Incoming, mut call: Call) -> Response {
    let Incoming { connection, body, options, caller, .. } = incoming;
    if options.timeout == Some(Duration::ZERO) {
        return streams::refused(&ApiError::DeadlineExceeded, &mut call);
    }
    if let Err(error) = connection.acquire_stream_permit() {
        return streams::refused(&error, &mut call);
    }
    let api = connection.api();
    let limits = StreamLimits::of_call(api, options, &api.line_streams);
    streams::keep_alive(api.services.lease.clone(), caller, stream_requests(body, api), limits, call).await
}

fn stream_requests(body: Body, api: &Api) -> Requests {
    Requests::new(body, STREAM_VALUE_BYTES_MAX, api.metrics.client_received_bytes.clone())
}
