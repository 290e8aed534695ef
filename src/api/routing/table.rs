//! Routes of the API server: one set for client listeners, and one for listeners that serve metrics only.
//!
//! `build.rs` generates the routes of the API from the .proto files. An RPC without a service method does not compile.

use std::sync::Arc;

use axum::{
    Extension, Router,
    extract::Request,
    response::{IntoResponse as _, Response},
    routing::any,
};
use hyper::{Method, StatusCode};

use super::{javascript, start};
use crate::{
    api::{
        codec::{mapping::JsonMessage, reply},
        connection::{exchange::Exchange, state::Api},
        console, grpc, json, kv, operator,
        pipeline::{
            messages::{ServerStream, Unary},
            rpc::Definition,
            text::{TextMethod, TextRpc},
        },
        request::{options, spelling},
        telemetry::meter::Meter,
        websocket,
    },
    base::error::ApiError,
};

include!(concat!(env!("OUT_DIR"), "/rpcs.rs"));

/// Prefix of all paths of the JSON gateway.
const GATEWAY_PREFIX: &str = "/v3/";
const NO_V2: &str = "404 page not found\n\nThis server does not have the v2 API of etcd. Use /kv/KEY in place of \
                     /v2/keys/KEY, or the v3 API. /openapi.json describes both.\n";

/// The routes of a listener. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Routes {
    /// The plain API reads its paths itself. The router would decode each key once more, with ten allocations.
    pub(super) plain: Option<kv::Routes>,
    pub(super) router: Router,
}

/// Returns the routes for clients: the API, and the endpoints for operators.
pub(crate) fn for_clients(api: &Arc<Api>) -> Routes {
    let mut table = Table { api: Arc::clone(api), routes: Router::new(), paths: Vec::new() };
    add_all(&mut table);
    let paths: Arc<[&str]> = table.paths.into();
    let pages = match api.access.plain_http {
        true => start::route(&api.metrics).merge(javascript::route(&api.metrics)),
        false => Router::new(),
    };
    let router = table
        .routes
        .merge(pages)
        .merge(console::routes(api))
        .merge(operator::routes(api))
        .merge(operator::commands::routes(api))
        .merge(operator::document_route(api))
        .fallback(move |exchange: Extension<Exchange>, request| not_found(Arc::clone(&paths), exchange.0, request))
        // Converts the handlers to services now. Otherwise axum converts a handler again for each request.
        .with_state(());
    #[cfg(test)]
    let router = router.merge(grpc::test_service::routes(&api.metrics));
    Routes { plain: api.access.plain_http.then(|| kv::Routes::new(&api.metrics)), router }
}

/// Returns the endpoints for operators only.
pub(crate) fn for_metrics(api: &Arc<Api>) -> Routes {
    let router = operator::routes(api).fallback(async |Extension(exchange): Extension<Exchange>| {
        refuse(&exchange, ApiError::NoSuchPath(String::new()))
    });
    Routes { plain: None, router }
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
    fn unary<R: Unary<Response: JsonMessage> + JsonMessage>(&mut self, definition: Definition) {
        self.grpc_unary::<R>(definition);
        self.add_json(definition, TextMethod::unary::<R>());
    }

    fn grpc_unary<R: Unary>(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::unary::<R>);
    }

    fn server_stream<R: ServerStream<Response: JsonMessage> + JsonMessage>(&mut self, definition: Definition) {
        self.grpc_server_stream::<R>(definition);
        self.add_json(definition, TextMethod::server_stream::<R>());
    }

    fn grpc_server_stream<R: ServerStream>(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::server_stream::<R>);
    }

    fn range(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::range);
        self.add_json(definition, TextMethod::range());
    }

    fn range_stream(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::range_stream);
    }

    fn watch(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::watch);
        self.add_json(definition, TextMethod::Watch);
    }

    fn keep_alive(&mut self, definition: Definition) {
        self.add_grpc(definition, grpc::keep_alive);
        self.add_json(definition, TextMethod::KeepAlive);
    }

    fn add_grpc(&mut self, definition: Definition, handler: grpc::Handler) {
        let is_stream = definition.kind != "unary";
        let path: &'static str = definition.grpc_path;
        let meter = Arc::new(Meter::of_rpc(path, definition.labels(), &self.api.metrics));
        let route = any(async move |Extension(exchange): Extension<Exchange>, request: Request| {
            // As in etcd, a request that is not gRPC gets the response for an unknown path.
            if !grpc::is_grpc(&request) {
                return Box::pin(not_found(Arc::default(), exchange, request)).await;
            }
            if request.method() != Method::POST {
                meter.record(&exchange.arrival, StatusCode::METHOD_NOT_ALLOWED);
                return grpc::wrong_http_method();
            }
            grpc::serve(&meter, (handler, is_stream), exchange, request).await
        });
        self.routes = std::mem::take(&mut self.routes).route(path, route);
    }

    /// Adds the routes of the JSON gateway.
    fn add_json(&mut self, definition: Definition, method: TextMethod) {
        let Some(first) = definition.paths.first().filter(|_| self.api.access.gateway) else { return };
        let meter = Arc::new(Meter::of_rpc(first, definition.labels(), &self.api.metrics));
        let rpc = Arc::new(TextRpc { meter, method, can_write: definition.can_write() });
        self.paths.extend(definition.paths);
        for path in definition.paths {
            let rpc = Arc::clone(&rpc);
            let route = any(move |Extension(exchange): Extension<Exchange>, request: Request| {
                gateway_request(Arc::clone(&rpc), exchange, request)
            });
            self.routes = std::mem::take(&mut self.routes).route(path, route);
        }
    }
}

async fn gateway_request(rpc: Arc<TextRpc>, exchange: Exchange, mut request: Request) -> Response {
    options::adopt_parameters(&mut request);
    if websocket::wants_upgrade(&request) {
        // Boxed to keep the future of other requests small.
        return Box::pin(json::socket::upgrade(Some(rpc), exchange, request)).await;
    }
    if request.method() != Method::POST {
        rpc.meter.record(&exchange.arrival, reply::status_of(&ApiError::MethodNotAllowed));
        return ApiError::MethodNotAllowed.into_response();
    }
    json::serve(&rpc, exchange, request).await
}

/// Returns the response for a path that does not exist. Below the prefix of the JSON gateway, the error suggests the
/// most similar of `paths`.
async fn not_found(paths: Arc<[&'static str]>, exchange: Exchange, request: Request) -> Response {
    if grpc::is_grpc(&request) {
        return grpc::unknown_method(request.uri().path());
    }
    if !request.uri().path().starts_with(GATEWAY_PREFIX) || !exchange.connection.api().access.gateway {
        let is_v2 = request.uri().path().split('/').nth(1) == Some("v2");
        let response = if is_v2 { reply::text(StatusCode::NOT_FOUND, NO_V2) } else { reply::not_found() };
        exchange.connection.api().other_requests.record(&exchange.arrival, response.status());
        return response;
    }
    if websocket::wants_upgrade(&request) {
        return json::socket::upgrade(None, exchange, request).await;
    }
    let path = request.uri().path();
    let renewal = path.split('/').any(spelling::means_renewal).then_some("/v3/lease/keepalive");
    let similar = renewal.or_else(|| spelling::most_similar(paths.iter().copied(), path));
    refuse(&exchange, ApiError::NoSuchPath(similar.map(|path| format!(": did you mean {path}?")).unwrap_or_default()))
}

fn refuse(exchange: &Exchange, error: ApiError) -> Response {
    exchange.connection.api().other_requests.record(&exchange.arrival, reply::status_of(&error));
    error.into_response()
}
