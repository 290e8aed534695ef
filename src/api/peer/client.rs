//! Calls other members. Small requests, log entries and other large messages each have their own connection, which is
//! opened on demand.

use std::{collections::BTreeMap, error::Error, fmt, io, iter, sync::Arc, time::Duration};

use futures_util::{StreamExt as _, TryFutureExt as _, TryStreamExt as _, stream::BoxStream};
use hyper::{Response, http::uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::{runtime::Handle, time::Instant};
use tonic::{
    Code, ConnectError, Request, Status,
    body::Body,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tower::{service_fn, util::MapResponse};

use super::{
    heartbeats::{AppendResponses, HeartbeatStream, is_accepted},
    protocol::{self, CONTROL_PATH, LOG_PATH, SNAPSHOT_PATH},
};
use crate::{
    client::{Dial, Socket, without_status_details},
    consensus::{CONTROL_BYTES_MAX, PeerCall, PeerError, Transport},
    members::{Member, Members},
    proto::peerpb as pb,
};

/// Minimum time between two attempts to open a connection. Calls fail at once in between.
const CONNECT_PAUSE: Duration = Duration::from_millis(50);

/// Time limit for the response to a ping, in election timeouts.
const RESPONSE_ELECTION_TIMEOUTS: u32 = 2;

/// The messages that share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Traffic {
    Control,
    Log,
    /// Snapshots and large control requests.
    Bulk,
}

type PeerChannel = MapResponse<Channel, fn(Response<Body>) -> Response<Body>>;

pub(super) struct GrpcTransport {
    members: Arc<Members>,
    dial: Dial,
    election_timeout: Duration,
    runtime: Handle,
    channels: Mutex<BTreeMap<(u64, Traffic), Channel>>,
    idle_heartbeats: Arc<Mutex<BTreeMap<u64, HeartbeatStream>>>,
}

impl fmt::Debug for GrpcTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrpcTransport").finish_non_exhaustive()
    }
}

impl GrpcTransport {
    pub(super) fn new(members: Arc<Members>, election_timeout: Duration, dial: Dial, runtime: Handle) -> GrpcTransport {
        GrpcTransport {
            members,
            dial,
            election_timeout,
            runtime,
            channels: Mutex::default(),
            idle_heartbeats: Arc::default(),
        }
    }

    fn new_channel(&self, id: u64, traffic: Traffic) -> Channel {
        let (members, dial, limit) = (Arc::clone(&self.members), Arc::clone(&self.dial), self.election_timeout);
        let connector = Arc::new(Connector { members, id, dial, last_failure: Mutex::default() });
        let _context = self.runtime.enter();
        // The connector ignores this URL, because the URLs of a member can change.
        let mut endpoint = Endpoint::from_static("http://peer");
        // On the other connections, a ping would wait behind a slow transfer and end it. `reconnect` replaces them.
        if traffic == Traffic::Control {
            let timeout = RESPONSE_ELECTION_TIMEOUTS * limit;
            endpoint =
                endpoint.http2_keep_alive_interval(limit).keep_alive_timeout(timeout).keep_alive_while_idle(true);
        }
        endpoint.connect_with_connector_lazy(service_fn(move |_| Arc::clone(&connector).connect().map_ok(TokioIo::new)))
    }

    fn prepare<T>(
        &self,
        (to, traffic): (u64, Traffic),
        path: &'static str,
        message: T,
    ) -> (Grpc<PeerChannel>, Request<T>, PathAndQuery) {
        let mut channels = self.channels.lock();
        if !channels.contains_key(&(to, traffic)) {
            channels.retain(|(id, _), _| !self.members.is_removed(*id));
        }
        let channel = channels.entry((to, traffic)).or_insert_with(|| self.new_channel(to, traffic)).clone();
        let mut request = Request::new(message);
        protocol::identify(request.metadata_mut(), &self.members, to);
        (Grpc::new(MapResponse::new(channel, without_status_details)), request, PathAndQuery::from_static(path))
    }

    /// Makes a call whose result says nothing about this member, because the receiver may belong to a former cluster.
    pub(super) fn probe<R: Message + Default + 'static>(
        &self,
        to: u64,
        path: &'static str,
        message: impl Message + 'static,
    ) -> PeerCall<R> {
        let call = self.send(to, path, message);
        Box::pin(async { call.await?.map_err(peer_error) })
    }

    fn unary<R: Message + Default + 'static>(
        &self,
        to: u64,
        path: &'static str,
        message: impl Message + 'static,
    ) -> PeerCall<R> {
        let (call, members) = (self.send(to, path, message), Arc::clone(&self.members));
        Box::pin(async move {
            let result = call.await?;
            if result.as_ref().is_err_and(|status| status.message() == protocol::REMOVED) {
                members.set_local_removed();
            }
            members.set_other_past(to, result.as_ref().is_err_and(|status| status.message() == protocol::OTHER_PAST));
            result.map_err(peer_error)
        })
    }

    fn send<R: Message + Default + 'static>(
        &self,
        to: u64,
        path: &'static str,
        message: impl Message + 'static,
    ) -> PeerCall<Result<R, Status>> {
        let is_bulk = path == SNAPSHOT_PATH || message.encoded_len() > CONTROL_BYTES_MAX;
        let traffic = if is_bulk { Traffic::Bulk } else { Traffic::Control };
        let (mut client, request, path) = self.prepare((to, traffic), path, message);
        Box::pin(async move {
            client.ready().await.map_err(|error| PeerError::NotSent(error.to_string()))?;
            Ok(client.unary(request, path, ProstCodec::default()).await.map(tonic::Response::into_inner))
        })
    }

    fn stream(&self, channel: (u64, Traffic), mut requests: BoxStream<'static, pb::AppendRequest>) -> AppendResponses {
        // Without this wrapper, the compiler cannot prove that the future is `Send`.
        let requests = futures_util::stream::poll_fn(move |context| requests.poll_next_unpin(context));
        let (mut client, request, path) = self.prepare(channel, LOG_PATH, requests);
        let responses = async move {
            client.ready().await.map_err(|error| PeerError::NotSent(error.to_string()))?;
            let responses = client.streaming(request, path, ProstCodec::default()).await.map_err(peer_error)?;
            Ok(responses.into_inner().map_err(peer_error))
        };
        responses.try_flatten_stream().boxed()
    }

    fn heartbeat(&self, to: u64, request: pb::AppendRequest) -> PeerCall<pb::ControlResponse> {
        let idle = Arc::clone(&self.idle_heartbeats);
        let stream = {
            let mut idle = idle.lock();
            idle.retain(|_, stream| stream.is_recent());
            idle.remove(&to)
        };
        let call: PeerCall<_> = match stream {
            Some(stream) => Box::pin(stream.send(request)),
            None => {
                let stream = HeartbeatStream::new(|requests| self.stream((to, Traffic::Control), requests));
                let request = pb::ControlRequest { request: Some(pb::control_request::Request::Heartbeat(request)) };
                Box::pin(self.unary(to, CONTROL_PATH, request).map_ok(|response| (response, stream)))
            }
        };
        Box::pin(call.map_ok(move |(response, stream)| {
            if is_accepted(&response) {
                idle.lock().insert(to, stream);
            }
            response
        }))
    }
}

impl Transport for GrpcTransport {
    fn control(&self, to: u64, request: pb::ControlRequest) -> PeerCall<pb::ControlResponse> {
        use pb::control_request::Request::{Bootstrap, Heartbeat, PreVote, Vote};
        match request.request {
            Some(Heartbeat(heartbeat)) => self.heartbeat(to, heartbeat),
            Some(Bootstrap(_)) => self.probe(to, CONTROL_PATH, request),
            // A copy would count the vote of its original a second time.
            Some(Vote(asked) | PreVote(asked)) if asked.vote.is_some() && self.members.may_be_copy() => {
                Box::pin(async { Err(PeerError::NotSent("no member has reached this process at its peer URL".into())) })
            }
            _ => self.unary(to, CONTROL_PATH, request),
        }
    }

    fn append(&self, to: u64, requests: BoxStream<'static, pb::AppendRequest>) -> AppendResponses {
        self.stream((to, Traffic::Log), requests)
    }

    fn snapshot(&self, to: u64, chunk: pb::SnapshotChunk) -> PeerCall<pb::SnapshotResponse> {
        self.unary(to, SNAPSHOT_PATH, chunk)
    }

    fn clock(&self, to: u64) -> PeerCall<u64> {
        self.unary(to, protocol::CLOCK_PATH, pb::Empty {})
    }

    fn profile(&self, to: u64) -> PeerCall<Vec<u8>> {
        self.unary(to, protocol::PROFILE_PATH, pb::Empty {})
    }

    fn claim(&self, peer_urls: Vec<String>) -> PeerCall<Option<u64>> {
        // The process may have no id, and an open connection may lead to its predecessor.
        let members = Arc::new(Members::new(0, 0, vec![Member { peer_urls, ..Member::default() }]));
        let once = GrpcTransport::new(members, self.election_timeout, Arc::clone(&self.dial), self.runtime.clone());
        let call = once.send(0, protocol::CLAIM_PATH, pb::Empty {});
        Box::pin(async {
            match call.await? {
                Err(status) if status.code() == Code::Unimplemented => Ok(None),
                result => result.map(Some).map_err(peer_error),
            }
        })
    }

    fn reconnect(&self, to: u64) {
        self.channels.lock().retain(|(id, traffic), _| *id != to || *traffic == Traffic::Control);
    }
}

fn peer_error(status: Status) -> PeerError {
    let causes = || iter::successors(status.source(), |&error| error.source());
    let text = causes().last().map_or_else(|| status.message().to_owned(), ToString::to_string);
    if causes().any(|error| error.is::<ConnectError>()) { PeerError::NotSent(text) } else { PeerError::Unknown(text) }
}

/// Opens connections to one member. Each attempt resolves its names and reads the certificates again.
struct Connector {
    members: Arc<Members>,
    id: u64,
    dial: Dial,
    last_failure: Mutex<Option<(Instant, String)>>,
}

impl Connector {
    async fn connect(self: Arc<Self>) -> io::Result<Box<dyn Socket>> {
        if let Some((_, error)) = self.last_failure.lock().as_ref().filter(|(at, _)| at.elapsed() < CONNECT_PAUSE) {
            return Err(io::Error::other(error.clone()));
        }
        let mut errors = Vec::new();
        for url in self.members.peer_urls(self.id) {
            match (self.dial)(url.clone()).await {
                Ok(stream) => return Ok(stream),
                Err(error) => errors.push(format!("{url}: {error}")),
            }
        }
        let error = if errors.is_empty() {
            "the address of the member is not known yet".to_owned()
        } else {
            format!("cannot connect to {}", errors.join("; "))
        };
        *self.last_failure.lock() = Some((Instant::now(), error.clone()));
        Err(io::Error::other(error))
    }
}
