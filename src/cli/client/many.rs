//! Many small reads, without a round trip and a new connection for each.

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use hyper::Method;
use tokio::time;

use super::{
    connection::{Client, IdleConnection, Sender, refusal},
    error::ClientError,
    failure::Failure,
    messages::{decode, encode},
    write::steps::V3_STEPS_MAX,
};
use crate::{
    api::JsonMessage,
    base::proto::etcdserverpb::{
        RangeRequest, RangeResponse, TxnRequest, TxnResponse, request_op::Request, response_op::Response,
    },
    service::simple_txn::operation,
};

/// Maximum number of calls that are open at the same time, each on its own connection.
const OPEN_CALLS_MAX: usize = 32;

impl Client {
    /// Like [`Client::call`] for each request, but several at a time. The responses have the order of the requests.
    pub(in crate::cli) fn call_each<M: JsonMessage>(
        &self,
        path: &str,
        requests: impl IntoIterator<Item = impl JsonMessage>,
    ) -> impl Stream<Item = Result<M, ClientError>> {
        let bodies = stream::iter(requests).map(|request| encode(&request));
        let attempts = bodies.map(move |body| async move { (self.attempt(path, body.clone()).await, body) });
        // Repetitions take turns, so an expired token causes one login, and an overloaded member gets less work.
        attempts.buffered(OPEN_CALLS_MAX).then(move |(attempt, body)| async move {
            match attempt {
                Some(Ok(response)) => decode(&response),
                Some(Err(error)) if error.is_compacted() || error.is_denied() => Err(error),
                _ => decode(&self.read_body(self.open(path, body).await?).await?),
            }
        })
    }

    /// Reads ranges of few keys. Each request has its own result, in the order of the requests.
    pub(in crate::cli) fn read_each(
        &self,
        requests: &[RangeRequest],
    ) -> impl Stream<Item = Result<RangeResponse, ClientError>> + Unpin {
        let batches = stream::iter(requests.chunks(V3_STEPS_MAX)).then(move |batch| async move {
            let separately = || self.call_each("/v3/kv/range", batch.to_vec()).right_stream();
            if batch.len() == 1 {
                return Ok(separately());
            }
            match self.read_together(batch).await {
                Ok(responses) => Ok(stream::iter(responses).map(Ok).left_stream()),
                // One read may fail on its own, or the transaction may exceed a limit of the member or of a proxy.
                Err(error) if error.failure() != Failure::Outage => Ok(separately()),
                Err(error) => Err(error),
            }
        });
        // The state of the stream is large, and would add to the future of each caller.
        Box::pin(batches.try_flatten())
    }

    async fn read_together(&self, requests: &[RangeRequest]) -> Result<Vec<RangeResponse>, ClientError> {
        let success = requests.iter().map(|request| operation(Request::RequestRange(request.clone()))).collect();
        let TxnResponse { header, responses, .. } =
            self.call("/v3/kv/txn", &TxnRequest { success, ..Default::default() }).await?;
        let ranges = Vec::from_iter(responses.into_iter().filter_map(|step| match step.response {
            Some(Response::ResponseRange(range)) => Some(RangeResponse { header, ..range }),
            _ => None,
        }));
        if ranges.len() != requests.len() {
            return Err(ClientError::InvalidResponse("the transaction lacks the result of a read".into()));
        }
        Ok(ranges)
    }

    /// Sends a request once, to the current member. Returns `None` if the response is late.
    async fn attempt(&self, path: &str, body: Bytes) -> Option<Result<Bytes, ClientError>> {
        let exchange = async {
            let member = self.member();
            let mut sender = self.ready_connection(member).await?;
            let response = sender.send_request(self.http_request(member, Method::POST, path, body, &[])?).await?;
            let (head, body) = self.read_whole(response).await?;
            self.idle.lock().push(IdleConnection { member, sender });
            if head.status.is_success() { Ok(body) } else { Err(refusal(head.status, &body)) }
        };
        time::timeout(self.failover_time(), exchange).await.ok()
    }

    /// Returns an idle connection to a member, or else a new one.
    async fn ready_connection(&self, member: usize) -> Result<Sender, ClientError> {
        let take_idle = || self.idle.lock().pop();
        while let Some(mut idle) = take_idle() {
            if idle.member == member && idle.sender.ready().await.is_ok() {
                return Ok(idle.sender);
            }
        }
        self.handshake(member, self.connect(member).await?).await
    }
}
