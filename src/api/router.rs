//! Routes of the API server: one set for client listeners, and one for listeners that serve metrics only.
//!
//! `build.rs` generates the routes of the API from the .proto files. An RPC without a service method does not compile.

use std::{
    future::{Future, ready},
    sync::Arc,
};

use axum::{
    Extension, Router,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::{MethodRouter, any_service},
};
use futures_util::future::{BoxFuture, FutureExt as _};
use hyper::{Method, StatusCode};
use tower::service_fn;

use super::{
    console,
    exchange::Exchange,
    grpc,
    json::{
        call::call,
        mapping::JsonMessage,
        methods::{self, Method as ServiceMethod},
        reply,
    },
    messages::{Request as RequestMessage, Response as ResponseMessage},
    operator, plain,
    request::spelling::most_similar,
    rpc::{Definition, Rpc, TextRpc},
    state::Api,
    telemetry::meter::Meter,
    websocket,
};
use crate::{
    error::ApiError,
    service::{ResponseStream, UnaryResponse},
};

/// The generated table of RPCs.
#[allow(clippy::useless_conversion, reason = "generated code converts every response")]
mod rpcs {
    use super::{Definition, Table};
    use crate::{
        api::messages::{Request, Response},
        proto::etcdserverpb::ResponseHeader,
    };

    include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));
}

/// Prefix of all paths of the JSON gateway.
const GATEWAY_PREFIX: &str = "/v3/";

/// Returns the routes for clients: the API, and the endpoints for operators.
pub(crate) fn for_clients(api: &Arc<Api>) -> Router {
    let mut table = Table { api: Arc::clone(api), routes: Router::new(), paths: Vec::new() };
    rpcs::add_all(&mut table);
    let paths: Arc<[&str]> = table.paths.into();
    let plain = if api.access.plain_http { plain::routes(api) } else { Router::new() };
    table
        .routes
        .merge(plain)
        .merge(console::routes(api))
        .merge(operator::routes(api))
        .merge(operator::document_route(api))
        .fallback(move |exchange: Extension<Exchange>, request| not_found(Arc::clone(&paths), exchange.0, request))
        // Converts the handlers to services now. Otherwise axum converts a handler again for each request.
        .with_state(())
}

/// Returns the endpoints for operators only.
pub(crate) fn for_metrics(api: &Arc<Api>) -> Router {
    operator::routes(api).fallback(async |Extension(exchange): Extension<Exchange>| {
        refuse(&exchange, ApiError::NoSuchPath(String::new()))
    })
}

/// Collects the routes of RPCs. Every RPC is served over gRPC. An RPC with an HTTP path is also served over HTTP and
/// WebSocket.
struct Table {
    api: Arc<Api>,
    routes: Router,
    /// Paths of the JSON gateway.
    paths: Vec<&'static str>,
}

impl Table {
    fn unary<Req, Res, F>(&mut self, definition: Definition, method: F)
    where
        Req: RequestMessage + JsonMessage,
        Res: ResponseMessage + JsonMessage,
        F: ServiceMethod<Req, UnaryResponse<Res>>,
    {
        self.grpc_unary::<Req, Res, F>(definition, method);
        self.add_json(definition, methods::unary(method));
    }

    fn grpc_unary<Req: RequestMessage, Res: ResponseMessage, F: ServiceMethod<Req, UnaryResponse<Res>>>(
        &mut self,
        definition: Definition,
        method: F,
    ) {
        let waits_for_clients = definition.waits_for_clients;
        self.add_grpc(definition, move |meter, exchange, request| {
            let (head, body) = request.into_parts();
            grpc::unary::<Req, Res, F>((meter, waits_for_clients), method, exchange, head.headers, body)
        });
    }

    fn server_stream<Req, Res, F>(&mut self, definition: Definition, method: F)
    where
        Req: RequestMessage + JsonMessage,
        Res: ResponseMessage + JsonMessage,
        F: ServiceMethod<Req, ResponseStream<Res>>,
    {
        self.grpc_server_stream::<Req, Res, F>(definition, method);
        self.add_json(definition, methods::server_stream(method));
    }

    fn grpc_server_stream<Req: RequestMessage, Res: ResponseMessage, F: ServiceMethod<Req, ResponseStream<Res>>>(
        &mut self,
        definition: Definition,
        method: F,
    ) {
        self.add_grpc(definition, move |meter, exchange, request| {
            grpc::server_stream::<Req, Res, F>(meter, method, exchange, request)
        });
    }

    fn range(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::range);
        self.add_json(definition, methods::range());
    }

    fn range_stream(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::range_stream);
    }

    fn watch(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::watch);
        self.add_json(definition, TextRpc::Watch);
    }

    fn keep_alive(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::keep_alive);
        self.add_json(definition, TextRpc::KeepAlive);
    }

    fn add_grpc<F, A>(&mut self, definition: Definition, answer: F)
    where
        F: Fn(Arc<Meter>, Exchange, Request) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = Response> + Send + 'static,
    {
        let path: &'static str = definition.grpc_path;
        let meter = Arc::new(Meter::of_rpc(path, definition.labels(), &self.api.metrics));
        let route = any_method(move |exchange, request| {
            // As in etcd, a request that is not gRPC gets the response for an unknown path.
            if !grpc::is_grpc(&request) {
                return not_found(Arc::default(), exchange, request).boxed();
            }
            if request.method() != Method::POST {
                meter.record(&exchange.arrival, StatusCode::METHOD_NOT_ALLOWED);
                return ready(grpc::wrong_http_method()).boxed();
            }
            answer(Arc::clone(&meter), exchange, request).boxed()
        });
        self.routes = std::mem::take(&mut self.routes).route(path, route);
    }

    /// Adds the routes of the JSON gateway.
    fn add_json(&mut self, definition: Definition, call: TextRpc) {
        let Some(first) = definition.paths.first().filter(|_| self.api.access.gateway) else { return };
        let meter = Arc::new(Meter::of_rpc(first, definition.labels(), &self.api.metrics));
        let rpc = Arc::new(Rpc { definition, meter, call, can_write: definition.can_write() });
        self.paths.extend(definition.paths);
        for path in definition.paths {
            let rpc = Arc::clone(&rpc);
            let route = any_method(move |exchange, request| gateway_request(Arc::clone(&rpc), exchange, request));
            self.routes = std::mem::take(&mut self.routes).route(path, route);
        }
    }
}

/// Returns a route for all HTTP methods.
///
/// The route is a service instead of a handler. A handler copies the request into its future. That copy took 1 % of
/// the CPU time of a put.
fn any_method<F>(respond: F) -> MethodRouter
where
    F: Fn(Exchange, Request) -> BoxFuture<'static, Response> + Clone + Send + Sync + 'static,
{
    any_service(service_fn(move |mut request: Request| {
        let response = match request.extensions_mut().remove() {
            Some(exchange) => respond(exchange, request),
            None => ready(ApiError::Internal("the request has no connection".into()).into_response()).boxed(),
        };
        response.map(Ok)
    }))
}

fn gateway_request(rpc: Arc<Rpc>, exchange: Exchange, request: Request) -> BoxFuture<'static, Response> {
    if websocket::wants_upgrade(&request) {
        return Box::pin(websocket::session::upgrade(Some(rpc), exchange, request));
    }
    if request.method() != Method::POST {
        rpc.meter.record(&exchange.arrival, reply::status_of(&ApiError::MethodNotAllowed));
        return Box::pin(ready(ApiError::MethodNotAllowed.into_response()));
    }
    call(rpc, exchange, request)
}

/// Returns the response for a path that does not exist. Below the prefix of the JSON gateway, the error suggests the
/// most similar of `paths`.
async fn not_found(paths: Arc<[&'static str]>, exchange: Exchange, request: Request) -> Response {
    if grpc::is_grpc(&request) {
        return grpc::unknown_method(request.uri().path());
    }
    if !request.uri().path().starts_with(GATEWAY_PREFIX) || !exchange.connection.api().access.gateway {
        let response = operator::not_found();
        exchange.connection.api().other_requests.record(&exchange.arrival, response.status());
        return response;
    }
    if websocket::wants_upgrade(&request) {
        return websocket::session::upgrade(None, exchange, request).await;
    }
    let similar = most_similar(paths.iter().copied(), request.uri().path());
    refuse(&exchange, ApiError::NoSuchPath(similar.map(|path| format!(": did you mean {path}?")).unwrap_or_default()))
}

fn refuse(exchange: &Exchange, error: ApiError) -> Response {
    exchange.connection.api().other_requests.record(&exchange.arrival, reply::status_of(&error));
    error.into_response()
}
