//! Commands without fields, such as `POST /migration/finish`. Only listeners for clients serve them.
//!
//! The features check the permissions. The member sets no deadline, because a command may verify the whole store.

use std::sync::Arc;

use axum::{
    Extension, Json, Router,
    body::Body,
    extract::Request,
    http::request::Parts,
    response::{IntoResponse as _, Response},
    routing::post,
};
use hyper::StatusCode;
use serde::Serialize;

use crate::{
    api::{
        codec::reply,
        connection::{exchange::Exchange, state::Api},
        pipeline::call::{self, Call, Step},
        request::{FrontEnd, writes},
        telemetry::meter::Meter,
    },
    base::error::ApiError,
    features::Features,
    service::{Caller, UnaryResponse},
};

type Command<T> = for<'a> fn(&'a Features, &'a Caller) -> Step<'a, T>;

pub(crate) fn routes(api: &Api) -> Router {
    route(api, "/migration/finish", |features, caller| Box::pin(features.migration.finish(caller)))
        .merge(route(api, "/migration/abort", |features, caller| Box::pin(features.migration.abort(caller))))
        .merge(route(api, "/upgrade/finish", |features, caller| Box::pin(features.upgrade.finish(caller))))
}

fn route<T: Serialize + Send + 'static>(api: &Api, path: &'static str, command: Command<T>) -> Router {
    let meter = Arc::new(Meter::new(path, &api.metrics));
    let respond = move |Extension(exchange): Extension<Exchange>, request: Request| async move {
        let call = Call::begin(FrontEnd::Json, &meter, exchange, &request);
        let fail = |call: &Call, error: &ApiError| call.own_error(error).clone().into_response();
        call::serve(call, request, |call, head, body| Box::pin(handle(call, command, head, body)), fail).await
    };
    let refuse = async || reply::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    Router::new().route(path, post(respond).fallback(refuse))
}

async fn handle<T: Serialize>(
    call: &mut Call,
    command: Command<T>,
    head: Parts,
    body: Body,
) -> Result<Response, ApiError> {
    writes::check_head(&head.headers, head.uri.query())?;
    // A field such as `dry_run` must not be ignored.
    if !matches!(call.read_body(&head.headers, body).await?.trim_ascii(), b"" | b"{}") {
        return Err(ApiError::Malformed("this call has no fields: send no body".into()));
    }
    let (connection, caller) = (Arc::clone(&call.connection), call.caller.clone());
    let execution = async { command(&connection.api().services.features, &caller).await.map(UnaryResponse::from) };
    Ok(Json(call.run(execution).await?).into_response())
}
