//! Calls with a stream of requests or responses, and the conditions that end them before their client does.

use std::{future::pending, sync::Arc};

use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use hyper::StatusCode;
use tokio::time::sleep_until;

use super::{
    admission::StreamHolds,
    call::{Call, within},
};
use crate::{
    api::{
        connection::connections::Connection,
        request::FrontEnd,
        telemetry::meter::{CallMeter, OpenStream},
    },
    base::{
        error::{ApiError, Code},
        proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
    },
    service::{Renewals, ResponseStream},
};

/// A decoded request of a stream, or the reason why it is unreadable. The requests after it can still be read.
pub(crate) type Decoded<M> = Result<M, ApiError>;

/// A decoder for a stream of requests.
pub(crate) trait Requests<M>: Send {
    /// Returns the next request, or `None` after the last one. Fails if the stream is broken. Cancel safe.
    fn next(&mut self) -> impl Future<Output = Result<Option<Decoded<M>>, ApiError>> + Send;
}

/// A client that sends no requests.
impl<M> Requests<M> for () {
    async fn next(&mut self) -> Result<Option<Decoded<M>>, ApiError> {
        Ok(None)
    }
}

/// The content of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// The pieces of one response. A shutdown waits for them.
    Pieces,
    /// Responses until a shutdown.
    Responses,
    /// A watch, which ends by itself after a shutdown or the loss of the leader.
    Watch,
}

/// The rest of a call whose responses are streamed.
pub(crate) struct StreamCall {
    kind: StreamKind,
    connection: Arc<Connection>,
    meter: Option<CallMeter>,
    end: BoxFuture<'static, ApiError>,
    /// Reason for the end of a watch, if it is known.
    pub(crate) disconnect: Option<Disconnect>,
    _open: Option<OpenStream>,
    _holds: Option<Box<StreamHolds>>,
}

impl Call {
    /// Hands the metrics and the limits of the call to its stream.
    pub(crate) fn open_stream(&mut self, kind: StreamKind) -> StreamCall {
        let (mut meter, api) = (self.meter.take(), self.api());
        if let Some(meter) = &mut meter {
            meter.count_response(StatusCode::OK);
        }
        let _open = match self.front_end {
            _ if kind == StreamKind::Pieces => None,
            FrontEnd::Grpc => Some(api.grpc_streams.open()),
            FrontEnd::Json | FrontEnd::Kv => Some(api.line_streams.open()),
            // Every WebSocket counts as open, even without a stream.
            FrontEnd::WebSocket => None,
        };
        let (connection, end) = (Arc::clone(&self.connection), self.stream_end(kind));
        StreamCall { kind, connection, meter, end, disconnect: None, _open, _holds: self.admission.holds.take() }
    }

    /// Returns a future that resolves to the error that ends a stream early.
    pub(crate) fn stream_end(&self, kind: StreamKind) -> BoxFuture<'static, ApiError> {
        let deadline = self.deadline;
        if kind != StreamKind::Responses {
            // Every idle watch holds this future, which needs no memory without a deadline.
            let Some(deadline) = deadline else { return pending().boxed() };
            return sleep_until(deadline).map(|()| ApiError::DeadlineExceeded).boxed();
        }
        let (shutting_down, requires_leader) = (self.api().shutting_down.clone(), self.requires_leader);
        let leader_lost = self.api().services.watch.leader_lost();
        let end = async move {
            tokio::select! {
                () = shutting_down.cancelled() => Ok(ApiError::Stopped),
                () = leader_lost, if requires_leader => Ok(ApiError::NoLeader),
            }
        };
        within(deadline, end).map(|end| end.unwrap_or_else(|error| error)).boxed()
    }

    /// Returns the renewals of the client's stream.
    pub(crate) fn renewals(&self) -> Renewals {
        Renewals::new(self.api().services.lease.clone(), self.caller.clone())
    }

    /// Renews a lease for each request. An unreadable request ends the stream.
    pub(crate) fn renew(
        &self,
        first: Option<LeaseKeepAliveRequest>,
        later: impl Requests<LeaseKeepAliveRequest> + 'static,
    ) -> ResponseStream<LeaseKeepAliveResponse> {
        let later = stream::try_unfold((later, Arc::clone(&self.connection)), |(mut later, connection)| async move {
            let request = later.next().await?.transpose()?;
            connection.check_served()?;
            Ok(request.map(|request| (request, (later, connection))))
        });
        self.renewals().serve(stream::iter(first.map(Ok)).chain(later))
    }
}

impl StreamCall {
    /// Runs a part of the stream's work, which returns `None` at the end of the stream. Fails if a limit ends the
    /// stream first. Records the result of a stream that has ended, which must not run again.
    pub(crate) async fn run<T>(
        &mut self,
        work: impl Future<Output = Result<Option<T>, ApiError>>,
    ) -> Result<Option<T>, ApiError> {
        let result = tokio::select! {
            result = work => result,
            error = &mut self.end => Err(error),
        };
        if let Some(meter) = self.meter.as_mut().filter(|_| !matches!(result, Ok(Some(_)))) {
            meter.set_result(result.as_ref().err(), self.kind != StreamKind::Pieces);
            self.disconnect = result.as_ref().err().map(Disconnect::of);
            if self.kind == StreamKind::Pieces && result.is_ok() {
                meter.observe_duration();
            }
        }
        result
    }

    /// Passes on responses until the first error.
    pub(crate) fn send<T: Send + 'static>(
        self,
        responses: impl Stream<Item = Result<T, ApiError>> + Send + Unpin + 'static,
    ) -> ResponseStream<T> {
        let responses = stream::unfold(Some(Box::new((self, responses))), |state| async move {
            let mut state = state?;
            let (call, responses) = &mut *state;
            let response = call.run(responses.next().map(Option::transpose)).await.transpose()?;
            let state = response.is_ok().then_some(state);
            Some((response, state))
        });
        responses.boxed()
    }
}

impl Drop for StreamCall {
    fn drop(&mut self) {
        if self.kind == StreamKind::Watch {
            let lost = if self.connection.stalled().get() { Disconnect::Stalled } else { Disconnect::Gone };
            let reason = self.disconnect.unwrap_or(lost).name();
            self.connection.api().metrics.watch_disconnects.with_label_values(&[reason]).inc();
        }
    }
}

/// The reason for the end of a watch stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disconnect {
    /// The client closed the stream.
    Closed,
    /// The connection ended or broke.
    Gone,
    /// The client did not respond to pings.
    Silent,
    /// The client did not read.
    Stalled,
    /// The client sent an invalid request.
    Refused,
    /// The deadline that the client had set has passed.
    Deadline,
    /// The cluster had no leader, and the client requires one.
    NoLeader,
    /// The member is shutting down.
    Shutdown,
    /// The member was unable to continue the stream.
    Failed,
}

impl Disconnect {
    /// Returns the reason that matches the last error of a stream.
    fn of(error: &ApiError) -> Disconnect {
        match (error, error.code()) {
            (ApiError::NoLeader, _) => Disconnect::NoLeader,
            (ApiError::DeadlineExceeded, _) => Disconnect::Deadline,
            (ApiError::Stopped, _) => Disconnect::Shutdown,
            (_, Code::Internal | Code::DataLoss | Code::Unavailable | Code::Unknown) => Disconnect::Failed,
            _ => Disconnect::Refused,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Disconnect::Closed => "closed",
            Disconnect::Gone => "gone",
            Disconnect::Silent => "silent",
            Disconnect::Stalled => "stalled",
            Disconnect::Refused => "refused",
            Disconnect::Deadline => "deadline",
            Disconnect::NoLeader => "no_leader",
            Disconnect::Shutdown => "shutdown",
            Disconnect::Failed => "failed",
        }
    }
}
