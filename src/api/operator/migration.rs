//! `GET /migration`, `POST /migration/finish` and `POST /migration/abort`: the state and the end of a move from etcd.
//!
//! The service checks the permissions. No deadline applies, because `finish` first verifies the whole store.

use std::sync::Arc;

use axum::{
    Extension, Json, RequestExt as _, Router,
    body::to_bytes,
    extract::{FromRequest, Request, State},
    middleware,
    response::{IntoResponse, Response},
    routing::{MethodRouter, post},
};
use hyper::StatusCode;
use tokio::time::timeout;

use super::count;
use crate::{
    api::{
        codec::reply,
        connection::{exchange::Exchange, state::Api},
        operator::observer::Observer,
        pipeline::call::identify,
        request::{FrontEnd, limits::BODY_READ_MAX, writes},
        telemetry::meter::Meter,
    },
    error::ApiError,
    service::{Caller, MigrationStatus},
};

/// Longest body that is read. Only an empty body and an empty object are valid.
const BODY_BYTES_MAX: usize = 64;

type Reply = Result<Json<MigrationStatus>, ApiError>;

/// Returns the routes that change the state. Only listeners for clients may serve them.
pub(crate) fn routes(api: &Arc<Api>) -> Router {
    let counted = |path, endpoint: MethodRouter<Arc<Api>>| {
        let meter = Arc::new(Meter::new(path, &api.metrics));
        let endpoint = endpoint.fallback(async || reply::text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n"));
        Router::new().route(path, endpoint.layer(middleware::from_fn_with_state(meter, count)))
    };
    counted("/migration/finish", post(finish))
        .merge(counted("/migration/abort", post(abort)))
        .with_state(Arc::clone(api))
}

pub(super) async fn status(State(api): State<Arc<Api>>, Observer(caller): Observer) -> Reply {
    api.services.migration.status(&caller).await.map(Json)
}

async fn finish(State(api): State<Arc<Api>>, Writer(caller): Writer) -> Reply {
    api.services.migration.finish(&caller).await.map(Json)
}

async fn abort(State(api): State<Arc<Api>>, Writer(caller): Writer) -> Reply {
    api.services.migration.abort(&caller).await.map(Json)
}

/// The client of a request that has passed the rules for writes.
struct Writer(Caller);

impl FromRequest<Arc<Api>> for Writer {
    type Rejection = Response;

    async fn from_request(mut request: Request, api: &Arc<Api>) -> Result<Writer, Response> {
        // No client of etcd uses these paths, so the stricter default of `/kv` applies: no page of another origin.
        if let Some(refusal) = api.access.origins(true).refuse(true, &request) {
            return Err(refusal);
        }
        let exchange = request.extract_parts::<Extension<Exchange>>().await;
        let Extension(Exchange { connection, .. }) = exchange.map_err(IntoResponse::into_response)?;
        let (head, body) = request.into_parts();
        writes::check_head(&head.headers, head.uri.query()).map_err(ApiError::into_response)?;
        // A field such as `dry_run` must not be ignored.
        match timeout(BODY_READ_MAX, to_bytes(body, BODY_BYTES_MAX)).await {
            Ok(Ok(body)) if matches!(body.trim_ascii(), b"" | b"{}") => {}
            Ok(_) => return Err(ApiError::Malformed("this call has no fields: send no body".into()).into_response()),
            Err(_) => return Err(ApiError::DeadlineExceeded.into_response()),
        }
        Ok(Writer(identify(&connection, FrontEnd::Json, &head.headers).await))
    }
}
