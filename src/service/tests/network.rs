//! A network in memory that delays, throttles and loses messages. It also checks the votes that pass through it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{
    base::proto::peerpb::{self as pb, EntrySample, control_request::Request, control_response::Response},
    cluster::consensus::{HintedResponse, PeerCall, PeerError, Transport, sim::spawn},
    service::PeerService,
};

/// Time for which one connection occupies a link before the next one may send.
const PACKET_TIME: Duration = Duration::from_millis(50);

/// The incarnation that each process claims.
pub(super) const INCARNATION: u64 = 1;

#[derive(Debug, Default)]
pub(super) struct Network {
    /// The running members, each with the token that is canceled when it crashes.
    pub(super) members: BTreeMap<u64, (PeerService, CancellationToken)>,
    /// Pairs of a sender and a receiver between which no message arrives.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// Pairs of a caller and a member that refuses its connections. Calls in the other direction work.
    pub(super) refused: BTreeSet<(u64, u64)>,
    /// Additional delay of the messages from and to a member.
    pub(super) delays: BTreeMap<u64, Duration>,
    /// Delay of all messages.
    pub(super) base_delay: Duration,
    /// Bytes per second from a sender to a receiver. Other links have no limit.
    pub(super) rates: BTreeMap<(u64, u64), usize>,
    busy_until: BTreeMap<(u64, u64), Instant>,
    /// Bytes that have passed each limited link, except those of small control messages.
    pub(super) transferred: BTreeMap<(u64, u64), u64>,
    pub(super) loss_percent: u32,
    /// Members that report a lower feature level than that of this release, and that level.
    pub(super) old_members: BTreeMap<u64, u64>,
    /// Members behind a proxy, which passes only gRPC.
    pub(super) proxied: BTreeSet<u64>,
    /// True to report lost responses as requests that were not sent. Used to test the checks of the simulation.
    pub(super) hides_unknown_outcomes: bool,
    /// True to tell a leader its own term in place of that of a follower. Also used to test the checks.
    pub(super) echoes_terms: bool,
    /// Candidates by voter and term.
    pub(super) votes: BTreeMap<(u64, u64), u64>,
    /// Leaders by term.
    leaders: BTreeMap<u64, u64>,
    pub(super) violations: Vec<String>,
    /// Offsets of the snapshot chunks that have arrived with data.
    pub(super) chunk_offsets: Vec<u64>,
}

impl Network {
    /// Returns the response of a transport, or of an older version, if `request` does not reach the service.
    fn intercept(&self, from: u64, to: u64, request: Option<&Request>) -> Option<Response> {
        match request? {
            Request::FeatureLevel(_) => self.old_members.get(&to).copied().map(Response::FeatureLevel),
            Request::ReceivedBytes(_) => {
                Some(Response::ReceivedBytes(self.transferred.get(&(from, to)).copied().unwrap_or(0)))
            }
            _ => None,
        }
    }

    fn check(&mut self, from: u64, to: u64, request: Option<Request>, response: Option<&Response>) {
        match (request, response) {
            (Some(Request::Heartbeat(pb::AppendRequest { vote: Some(vote), .. })), _)
                if *self.leaders.entry(vote.term).or_insert(from) != from =>
            {
                self.violations.push(format!("I1: term {} has two leaders", vote.term));
            }
            (Some(Request::Vote(pb::VoteRequest { vote: Some(vote), .. })), Some(Response::Vote(response)))
                if response.granted && *self.votes.entry((to, vote.term)).or_insert(from) != from =>
            {
                self.violations.push(format!("I5: member {to} has voted twice in term {}", vote.term));
            }
            _ => {}
        }
    }
}

/// The connections of one member, until it crashes.
#[derive(Clone, Debug)]
pub(super) struct Endpoint {
    pub(super) id: u64,
    pub(super) network: Arc<Mutex<Network>>,
    pub(super) power: CancellationToken,
}

fn reset() -> PeerError {
    PeerError::Unknown("connection reset".into())
}

impl Endpoint {
    fn has_frames(&self, to: u64) -> bool {
        [self.id, to].iter().all(|id| !self.network.lock().proxied.contains(id))
    }

    fn connect(&self, to: u64) -> Result<(PeerService, CancellationToken), PeerError> {
        let network = self.network.lock();
        let member = network.members.get(&to).cloned().filter(|_| !network.refused.contains(&(self.id, to)));
        member.filter(|_| !self.power.is_cancelled()).ok_or_else(|| PeerError::NotSent("connection refused".into()))
    }

    /// Waits until a message has passed a limited link. Concurrent messages share the link packet by packet.
    async fn transmit(self, to: u64, mut bytes: usize) {
        let link = (self.id, to);
        let mut is_large = false;
        while bytes > 0 {
            let (packet, sent_at) = {
                let mut network = self.network.lock();
                let Some(&rate) = network.rates.get(&link).filter(|_| !network.cut.contains(&link)) else { return };
                let packet = bytes.min((rate * PACKET_TIME.as_millis() as usize).div_ceil(1000));
                let busy_until = network.busy_until.entry(link).or_insert_with(Instant::now);
                *busy_until = Instant::now().max(*busy_until) + Duration::from_secs_f64(packet as f64 / rate as f64);
                (packet, *busy_until)
            };
            sleep_until(sent_at).await;
            bytes -= packet;
            is_large |= bytes > 0;
            *self.network.lock().transferred.entry(link).or_default() += if is_large { packet as u64 } else { 0 };
        }
    }

    /// Returns a future that resolves when the message arrives, or when its loss is noticed.
    fn deliver<T>(&self, from: u64, to: u64, message: T) -> impl Future<Output = Result<T, PeerError>> + use<T> {
        let network = self.network.lock();
        let is_cut = network.cut.contains(&(from, to));
        let is_lost = is_cut || self.power.is_cancelled() || fastrand::u32(..100) < network.loss_percent;
        let delay: Duration = [from, to].iter().filter_map(|id| network.delays.get(id)).sum();
        let delay =
            network.base_delay + delay + Duration::from_millis(fastrand::u64(1..if is_cut { 2_000 } else { 4 }));
        sleep(delay).map(move |()| if is_lost { Err(reset()) } else { Ok(message) })
    }

    /// Runs a call in its own task, because a request can arrive after its sender has given up.
    fn call<T: Send + 'static, F>(
        &self,
        to: u64,
        bytes: usize,
        handle: impl FnOnce(PeerService) -> F + Send + 'static,
    ) -> PeerCall<T>
    where
        F: Future<Output = T> + Send,
    {
        let (endpoint, hides) = (self.clone(), self.network.lock().hides_unknown_outcomes);
        let call = async move {
            let (service, power) = endpoint.deliver(endpoint.id, to, endpoint.connect(to)?).await?;
            let response = power.run_until_cancelled(handle(service)).await.filter(|_| !power.is_cancelled());
            endpoint.deliver(to, endpoint.id, response.ok_or_else(reset)?).await
        };
        let call = self.clone().transmit(to, bytes).then(|()| spawn(call));
        call.map(move |result| {
            result.unwrap().map_err(|error| if hides { PeerError::NotSent(error.to_string()) } else { error })
        })
        .boxed()
    }
}

impl Transport for Endpoint {
    fn control(&self, to: u64, request: pb::ControlRequest) -> PeerCall<pb::ControlResponse> {
        let (from, network) = (self.id, Arc::clone(&self.network));
        self.call(to, request.encoded_len(), async move |service| {
            let response = network.lock().intercept(from, to, request.request.as_ref());
            if response.is_some() {
                return pb::ControlResponse { response };
            }
            let response = service.control(request.clone()).await;
            network.lock().check(from, to, request.request, response.response.as_ref());
            response
        })
    }

    fn append(
        &self,
        to: u64,
        samples: Vec<EntrySample>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, Result<HintedResponse, PeerError>> {
        let (service, power) = match self.connect(to) {
            Ok(member) => member,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let (from, sender, receiver) = (self.id, self.clone(), self.clone());
        let (link, reset) = (self.clone(), CancellationToken::new());
        let requests = requests.then(move |request| link.clone().transmit(to, request.encoded_len()).map(|()| request));
        let (requests, resets) = (requests.take_until(reset.clone().cancelled_owned()), reset.drop_guard());
        let requests = requests.map(move |request| sender.deliver(from, to, request)).buffered(256);
        let requests = requests.scan((), |(), request| std::future::ready(request.ok()));
        let responses = match self.has_frames(to) {
            true => service.replicate(samples, requests.boxed()),
            false => service.append(requests).map(|response| (response, None)).boxed(),
        };
        let responses = responses.take_until(power.cancelled_owned());
        let deliver = move |response| {
            // A call that its sender drops transmits no further bytes.
            let _resets = &resets;
            receiver.deliver(to, from, response)
        };
        responses.map(deliver).buffered(256).boxed()
    }

    fn read_index(&self, to: u64, term: u64) -> PeerCall<pb::ControlResponse> {
        let (from, term) = (self.id, if self.has_frames(to) { term } else { 0 });
        self.call(to, 2, async move |service| service.read_index(from, term).await)
    }

    fn term(&self, to: u64) -> PeerCall<u64> {
        if !self.has_frames(to) {
            return std::future::ready(Err(reset())).boxed();
        }
        let to = if self.network.lock().echoes_terms { self.id } else { to };
        self.call(to, 2, async |service| service.term())
    }

    fn crash(&self, to: u64) -> PeerCall<()> {
        let endpoint = self.clone();
        Box::pin(async move {
            if let Ok((_, power)) = endpoint.connect(to) {
                power.cancelled().await;
            }
            endpoint.deliver(to, endpoint.id, ()).await?;
            if endpoint.has_frames(to) && endpoint.connect(to).is_err() { Ok(()) } else { Err(reset()) }
        })
    }

    fn clock(&self, to: u64) -> PeerCall<u64> {
        self.call(to, 0, async |service| service.unix_millis())
    }

    fn profile(&self, to: u64) -> PeerCall<Vec<u8>> {
        self.call(to, 0, async |service| service.profile().await)
    }

    fn claim(&self, _: Vec<String>) -> PeerCall<u64> {
        std::future::ready(Ok(INCARNATION)).boxed()
    }

    fn reconnect(&self, _: u64) {}

    fn snapshot(&self, to: u64, chunk: pb::SnapshotChunk) -> PeerCall<pb::SnapshotResponse> {
        let network = Arc::clone(&self.network);
        self.call(to, chunk.encoded_len(), async move |service| {
            network.lock().chunk_offsets.extend((!chunk.data.is_empty()).then_some(chunk.offset));
            service.snapshot(chunk).await
        })
    }
}
