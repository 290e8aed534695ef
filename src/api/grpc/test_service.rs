//! `grpc.testing.TestService`, which gRPC's interop client calls. It exists only in tests.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Body,
    extract::Request as HttpRequest,
    middleware::{Next, from_fn},
    response::Response as HttpResponse,
    routing::any,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body::Frame;
use http_body_util::BodyExt as _;
use hyper::{HeaderMap, header::HeaderValue};
use prost::Message;
use tonic::{Streaming, codec::Codec as _};
use tonic_prost::ProstCodec;

use super::{
    Handler,
    handlers::{respond, server_stream, unary},
};
use crate::{
    api::{
        connection::exchange::Exchange,
        pipeline::{
            call::{Call, Step},
            messages::{Request, Response, ServerStream, Unary},
        },
        telemetry::meter::Meter,
    },
    base::{error::ApiError, metrics::Metrics, proto::etcdserverpb::ResponseHeader},
    service::{Caller, ResponseStream, Services, UnaryResponse},
};

/// Largest request in a stream, in bytes. The interop client sends larger requests than the streams of the API accept.
const INTEROP_REQUEST_BYTES_MAX: usize = 1 << 20;
/// Metadata that the client expects to get back.
const INITIAL_METADATA: &str = "x-grpc-test-echo-initial";
const TRAILING_METADATA: &str = "x-grpc-test-echo-trailing-bin";

/// Declares a message of the package `grpc.testing`, with the fields that the tests use.
macro_rules! message {
    ($name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty,)* }) => {
        #[derive(Clone, PartialEq, Message)]
        struct $name { $($(#[$attribute])* $field: $type,)* }

        impl Request for $name {}
        impl Response for $name {
            fn header(&self) -> Option<&ResponseHeader> {
                None
            }
        }
    };
}

message!(Empty {});
message!(Payload {
    #[prost(bytes = "vec", tag = "2")]
    body: Vec<u8>,
});
message!(EchoStatus {
    #[prost(string, tag = "2")]
    message: String,
});
message!(SimpleRequest {
    #[prost(int32, tag = "2")]
    response_size: i32,
    #[prost(message, optional, tag = "7")]
    response_status: Option<EchoStatus>,
});
message!(SimpleResponse {
    #[prost(message, optional, tag = "1")]
    payload: Option<Payload>,
    #[prost(string, tag = "4")]
    server_id: String,
});
message!(StreamingInputCallRequest {
    #[prost(message, optional, tag = "1")]
    payload: Option<Payload>,
});
message!(StreamingInputCallResponse {
    #[prost(int32, tag = "1")]
    aggregated_payload_size: i32,
});
message!(ResponseParameters {
    #[prost(int32, tag = "1")]
    size: i32,
});
message!(StreamingOutputCallRequest {
    #[prost(message, repeated, tag = "2")]
    response_parameters: Vec<ResponseParameters>,
    #[prost(message, optional, tag = "7")]
    response_status: Option<EchoStatus>,
});
message!(StreamingOutputCallResponse {
    #[prost(message, optional, tag = "1")]
    payload: Option<Payload>,
});

impl Unary for Empty {
    type Response = Empty;
    const WAITS_FOR_CLIENTS: bool = false;

    async fn execute(self, _: &Services, _: &Caller) -> Result<UnaryResponse<Empty>, ApiError> {
        Ok(self.into())
    }
}

impl Unary for SimpleRequest {
    type Response = SimpleResponse;
    const WAITS_FOR_CLIENTS: bool = false;

    async fn execute(self, _: &Services, _: &Caller) -> Result<UnaryResponse<SimpleResponse>, ApiError> {
        fail(self.response_status)?;
        Ok(SimpleResponse { payload: payload(self.response_size), server_id: "revgate".into() }.into())
    }
}

impl ServerStream for StreamingOutputCallRequest {
    type Response = StreamingOutputCallResponse;

    async fn open(self, _: &Services, _: &Caller) -> Result<ResponseStream<Self::Response>, ApiError> {
        Ok(stream::iter(outputs(self)).boxed())
    }
}

/// Returns the routes of the service.
pub(crate) fn routes(metrics: &Metrics) -> Router {
    let meter = Arc::new(Meter::new("grpc.testing.TestService", metrics));
    let handlers: [(&str, Handler); 5] = [
        ("EmptyCall", unary::<Empty>),
        ("UnaryCall", unary::<SimpleRequest>),
        ("StreamingOutputCall", server_stream::<StreamingOutputCallRequest>),
        ("StreamingInputCall", |call, _, body| {
            stream_of_requests(call, body, |requests| stream::once(total_size(requests)).boxed())
        }),
        ("FullDuplexCall", |call, _, body| stream_of_requests(call, body, full_duplex)),
    ];
    let routes = handlers.into_iter().fold(Router::new(), |routes, (method, handler)| {
        let meter = Arc::clone(&meter);
        let route = any(move |Extension(exchange): Extension<Exchange>, request: HttpRequest| {
            super::serve(&meter, (handler, false), exchange, request)
        });
        routes.route(&format!("/grpc.testing.TestService/{method}"), route)
    });
    routes.layer(from_fn(echo_metadata))
}

fn full_duplex(requests: Streaming<StreamingOutputCallRequest>) -> ResponseStream<StreamingOutputCallResponse> {
    let outputs = stream::try_unfold(requests, async |mut requests| {
        let request = next_request(&mut requests).await?;
        Ok::<_, ApiError>(request.map(|request| (stream::iter(outputs(request)), requests)))
    });
    outputs.try_flatten().boxed()
}

/// Answers a call with a stream of requests.
fn stream_of_requests<Req: Request, Res: Response>(
    call: &mut Call,
    body: Body,
    responses: fn(Streaming<Req>) -> ResponseStream<Res>,
) -> Step<'_, HttpResponse> {
    Box::pin(async move {
        call.begin_waiting()?;
        let decoder = ProstCodec::<(), Req>::default().decoder();
        let requests = Streaming::new_request(decoder, body, None, Some(INTEROP_REQUEST_BYTES_MAX));
        Ok(respond(call, responses(requests)))
    })
}

/// Returns the next request; `None` after the last one.
async fn next_request<M>(requests: &mut Streaming<M>) -> Result<Option<M>, ApiError> {
    requests.message().await.map_err(|status| match status.code() {
        tonic::Code::Cancelled => ApiError::Canceled,
        _ => ApiError::Malformed(format!("malformed request: {}", status.message())),
    })
}

async fn total_size(
    mut requests: Streaming<StreamingInputCallRequest>,
) -> Result<StreamingInputCallResponse, ApiError> {
    let mut aggregated_payload_size = 0;
    while let Some(request) = next_request(&mut requests).await? {
        aggregated_payload_size += request.payload.unwrap_or_default().body.len() as i32;
    }
    Ok(StreamingInputCallResponse { aggregated_payload_size })
}

fn outputs(request: StreamingOutputCallRequest) -> Vec<Result<StreamingOutputCallResponse, ApiError>> {
    if let Err(error) = fail(request.response_status) {
        return vec![Err(error)];
    }
    let outputs = request.response_parameters.iter();
    outputs.map(|output| Ok(StreamingOutputCallResponse { payload: payload(output.size) })).collect()
}

fn payload(size: i32) -> Option<Payload> {
    Some(Payload { body: vec![0; size as usize] })
}

/// Fails if the client asks for an error. The client always expects code 2 (Unknown), which no [`ApiError`] has, so
/// [`echo_metadata`] replaces the code.
fn fail(status: Option<EchoStatus>) -> Result<(), ApiError> {
    status.map_or(Ok(()), |status| Err(ApiError::Malformed(status.message)))
}

/// Copies metadata from the request to the headers and trailers of the response.
async fn echo_metadata(request: HttpRequest, next: Next) -> HttpResponse {
    let initial = request.headers().get(INITIAL_METADATA).cloned();
    let trailing = request.headers().get(TRAILING_METADATA).cloned();
    let mut response = next.run(request).await;
    if let Some(value) = initial {
        response.headers_mut().insert(INITIAL_METADATA, value);
    }
    replace_code(response.headers_mut());
    response.map(|body| {
        Body::new(body.map_frame(move |frame| match frame.into_trailers() {
            Ok(mut trailers) => {
                if let Some(value) = trailing.clone() {
                    trailers.insert(TRAILING_METADATA, value);
                }
                replace_code(&mut trailers);
                Frame::trailers(trailers)
            }
            Err(data) => data,
        }))
    })
}

fn replace_code(headers: &mut HeaderMap) {
    if let Some(code) = headers.get_mut("grpc-status").filter(|code| *code == "3") {
        *code = HeaderValue::from_static("2");
    }
}
