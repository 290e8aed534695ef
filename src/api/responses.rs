//! Streams of responses, and the conditions that end them before their client does.

use std::{future::Future, pin::Pin, time::Duration};

use futures_util::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, OptionFuture},
    stream,
};
use tokio::time::{Sleep, sleep};
use tokio_util::sync::CancellationToken;

use super::{
    request::options::CallOptions,
    state::Api,
    telemetry::meter::{Call, OpenStream, OpenStreams},
};
use crate::{error::ApiError, service::ResponseStream};

/// Timeout for a client that sets no deadline. No stream lasts this long.
const NO_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

pub(crate) struct StreamLimits {
    shutdown: CancellationToken,
    deadline: Pin<Box<Sleep>>,
    /// Set if the client requires a leader.
    leader_lost: Option<BoxFuture<'static, ()>>,
    /// Counts the stream as open.
    _open: OpenStream,
}

impl StreamLimits {
    /// Ends a stream when `shutdown` is cancelled, or after `timeout`. Counts it in `streams`.
    pub(crate) fn new(shutdown: CancellationToken, timeout: Option<Duration>, streams: &OpenStreams) -> StreamLimits {
        let deadline = Box::pin(sleep(timeout.unwrap_or(NO_DEADLINE)));
        StreamLimits { shutdown, deadline, leader_lost: None, _open: streams.open() }
    }

    /// Ends a stream when the member shuts down, and as the options of its client demand.
    pub(crate) fn of_call(api: &Api, options: CallOptions, streams: &OpenStreams) -> StreamLimits {
        let leader_lost = options.requires_leader.then(|| api.services.watch.leader_lost().boxed());
        StreamLimits { leader_lost, ..StreamLimits::new(api.shutting_down.clone(), options.timeout, streams) }
    }

    /// Runs a part of the stream's work. Returns an error if a limit ends the stream first.
    pub(crate) async fn run<T>(&mut self, work: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        tokio::select! {
            output = work => output,
            () = self.shutdown.cancelled() => Err(ApiError::Stopped),
            () = self.deadline.as_mut() => Err(ApiError::DeadlineExceeded),
            Some(()) = OptionFuture::from(self.leader_lost.as_mut()) => {
                self.leader_lost = None;
                Err(ApiError::NoLeader)
            }
        }
    }
}

/// Passes on responses until the first error, and records the result of the call.
pub(crate) fn limited<T: Send + 'static>(
    responses: ResponseStream<T>,
    limits: StreamLimits,
    call: Call,
) -> ResponseStream<T> {
    let responses = stream::unfold(Some((responses, limits, call)), async |state| {
        let (mut responses, mut limits, mut call) = state?;
        match limits.run(async { responses.next().await.transpose() }).await {
            Ok(Some(response)) => Some((Ok(response), Some((responses, limits, call)))),
            Ok(None) => {
                call.set_result(None);
                None
            }
            Err(error) => {
                call.set_result(Some(&error));
                Some((Err(error), None))
            }
        }
    });
    responses.boxed()
}
