//! Unary calls.

use std::sync::Arc;

use axum::{body::Body, response::Response as HttpResponse};
use hyper::{HeaderMap, StatusCode};

use super::{
    call::{fail, read_metadata},
    message,
};
use crate::{
    api::{
        exchange::Exchange,
        json::{call::within, methods::Method},
        messages::{Request, Response},
        request::options::CallOptions,
        server::budget::Memory,
        telemetry::meter::Meter,
    },
    error::ApiError,
    metrics::Stage,
    service::UnaryResponse,
};

/// Answers a unary call.
pub(crate) async fn unary<Req: Request, Res: Response, F: Method<Req, UnaryResponse<Res>>>(
    (meter, waits_for_clients): (Arc<Meter>, bool),
    method: F,
    exchange: Exchange,
    headers: HeaderMap,
    body: Body,
) -> HttpResponse {
    let (connection, api) = (&exchange.connection, exchange.connection.api());
    let mut call = meter.start(exchange.arrival);
    let (CallOptions { timeout, .. }, caller, compression) = match read_metadata(&exchange, &headers) {
        Ok(metadata) => metadata,
        Err(error) => return fail(call, &error, api),
    };
    let began = call.arrived_at();
    let mut record = api.call_log.begin(call.route(), began);
    record.join_trace(&headers);
    drop(headers);
    let mut memory = Memory::new(connection.account());
    let answer = async {
        if waits_for_clients {
            connection.acquire_stream_permit()?;
            record.set_waits_for_clients();
        }
        let (request, request_bytes) = message::read::<Req>(api, body, compression, &mut memory).await?;
        record.body_received(request_bytes);
        request.check_conditions()?;
        record.request_parsed();
        request.describe(&mut record);
        let _call = api.begin_call()?;
        let response_bytes = request.response_memory(&api.services.kv);
        if response_bytes > 0 {
            memory.reserve(response_bytes).await?;
        }
        let answer = method(&api.services, &caller, request);
        let written = if waits_for_clients {
            api.shutting_down.run_until_cancelled(answer).await.unwrap_or(Err(ApiError::Stopped))?
        } else {
            answer.await?
        };
        record.request_executed();
        record.set_revision(written.response.header());
        let message = message::encode(&written.response)?;
        Ok(written.map(|_| message))
    };
    // Boxed so that `answer` and the request's future each stay below 1 KiB, the limit of glibc's fast path.
    let answer = within(timeout.map(|timeout| timeout.saturating_sub(began.elapsed())), Box::pin(answer)).await;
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
    call.complete(StatusCode::OK, None);
    message::respond(response, memory.into_grant(), connection.account()).await
}
