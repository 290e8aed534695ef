//! One attempt of a write, and the meaning of its response. A response can come from a member, from etcd or from a
//! proxy. Only a member sends the errors of `/kv`, which have a `code`.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use hyper::{HeaderMap, Method, header::RETRY_AFTER, http::response::Parts};
use serde::Deserialize;
use tokio::time::timeout;

use super::{
    Reply, Route,
    steps::{Conflict, Results},
};
use crate::{
    base::{error::ApiError, proto::etcdserverpb::TxnResponse},
    cli::client::{Client, ClientError, messages::decode, refusal},
};

/// revgate 1.2 refuses the parameter, so it never ignores the header.
const WRITE_PATH: &str = "/kv?idempotency_ttl=10m";

/// The end of an attempt.
#[derive(Debug)]
pub(super) enum Attempt {
    /// The result under the key, which is the same for all attempts.
    Settled(Result<Reply, ClientError>),
    /// This attempt has written nothing.
    Failed(ClientError, Setback),
    /// This attempt may have written.
    Lost(ClientError),
}

/// The reason why an attempt has written nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    Unreachable,
    /// The member asks for a repetition after this time.
    Busy(Duration),
    /// The member would also refuse the write without a key.
    Denied,
    /// The request is invalid or too large. It is smaller without a key, and needs no space for a record.
    Rejected(Route),
    /// The server takes no key.
    Unsupported(Route),
}

/// An error of `/kv`.
#[derive(Deserialize)]
struct Problem {
    code: String,
    #[serde(rename = "detail")]
    _detail: String,
    #[serde(default)]
    failed: Vec<Conflict>,
}

/// One URL of `--endpoint`, during one write.
#[derive(Debug, Default)]
pub(super) struct Endpoint {
    pub(super) index: usize,
    /// Number of attempts that were sent, and are pending or lost.
    pub(super) open_attempts: Cell<u32>,
    /// True if `/kv` leads to a member, or `None` while that is unknown.
    pub(super) has_kv: Cell<Option<bool>>,
    /// True if the last attempt has found no server.
    pub(super) is_unreachable: Cell<bool>,
    pub(super) is_probed: Cell<bool>,
}

impl Endpoint {
    /// Returns true if an attempt may have written, or may still write.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.open_attempts.get() > 0 && self.has_kv.get() != Some(false)
    }

    pub(super) async fn attempt(&self, client: &Client, key: &str, body: &Bytes) -> Attempt {
        match self.send(client, key, body).await {
            Attempt::Failed(error, Setback::Denied | Setback::Busy(_))
                if client.can_log_in() && error.needs_login() =>
            {
                client.select_member(self.index);
                match client.authenticate().await {
                    Ok(()) => self.send(client, key, body).await,
                    Err(error) if error.is_final() => Attempt::Failed(error, Setback::Denied),
                    Err(error) => Attempt::Failed(error, Setback::Busy(Duration::ZERO)),
                }
            }
            attempt => attempt,
        }
    }

    async fn send(&self, client: &Client, key: &str, body: &Bytes) -> Attempt {
        let stream = match client.connect(self.index).await {
            Ok(stream) => stream,
            Err(error) => return Attempt::Failed(error, Setback::Unreachable),
        };
        self.open_attempts.update(|count| count + 1);
        let headers = [("idempotency-key", key)];
        let response = client.send_over(self.index, stream, Method::POST, WRITE_PATH, body.clone(), &headers).await;
        let attempt = match async { client.read_whole(response?).await }.await {
            Ok((head, body)) => {
                if is_from_kv(&head, &body) {
                    self.has_kv.set(Some(true));
                }
                interpret(&head, body)
            }
            Err(error) if error.precedes_request() => Attempt::Failed(error, Setback::Unreachable),
            Err(error) => Attempt::Lost(error),
        };
        if let Attempt::Failed(..) = attempt {
            self.open_attempts.update(|count| count - 1);
        }
        attempt
    }

    /// Finds out if the endpoint is a proxy that passes only `/v3`. Such a proxy can answer a write with anything,
    /// such as 502, which otherwise means that the response was lost. Each request may take `limit`.
    ///
    /// A wrong verdict would write twice. So all requests to `/kv` must fail, and all to `/v3` succeed, in turns:
    /// neither an outage that ends nor a proxy with one dead member does that.
    pub(super) async fn probe(&self, client: &Client, limit: Duration) {
        let exchange = async |method, path, body: &'static str| {
            let exchange = async {
                let stream = client.connect(self.index).await?;
                client.read_whole(client.send_over(self.index, stream, method, path, body.into(), &[]).await?).await
            };
            timeout(limit, exchange).await.ok()?.ok()
        };
        for _ in 0..2 {
            // A proxy may disturb only writes, or replace the body of every error.
            let requests = [(Method::GET, ""), (Method::POST, r#"{"do":[]}"#)].into_iter().cycle().take(4);
            let responses = join_all(requests.map(|(method, body)| exchange(method, "/kv", body))).await;
            if responses.iter().flatten().any(|(head, body)| is_from_kv(head, body)) {
                return self.has_kv.set(Some(true));
            }
            let responses = join_all((0..4).map(|_| exchange(Method::POST, "/v3/kv/txn", "{}"))).await;
            if !responses.iter().all(|response| response.as_ref().is_some_and(|(head, body)| is_from_v3(head, body))) {
                return;
            }
        }
        self.has_kv.update(|known| known.or(Some(false)));
    }
}

fn is_from_kv(head: &Parts, body: &Bytes) -> bool {
    match head.status.is_success() {
        true => head.headers.contains_key("revgate-revision") || Results::parse(body.clone()).is_ok(),
        false => serde_json::from_slice::<Problem>(body).is_ok(),
    }
}

fn is_from_v3(head: &Parts, body: &[u8]) -> bool {
    decode::<TxnResponse>(body).is_ok() || refusal(head.status, body).is_final()
}

fn interpret(head: &Parts, body: Bytes) -> Attempt {
    if head.status.is_success() {
        return match Results::parse(body.clone()) {
            Ok(results) => Attempt::Settled(Ok(Reply::Written(results))),
            Err(error) if is_from_kv(head, &body) => Attempt::Lost(error),
            Err(error) => Attempt::Failed(error, Setback::Unsupported(Route::OnlyV3)),
        };
    }
    let (status, error) = (head.status.as_u16(), refusal(head.status, &body));
    let Ok(Problem { code, failed, .. }) = serde_json::from_slice(&body) else {
        let setback = match status {
            // A proxy can send these after it has forwarded the request.
            408 | 499.. => return Attempt::Lost(error),
            403 if error.is_from_store() => Setback::Denied,
            413 => Setback::Rejected(Route::OnlyV3),
            429 => Setback::Busy(retry_after(&head.headers)),
            _ => Setback::Unsupported(Route::OnlyV3),
        };
        return Attempt::Failed(error, setback);
    };
    let setback = match (status, code.as_str()) {
        (412, "changed") => return Attempt::Settled(Ok(Reply::Unmet(failed))),
        (404, "not_found") | (409, "not_a_number" | "has_lease") | (412, "exists") | (_, "idempotency_mismatch") => {
            return Attempt::Settled(Err(error));
        }
        _ if head.headers.contains_key("idempotent-replayed") => return Attempt::Settled(Err(error)),
        (_, "idempotency_unsupported") => Setback::Unsupported(Route::Kv),
        (400, _) if error.names_idempotency() => Setback::Unsupported(Route::Kv),
        (503, "unavailable") => Setback::Busy(retry_after(&head.headers)),
        (401 | 403, _) => Setback::Denied,
        _ if error.exceeds_rate() || error.is(&ApiError::Corrupt) => Setback::Denied,
        (..500 | 507, _) => Setback::Rejected(Route::Kv),
        _ => return Attempt::Lost(error),
    };
    Attempt::Failed(error, setback)
}

fn retry_after(headers: &HeaderMap) -> Duration {
    let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_secs(seconds.unwrap_or(0))
}
