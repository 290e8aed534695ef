//! Routes of the port for peers.

use std::{
    collections::HashMap,
    future::ready,
    sync::{Arc, OnceLock},
};

use axum::{
    Extension, Router,
    body::Body,
    extract::{FromRequest as _, FromRequestParts, Path, Request, State},
    http::{StatusCode, request::Parts},
    response::{IntoResponse, Response},
    routing::post,
};
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use prometheus::{IntCounter, IntCounterVec};
use prost::Message;
use tokio::{sync::Notify, time::Instant};
use tonic::{Status, Streaming, server::Grpc};
use tonic_prost::ProstCodec;
use tower::service_fn;

use super::protocol::{self, CONTROL_PATH, JOIN_PATH, LOG_PATH, SNAPSHOT_PATH};
use crate::{
    base::{
        error::ApiError,
        metrics::Metrics,
        proto::{
            peerpb::{self as pb, control_request, control_response},
            profile::Profile,
        },
        sync::Mutex,
    },
    service::PeerService,
    store::members::Members,
};

/// Maximum size of a message with log entries, in bytes. It allows the highest value of `--max-request-bytes`, because
/// a follower must accept every entry of its leader.
pub(super) const ENTRIES_BYTES_MAX: usize = 257 << 20;
const JOIN_BYTES_MAX: usize = 16 << 10;
/// Smaller frames do not count as progress of a transfer, because heartbeats would hide a stall.
const TRANSFER_FRAME_BYTES_MIN: usize = 1 << 10;

#[derive(Debug)]
pub(super) struct Handlers {
    pub(super) service: OnceLock<PeerService>,
    pub(super) bootstrap: Mutex<Option<pb::BootstrapRecord>>,
    /// The incarnation with which this process has requested an id, or 0.
    pub(super) claim: Mutex<u64>,
    /// The profile of a member whose files are closed, and the time of its creation.
    pub(super) closed: Mutex<Option<(Profile, Instant)>>,
    pub(super) members: Arc<Members>,
    pub(super) panics: IntCounter,
    received_bytes: IntCounterVec,
    /// Bytes of large messages that have arrived, by [`Sender::id`].
    transferred_bytes: Mutex<HashMap<u64, u64>>,
}

impl Handlers {
    pub(super) fn new(members: Arc<Members>, metrics: &Metrics) -> Handlers {
        let received_bytes = metrics.peer_received_bytes.clone();
        Handlers {
            service: OnceLock::new(),
            bootstrap: Mutex::default(),
            claim: Mutex::default(),
            closed: Mutex::default(),
            members,
            panics: metrics.front_end_panics.clone(),
            received_bytes,
            transferred_bytes: Mutex::default(),
        }
    }

    pub(super) fn service(&self) -> Result<&PeerService, Status> {
        let state = || if self.closed.lock().is_some() { "waiting for an intact majority" } else { "starting" };
        self.service.get().ok_or_else(|| Status::unavailable(format!("the member is {}", state())))
    }

    /// Refuses a new id to an initial member that is only slow. Its next request for the record will succeed.
    fn check_not_initial(&self, request: &pb::JoinRequest) -> Result<(), Status> {
        let is_sender = |(id, incarnation): (&u64, &u64)| {
            *incarnation != 0 && *incarnation == request.incarnation && self.members.get(*id).is_some()
        };
        match self.bootstrap.lock().as_ref().is_some_and(|record| record.incarnations.iter().any(is_sender)) {
            true => Err(Status::unavailable("the sender is an initial member")),
            false => Ok(()),
        }
    }

    /// Returns the sender of a valid call.
    pub(super) fn sender(&self, id: u64) -> Sender {
        self.members.set_may_be_copy(false);
        // Unknown senders share one series, so that the number of series is bounded.
        let label = self.members.get(id).map_or(0, |member| member.id);
        Sender { id: label, received_bytes: self.received_bytes.with_label_values(&[format!("{label:x}")]) }
    }

    pub(super) fn record_transfer(&self, sender_id: u64, bytes: usize) {
        if bytes >= TRANSFER_FRAME_BYTES_MIN {
            *self.transferred_bytes.lock().entry(sender_id).or_default() += bytes as u64;
        }
    }

    /// Counts the frames of a request as they arrive, so that its sender can tell a slow transfer from a stalled one.
    fn follow_progress(self: &Arc<Self>, sender: &Sender, request: Request) -> Request {
        let (handlers, id) = (Arc::clone(self), sender.id);
        request.map(|body| {
            Body::new(body.map_frame(move |frame| {
                handlers.record_transfer(id, frame.data_ref().map_or(0, |data| data.len()));
                frame
            }))
        })
    }

    async fn control(&self, sender_id: u64, request: pb::ControlRequest) -> Result<pb::ControlResponse, Status> {
        if let Some(control_request::Request::ReceivedBytes(_)) = request.request {
            let bytes = self.transferred_bytes.lock().get(&sender_id).copied().unwrap_or(0);
            return Ok(pb::ControlResponse { response: Some(control_response::Response::ReceivedBytes(bytes)) });
        }
        if let Some(control_request::Request::Bootstrap(_)) = request.request {
            let record = self.bootstrap.lock().clone();
            let record =
                record.ok_or_else(|| Status::unavailable("the member has no file `bootstrap` beside its log"))?;
            return Ok(pb::ControlResponse { response: Some(control_response::Response::Bootstrap(record)) });
        }
        Ok(self.service()?.control(request).await)
    }
}

/// A signal that a valid call from a member has arrived on the connection. Stored in the extensions of every request.
#[derive(Clone, Default)]
pub(super) struct Identified(pub(super) Arc<Notify>);

/// The member that has sent a call. The extractor refuses calls with wrong metadata.
#[derive(Clone)]
pub(super) struct Sender {
    /// Id of the member, or 0 if it is unknown.
    pub(super) id: u64,
    received_bytes: IntCounter,
}

impl Sender {
    pub(super) fn count<M: Message>(&self, message: M) -> M {
        self.received_bytes.inc_by(message.encoded_len() as u64);
        message
    }
}

impl FromRequestParts<Arc<Handlers>> for Sender {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, handlers: &Arc<Handlers>) -> Result<Sender, Response> {
        let id = protocol::check(&parts.headers, &handlers.members).map_err(Status::into_http)?;
        let Extension(Identified(identified)) =
            Extension::from_request_parts(parts, handlers).await.map_err(IntoResponse::into_response)?;
        identified.notify_one();
        Ok(handlers.sender(id))
    }
}

pub(super) fn router(handlers: &Arc<Handlers>) -> Router {
    let routes = Router::new().route(CONTROL_PATH, post(control)).route(LOG_PATH, post(append));
    let routes = routes.route(protocol::CLAIM_PATH, post(claim)).route("/hooks/{name}", post(hook));
    let routes = routes.route(protocol::PROFILE_PATH, post(profile)).route(protocol::CLOCK_PATH, post(clock));
    let routes = routes.route(protocol::PAST_PATH, post(past));
    routes.route(JOIN_PATH, post(join)).route(SNAPSHOT_PATH, post(snapshot)).with_state(Arc::clone(handlers))
}

/// Serves a job of the Helm chart. Only its certificate identifies it.
async fn hook(
    State(handlers): State<Arc<Handlers>>,
    Extension(identified): Extension<Identified>,
    Path(name): Path<String>,
    request: Request,
) -> (StatusCode, String) {
    let service = match handlers.service() {
        Ok(service) if service.serves_hooks() => service,
        Ok(_) => return (StatusCode::NOT_FOUND, "the member lacks --peer-hooks".into()),
        Err(status) => return (StatusCode::SERVICE_UNAVAILABLE, status.message().into()),
    };
    identified.0.notify_one();
    let body = match String::from_request(request, &()).await {
        Ok(body) => body,
        Err(refusal) => return (refusal.status(), refusal.body_text()),
    };
    match Box::pin(service.hook(&name, &body)).await {
        Some(Ok(())) => (StatusCode::OK, "ok".into()),
        Some(Err(ApiError::Malformed(problem))) => (StatusCode::BAD_REQUEST, problem),
        Some(Err(error)) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        None => (StatusCode::NOT_FOUND, "no such hook".into()),
    }
}

async fn control(State(handlers): State<Arc<Handlers>>, sender: Sender, request: Request) -> impl IntoResponse {
    let request = handlers.follow_progress(&sender, request);
    let method = service_fn(move |request: tonic::Request<_>| {
        let (handlers, id, request) = (Arc::clone(&handlers), sender.id, sender.count(request.into_inner()));
        async move { handlers.control(id, request).await.map(tonic::Response::new) }
    });
    Grpc::new(ProstCodec::default()).max_decoding_message_size(ENTRIES_BYTES_MAX).unary(method, request).await
}

/// Checks no ids, because a process without data does not know its former one.
async fn claim(State(handlers): State<Arc<Handlers>>, request: Request) -> impl IntoResponse {
    let claim = *handlers.claim.lock();
    let method = service_fn(move |_: tonic::Request<pb::Empty>| ready(Ok::<_, Status>(tonic::Response::new(claim))));
    Grpc::new(ProstCodec::default()).max_decoding_message_size(JOIN_BYTES_MAX).unary(method, request).await
}

/// Checks no ids, because the sender may have another past, or may have been removed.
async fn past(
    State(handlers): State<Arc<Handlers>>,
    Extension(identified): Extension<Identified>,
    request: Request,
) -> impl IntoResponse {
    let method = service_fn(move |request: tonic::Request<_>| {
        identified.0.notify_one();
        ready(handlers.service().map(|service| tonic::Response::new(service.past(request.get_ref()))))
    });
    Grpc::new(ProstCodec::default()).max_decoding_message_size(JOIN_BYTES_MAX).unary(method, request).await
}

async fn clock(State(handlers): State<Arc<Handlers>>, _: Sender, request: Request) -> impl IntoResponse {
    let method = service_fn(move |_: tonic::Request<pb::Empty>| {
        std::future::ready(handlers.service().map(|service| tonic::Response::new(service.unix_millis())))
    });
    Grpc::new(ProstCodec::default()).unary(method, request).await
}

async fn profile(State(handlers): State<Arc<Handlers>>, _: Sender, request: Request) -> impl IntoResponse {
    let method = service_fn(move |_: tonic::Request<pb::Empty>| {
        let (service, closed) = (handlers.service().cloned(), handlers.closed.lock().clone());
        async move {
            let Some((mut profile, created)) = closed else {
                return Ok::<_, Status>(tonic::Response::new(service?.profile().await));
            };
            profile.unix_millis += created.elapsed().as_millis() as u64;
            Ok(tonic::Response::new(profile.encode_to_vec()))
        }
    });
    Grpc::new(ProstCodec::default()).unary(method, request).await
}

async fn join(
    State(handlers): State<Arc<Handlers>>,
    Extension(identified): Extension<Identified>,
    request: Request,
) -> impl IntoResponse {
    let method = service_fn(move |request: tonic::Request<_>| {
        identified.0.notify_one();
        let (handlers, (metadata, _, request)) = (Arc::clone(&handlers), request.into_parts());
        async move {
            protocol::check_feature_level(&metadata.into_headers(), &handlers.members)?;
            handlers.check_not_initial(&request)?;
            Ok(tonic::Response::new(handlers.service()?.join(request).await))
        }
    });
    Grpc::new(ProstCodec::default()).max_decoding_message_size(JOIN_BYTES_MAX).unary(method, request).await
}

async fn append(State(handlers): State<Arc<Handlers>>, sender: Sender, request: Request) -> impl IntoResponse {
    let request = handlers.follow_progress(&sender, request);
    let method = service_fn(move |request: tonic::Request<Streaming<pb::AppendRequest>>| {
        let requests = request
            .into_inner()
            .scan(sender.clone(), |sender, request| ready(request.ok().map(|request| sender.count(request))));
        ready(handlers.service().map(|service| tonic::Response::new(service.append(requests).map(Ok::<_, Status>))))
    });
    Grpc::new(ProstCodec::default()).max_decoding_message_size(ENTRIES_BYTES_MAX).streaming(method, request).await
}

async fn snapshot(State(handlers): State<Arc<Handlers>>, sender: Sender, request: Request) -> impl IntoResponse {
    let request = handlers.follow_progress(&sender, request);
    let method = service_fn(move |request: tonic::Request<_>| {
        let (service, chunk) = (handlers.service().cloned(), sender.count(request.into_inner()));
        // A separate task completes the installation even if the connection fails.
        let task = tokio::spawn(async move { Ok(tonic::Response::new(service?.snapshot(chunk).await)) });
        async { task.await.map_err(|error| Status::internal(error.to_string()))? }
    });
    Grpc::new(ProstCodec::default()).unary(method, request).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::members::Member;

    #[test]
    fn an_initial_member_that_starts_slowly_gets_no_new_id() {
        let members = Members::new(1, 1, Vec::from([1, 2].map(|id| Member { id, ..Member::default() })));
        let handlers = Handlers::new(Arc::new(members), &Metrics::new());
        *handlers.bootstrap.lock() =
            Some(pb::BootstrapRecord { incarnations: [(1, 10), (2, 20), (3, 30)].into(), data_hash: 0 });
        let may_join =
            |incarnation| handlers.check_not_initial(&pb::JoinRequest { incarnation, ..Default::default() }).is_ok();
        // The last three senders have a new data dir, were removed, and send no incarnation.
        assert_eq!([20, 21, 30, 0].map(may_join), [false, true, true, true]);
    }
}
