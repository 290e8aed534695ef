//! Calls with a stream of responses.

use std::sync::Arc;

use axum::{body::Body, extract::Request as HttpRequest, response::Response as HttpResponse};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use prost_reflect::prost::Message;
use tonic::{Code, Streaming, codec::Codec as _};
use tonic_prost::ProstCodec;

use super::{
    call::{fail, read_metadata},
    message,
};
use crate::{
    api::{
        exchange::Exchange,
        json::methods::Method,
        messages::{Request, Response},
        responses::{StreamLimits, limited},
        server::budget::Memory,
        telemetry::meter::{Call, Meter},
    },
    error::ApiError,
    proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
    service::ResponseStream,
};

/// Largest request of a streaming call, in bytes. These requests contain keys or a lease, but no values.
const STREAM_REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Answers one request with a stream of responses.
pub(crate) async fn server_stream<Req: Request, Res: Response, F: Method<Req, ResponseStream<Res>>>(
    meter: Arc<Meter>,
    method: F,
    exchange: Exchange,
    request: HttpRequest,
) -> HttpResponse {
    let (connection, api) = (&exchange.connection, exchange.connection.api());
    let call = meter.start(exchange.arrival);
    let (head, body) = request.into_parts();
    let opened = async {
        let (options, caller) = read_metadata(&exchange, &head.headers)?;
        connection.acquire_stream_permit()?;
        let mut memory = Memory::new(connection.account());
        let (request, bytes) = message::read::<Req>(api, body, &mut memory).await?;
        if bytes > STREAM_REQUEST_BYTES_MAX {
            return Err(ApiError::MessageTooLarge { received: bytes as u64, max: STREAM_REQUEST_BYTES_MAX as u64 });
        }
        Ok((options, method(&api.services, &caller, request).await?))
    };
    match opened.await {
        Ok((options, responses)) => {
            let limits = StreamLimits::new(api.shutting_down.clone(), options.timeout, &api.grpc_streams);
            respond(encode(responses), limits, call)
        }
        Err(error) => fail(call, &error),
    }
}

/// Answers `LeaseKeepAlive`: one response for each request.
pub(crate) async fn keep_alive(meter: Arc<Meter>, exchange: Exchange, request: HttpRequest) -> HttpResponse {
    let (connection, api) = (&exchange.connection, exchange.connection.api());
    let call = meter.start(exchange.arrival);
    let (head, body) = request.into_parts();
    let (options, caller) = match read_metadata(&exchange, &head.headers).and_then(|metadata| {
        connection.acquire_stream_permit()?;
        Ok(metadata)
    }) {
        Ok(metadata) => metadata,
        Err(error) => return fail(call, &error),
    };
    let (lease, requests) = (api.services.lease.clone(), requests::<LeaseKeepAliveRequest>(body));
    let responses = stream::try_unfold((lease, caller, requests), async |(lease, caller, mut requests)| {
        let Some(request) = next_request(&mut requests).await? else { return Ok(None) };
        let response: LeaseKeepAliveResponse = lease.keep_alive(&caller, request).await?;
        Ok::<_, ApiError>(Some((response, (lease, caller, requests))))
    });
    let limits = StreamLimits::new(api.shutting_down.clone(), options.timeout, &api.grpc_streams);
    respond(encode(responses.boxed()), limits, call)
}

/// Decodes the body of a call with a stream of requests.
pub(super) fn requests<M: Message + Default + 'static>(body: Body) -> Streaming<M> {
    let decoder = ProstCodec::<(), M>::default().decoder();
    Streaming::new_request(decoder, body, None, Some(STREAM_REQUEST_BYTES_MAX))
}

/// Returns the next request; `None` after the last one.
pub(super) async fn next_request<M>(requests: &mut Streaming<M>) -> Result<Option<M>, ApiError> {
    requests.message().await.map_err(|status| match status.code() {
        Code::Cancelled => ApiError::Canceled,
        _ => ApiError::Malformed(format!("malformed request: {}", status.message())),
    })
}

/// Encodes responses. Each one is encoded only when the connection can take it.
pub(super) fn encode<Res: Message + 'static>(responses: ResponseStream<Res>) -> ResponseStream<Bytes> {
    responses.map(|response| message::encode(&response?).map(Bytes::from)).boxed()
}

/// Sends encoded responses.
pub(super) fn respond(responses: ResponseStream<Bytes>, limits: StreamLimits, mut call: Call) -> HttpResponse {
    call.count_response(StatusCode::OK);
    message::stream(limited(responses, limits, call))
}
