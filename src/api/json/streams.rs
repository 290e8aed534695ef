//! Streaming calls over plain HTTP: JSON values in, a chunked body of JSON lines out.
//!
//! An error before the first response sets the HTTP status; a later error is the last line. If a client sends a stream
//! of requests without announcing its length, the response headers are sent at once, because the client may wait for
//! them. A response is encoded only when the connection can take it, so a slow client delays only its own stream.

use std::{
    future::{Future, poll_fn},
    sync::Arc,
    time::Duration,
};

use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use hyper::StatusCode;
use tokio_util::sync::CancellationToken;

use super::{mapping::JsonMessage, messages, reply, requests::Requests, shared_text::SharedText};
use crate::{
    api::{
        request::limits::BODY_READ_MAX,
        responses::{StreamLimits, limited},
        rpc::TextResponses,
        server::{connections::Connection, disconnect::Disconnect},
        telemetry::meter::Call,
    },
    error::ApiError,
    proto::etcdserverpb::{LeaseKeepAliveRequest, WatchRequest},
    service::{Caller, LeaseService, Renewals, WatchSession},
};

/// Responds to one request with a stream.
pub(crate) async fn server_stream(
    opening: impl Future<Output = Result<TextResponses, ApiError>>,
    mut limits: StreamLimits,
    mut call: Call,
) -> Response {
    let opened = limits.run(async {
        let mut responses = opening.await?;
        let first = responses.next().await.transpose()?;
        Ok(stream::iter(first.map(Ok)).chain(responses).boxed())
    });
    match opened.await {
        Ok(responses) => lines(responses, limits, call),
        Err(error) => refused(&error, &mut call),
    }
}

/// Responds to lease renewals, with one line for each request.
pub(crate) async fn keep_alive(
    service: LeaseService,
    caller: Caller,
    mut requests: Requests,
    limits: StreamLimits,
    mut call: Call,
) -> Response {
    let first = match announced_request::<LeaseKeepAliveRequest>(&mut requests).await {
        Ok(first) => first,
        Err(error) => return refused(&error, &mut call),
    };
    let is_announced = first.is_some();
    let later =
        stream::try_unfold(requests, async |mut requests| Ok(requests.next().await?.map(|next| (next, requests))));
    let responses = Renewals::new(service, caller).serve(stream::iter(first.map(Ok)).chain(later));
    let responses: TextResponses = responses.map(|response| Ok(messages::result(&response?))).boxed();
    if is_announced {
        return server_stream(async { Ok(responses) }, limits, call).await;
    }
    lines(responses, limits, call)
}

/// Serves a watch stream.
pub(crate) async fn watch(
    mut session: WatchSession,
    mut requests: Requests,
    connection: Arc<Connection>,
    timeout: Option<Duration>,
    mut call: Call,
) -> Response {
    if let Err(error) = begin_watches(&mut session, &mut requests).await {
        return refused(&error, &mut call);
    }
    call.count_response(StatusCode::OK);
    // This token is never cancelled: on shutdown, the session ends once it has delivered all events.
    let limits = StreamLimits::new(CancellationToken::new(), timeout, &connection.api().line_streams);
    let stream = WatchStream { session, requests: Some(requests), connection, ended: None };
    reply::shared_lines(stream::unfold((Box::new(stream), limits, call), async |(mut stream, mut limits, mut call)| {
        if stream.ended.is_some() {
            return None;
        }
        let line = limits.run(stream.next()).await.unwrap_or_else(|error| {
            stream.ended = Some(Disconnect::of(&error));
            call.set_result(Some(&error));
            messages::error_line(&error).into()
        });
        Some((line, (stream, limits, call)))
    }))
}

/// Passes the first request of a body with an announced length to the session. An unreadable request sets the HTTP
/// status, unless a valid one follows it.
async fn begin_watches(session: &mut WatchSession, requests: &mut Requests) -> Result<(), ApiError> {
    match announced_request(requests).await {
        Ok(Some(WatchRequest { request_union: None })) => return Err(no_create_request()),
        Ok(Some(request)) => session.receive(Ok(request)),
        Ok(None) => {}
        Err(ApiError::DeadlineExceeded) => return Err(ApiError::DeadlineExceeded),
        Err(error) => {
            let Ok(Some(next @ WatchRequest { request_union: Some(_) })) = announced_request(requests).await else {
                return Err(error);
            };
            session.receive(Err(error));
            session.receive(Ok(next));
        }
    }
    Ok(())
}

fn no_create_request() -> ApiError {
    ApiError::Malformed(r#"the request has no create_request: send {"create_request":{"key":"Zm9v"}}"#.into())
}

/// Reads the first request if the client has announced the length of the body. An invalid request can then still set
/// the HTTP status.
async fn announced_request<M: JsonMessage>(requests: &mut Requests) -> Result<Option<M>, ApiError> {
    if !requests.is_announced() {
        return Ok(None);
    }
    tokio::time::timeout(BODY_READ_MAX, requests.next()).await.unwrap_or(Err(ApiError::DeadlineExceeded))
}

/// Responds to a streaming call that failed before its first response.
pub(crate) fn refused(error: &ApiError, call: &mut Call) -> Response {
    call.set_result(Some(error));
    call.count_response(reply::status_of(error));
    reply::stream_error(error)
}

fn lines(responses: TextResponses, limits: StreamLimits, mut call: Call) -> Response {
    call.count_response(StatusCode::OK);
    reply::lines(limited(responses, limits, call).map(|response| match response {
        Ok(message) => messages::line(message),
        Err(error) => messages::error_line(&error),
    }))
}

/// A watch session, and the requests of its client.
struct WatchStream {
    session: WatchSession,
    /// `None` after the last request.
    requests: Option<Requests>,
    connection: Arc<Connection>,
    /// Reason for the end of the stream, once it has ended.
    ended: Option<Disconnect>,
}

impl WatchStream {
    /// Returns the next line. A watch stream always ends with an error.
    async fn next(&mut self) -> Result<SharedText, ApiError> {
        let api = Arc::clone(self.connection.api());
        loop {
            let WatchStream { session, requests, .. } = &mut *self;
            let takes_requests = session.takes_requests();
            let is_finishing = session.is_finishing();
            let request = async {
                match requests {
                    Some(requests) if takes_requests => requests.next_or_bad::<WatchRequest>().await,
                    _ => std::future::pending().await,
                }
            };
            tokio::select! {
                request = request => match request? {
                    Some(request) => self.session.receive(request),
                    None => self.requests = None,
                },
                output = poll_fn(|context| session.poll_next(context)) => {
                    let output = output.ok_or_else(|| self.session.failure().unwrap_or(ApiError::Stopped))?;
                    // Each line is a chunk of its own, because some clients parse each chunk separately. Chunks that
                    // are ready at the same time are still written together.
                    return messages::encode(&api, output, messages::watch_line).await;
                }
                () = api.watches_end.cancelled(), if !is_finishing => {
                    self.requests = None;
                    self.session.finish();
                }
            }
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let stalled = self.connection.stalled().get();
        let reason = self.ended.unwrap_or(if stalled { Disconnect::Stalled } else { Disconnect::Gone });
        reason.count(&self.connection.api().metrics);
    }
}
