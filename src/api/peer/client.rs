//! Calls other members. Small requests, log entries and other large messages each have their own connection, which is
//! opened on demand. Frequent messages travel as frames, and all others over gRPC.

use std::{collections::BTreeMap, error::Error, fmt, iter, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, StreamExt as _, TryFutureExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use hyper::{Response, http::uri::PathAndQuery};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::runtime::Handle;
use tonic::{
    ConnectError, Request, Status,
    body::Body,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;
use tower::{service_fn, util::MapResponse};

use super::{
    connector::Connector,
    frame::{CONTROL_PREFACE, Content, FORWARD_PREFACE, LOG_PREFACE},
    link::{FrameLink, unexpected_frame},
    links::{FrameLinks, Opened},
    protocol::{self, CONTROL_PATH, LOG_PATH, SNAPSHOT_PATH},
};
use crate::{
    base::{
        proto::peerpb::{self as pb, EntrySample, PastRequest, PastResponse},
        sync::Mutex,
    },
    cluster::consensus::{CONTROL_BYTES_MAX, HintedResponse, PeerCall, PeerError, Transport},
    features::repair::PastTransport,
    net::{Dial, grpc_codec::BytesCodec, without_status_details},
    store::members::{Member, Members},
};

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

type AppendResponses = BoxStream<'static, Result<pb::AppendResponse, PeerError>>;
type PeerChannel = MapResponse<Channel, fn(Response<Body>) -> Response<Body>>;

#[derive(Clone)]
pub(super) struct PeerTransport {
    members: Arc<Members>,
    dial: Dial,
    election_timeout: Duration,
    runtime: Handle,
    channels: Arc<Mutex<BTreeMap<(u64, Traffic), Channel>>>,
    links: Arc<FrameLinks>,
}

impl fmt::Debug for PeerTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTransport").finish_non_exhaustive()
    }
}

impl PeerTransport {
    pub(super) fn new(members: Arc<Members>, election_timeout: Duration, dial: Dial, runtime: Handle) -> PeerTransport {
        let links =
            Arc::new(FrameLinks::new(Arc::clone(&members), election_timeout, Arc::clone(&dial), runtime.clone()));
        PeerTransport { members, dial, election_timeout, runtime, channels: Arc::default(), links }
    }

    fn new_channel(&self, id: u64, traffic: Traffic) -> Channel {
        let (connector, limit) = (Connector::new(&self.members, id, &self.dial), self.election_timeout);
        let _context = self.runtime.enter();
        // The connector ignores this URL, because the URLs of a member can change.
        let mut endpoint = Endpoint::from_static("http://peer");
        // On the other connections, a ping would wait behind a slow transfer and end it. `reconnect` replaces them.
        if traffic == Traffic::Control {
            let timeout = RESPONSE_ELECTION_TIMEOUTS * limit;
            endpoint =
                endpoint.http2_keep_alive_interval(limit).keep_alive_timeout(timeout).keep_alive_while_idle(true);
        }
        let connect = move |_| Arc::clone(&connector).connect_channel().map_ok(TokioIo::new);
        endpoint.connect_with_connector_lazy(service_fn(connect))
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

    /// Returns a transport whose member 0 is the process at these URLs. That process may have no id, and an open
    /// connection may lead to its predecessor.
    fn to_address(&self, peer_urls: Vec<String>) -> PeerTransport {
        let members = Arc::new(Members::new(0, 0, vec![Member { peer_urls, ..Member::default() }]));
        PeerTransport::new(members, self.election_timeout, Arc::clone(&self.dial), self.runtime.clone())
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
        let call = self.send_encoded(to, path, message.encode_to_vec().into());
        Box::pin(call.map_ok(|response| response.and_then(BytesCodec::read)))
    }

    fn send_encoded(&self, to: u64, path: &'static str, message: Bytes) -> PeerCall<Result<Bytes, Status>> {
        let is_bulk = path == SNAPSHOT_PATH || message.len() > CONTROL_BYTES_MAX;
        let traffic = if is_bulk { Traffic::Bulk } else { Traffic::Control };
        let (mut client, request, path) = self.prepare((to, traffic), path, message);
        Box::pin(async move {
            client.ready().await.map_err(|error| PeerError::NotSent(error.to_string()))?;
            Ok(client.unary(request, path, BytesCodec).await.map(tonic::Response::into_inner))
        })
    }

    fn append_over_grpc(&self, to: u64, mut requests: BoxStream<'static, pb::AppendRequest>) -> AppendResponses {
        // Without this wrapper, the compiler cannot prove that the future is `Send`.
        let requests = stream::poll_fn(move |context| requests.poll_next_unpin(context));
        let (mut client, request, path) = self.prepare((to, Traffic::Log), LOG_PATH, requests);
        let responses = async move {
            client.ready().await.map_err(|error| PeerError::NotSent(error.to_string()))?;
            let responses = client.streaming(request, path, ProstCodec::default()).await.map_err(peer_error)?;
            Ok(responses.into_inner().map_err(peer_error))
        };
        responses.try_flatten_stream().boxed()
    }

    fn frame(link: Arc<FrameLink>, request: Content) -> PeerCall<pb::ControlResponse> {
        Box::pin(async {
            match link.call(request).await? {
                Content::Response(response) => Ok(*response),
                _ => Err(unexpected_frame()),
            }
        })
    }
}

impl Transport for PeerTransport {
    fn control(&self, to: u64, request: pb::ControlRequest) -> PeerCall<pb::ControlResponse> {
        use pb::control_request::Request::{Bootstrap, Forward, Heartbeat, PreVote, Vote};
        match request.request {
            Some(Heartbeat(_) | Forward(_)) => {
                let preface =
                    if request.encoded_len() <= CONTROL_BYTES_MAX { CONTROL_PREFACE } else { FORWARD_PREFACE };
                match self.links.get(to, preface) {
                    Some(link) => Self::frame(link, Content::Request(request)),
                    None => self.unary(to, CONTROL_PATH, request),
                }
            }
            Some(Bootstrap(_)) => self.probe(to, CONTROL_PATH, request),
            // A copy would count the vote of its original a second time.
            Some(Vote(asked) | PreVote(asked)) if asked.vote.is_some() && self.members.may_be_copy() => {
                Box::pin(async { Err(PeerError::NotSent("no member has reached this process at its peer URL".into())) })
            }
            Some(Vote(_)) => {
                // The winner needs this connection next.
                drop(self.links.open(to, LOG_PREFACE));
                self.unary(to, CONTROL_PATH, request)
            }
            _ => self.unary(to, CONTROL_PATH, request),
        }
    }

    fn append(
        &self,
        to: u64,
        samples: Vec<EntrySample>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        let transport = self.clone();
        let responses = self.links.open(to, LOG_PREFACE).map(move |opened| match opened {
            Opened::Link(link) => Ok(link.replicate(samples, requests)),
            Opened::Unreachable(_, error) => Err(PeerError::NotSent(error)),
            Opened::Declined(_) => {
                let responses = transport.append_over_grpc(to, requests).map_ok(|response| (response, None));
                let responses = responses.chain(stream::iter([Err(PeerError::Unknown("the member is busy".into()))]));
                // Behind a proxy, a member also declines while it is down.
                Ok(responses.inspect_err(move |_| transport.links.reset(to, LOG_PREFACE)).boxed())
            }
        });
        responses.try_flatten_stream().boxed()
    }

    fn read_index(&self, to: u64, term: u64) -> PeerCall<pb::ControlResponse> {
        let request = Some(pb::control_request::Request::ReadIndex(pb::Empty {}));
        // The original of a copy may have a later term.
        match self.links.get(to, CONTROL_PREFACE).filter(|_| !self.members.may_be_copy()) {
            Some(link) => Self::frame(link, Content::ReadIndex(term)),
            None => self.unary(to, CONTROL_PATH, pb::ControlRequest { request }),
        }
    }

    fn term(&self, to: u64) -> PeerCall<u64> {
        let link = self
            .links
            .get(to, CONTROL_PREFACE)
            .ok_or_else(|| PeerError::NotSent("the member accepts no frames".into()));
        Box::pin(async {
            match link?.call(Content::Term(0)).await? {
                Content::Term(term) => Ok(term),
                _ => Err(unexpected_frame()),
            }
        })
    }

    fn crash(&self, to: u64) -> PeerCall<()> {
        self.links.crash(to)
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

    fn claim(&self, peer_urls: Vec<String>) -> PeerCall<u64> {
        self.to_address(peer_urls).probe(0, protocol::CLAIM_PATH, pb::Empty {})
    }

    fn reconnect(&self, to: u64) {
        self.links.reset(to, LOG_PREFACE);
        self.links.reset(to, FORWARD_PREFACE);
        self.channels.lock().retain(|(id, traffic), _| *id != to || *traffic == Traffic::Control);
    }
}

impl PastTransport for PeerTransport {
    fn past(&self, peer_urls: Vec<String>, request: PastRequest) -> PeerCall<PastResponse> {
        match self.members.list().iter().find(|member| member.peer_urls == peer_urls) {
            Some(member) => self.probe(member.id, protocol::PAST_PATH, request),
            None => self.to_address(peer_urls).probe(0, protocol::PAST_PATH, request),
        }
    }
}

fn peer_error(status: Status) -> PeerError {
    let causes = || iter::successors(status.source(), |&error| error.source());
    let text = causes().last().map_or_else(|| status.message().to_owned(), ToString::to_string);
    if causes().any(|error| error.is::<ConnectError>()) { PeerError::NotSent(text) } else { PeerError::Unknown(text) }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::{
        io,
        sync::atomic::{AtomicU32, Ordering},
    };

    use tokio::{
        io::duplex,
        time::{sleep, timeout},
    };

    use super::*;
    use crate::net::Socket;

    const DIAL_TIME: Duration = Duration::from_millis(200);

    /// Returns a transport whose attempts to connect fail with their number. The first one can open a socket instead,
    /// which the other side closes.
    fn transport(first_connects: bool) -> PeerTransport {
        let attempts = AtomicU32::new(1);
        let dial: Dial = Arc::new(move |_| {
            let attempt = attempts.fetch_add(1, Ordering::Relaxed);
            Box::pin(async move {
                sleep(DIAL_TIME).await;
                if attempt == 1 && first_connects {
                    return Ok(Box::new(duplex(1024).0) as Box<dyn Socket>);
                }
                Err(io::Error::other(format!("attempt {attempt}")))
            })
        });
        let other = Member { id: 2, peer_urls: vec!["http://m2:1".into()], ..Member::default() };
        let members = Members::new(7, 1, vec![Member { id: 1, ..Member::default() }, other]);
        PeerTransport::new(Arc::new(members), Duration::from_secs(1), dial, Handle::current())
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_gets_the_result_of_its_own_attempt_to_connect() {
        let error = transport(false).clock(2).await.unwrap_err().to_string();
        assert!(error.ends_with("attempt 1"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_canceled_call_leaves_no_old_result_to_the_next_one() {
        for first_connects in [false, true] {
            let transport = transport(first_connects);
            assert!(timeout(DIAL_TIME / 2, transport.clock(2)).await.is_err());
            sleep(10 * DIAL_TIME).await;
            let error = transport.clock(2).await.unwrap_err().to_string();
            assert!(error.ends_with("attempt 2"), "{error}");
        }
    }
}
