//! Calls with a stream of responses.

use std::sync::Arc;

use axum::{extract::Request as HttpRequest, response::Response as HttpResponse};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use prost::Message;

use super::{
    call::{fail_stream, read_metadata},
    message,
    requests::{Requests, STREAM_REQUEST_BYTES_MAX},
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
    proto::etcdserverpb::LeaseKeepAliveRequest,
    service::{Renewals, ResponseStream},
};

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
        let (options, caller, compression) = read_metadata(&exchange, &head.headers)?;
        connection.acquire_stream_permit()?;
        let mut memory = Memory::new(connection.account());
        let (request, bytes) = message::read::<Req>(api, body, compression, &mut memory).await?;
        if bytes > STREAM_REQUEST_BYTES_MAX {
            return Err(ApiError::MessageTooLarge { received: bytes as u64, max: STREAM_REQUEST_BYTES_MAX as u64 });
        }
        Ok((options, method(&api.services, &caller, request).await?))
    };
    match opened.await {
        Ok((options, responses)) => {
            let limits = StreamLimits::of_call(api, options, &api.grpc_streams);
            respond(encode(responses), limits, call)
        }
        Err(error) => fail_stream(call, &error),
    }
}

/// Answers `LeaseKeepAlive`: one response for each request.
pub(crate) async fn keep_alive(meter: Arc<Meter>, exchange: Exchange, request: HttpRequest) -> HttpResponse {
    let (connection, api) = (&exchange.connection, exchange.connection.api());
    let call = meter.start(exchange.arrival);
    let (head, body) = request.into_parts();
    let (options, caller, compression) = match read_metadata(&exchange, &head.headers).and_then(|metadata| {
        connection.acquire_stream_permit()?;
        Ok(metadata)
    }) {
        Ok(metadata) => metadata,
        Err(error) => return fail_stream(call, &error),
    };
    let requests = stream::try_unfold(Requests::new(body, compression), async |mut requests| {
        let request = requests.next::<LeaseKeepAliveRequest>().await?.transpose()?;
        Ok(request.map(|request| (request, requests)))
    });
    let responses = Renewals::new(api.services.lease.clone(), caller).serve(requests);
    let limits = StreamLimits::of_call(api, options, &api.grpc_streams);
    respond(encode(responses), limits, call)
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
