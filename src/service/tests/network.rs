//! A network in memory that delays and loses messages. It also checks the votes that pass through it.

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
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{PeerCall, PeerError, Transport, sim::spawn},
    proto::peerpb::{self as pb, control_request::Request, control_response::Response},
    service::PeerService,
};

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
    pub(super) loss_percent: u32,
    /// Members that respond like a version with feature level 1.
    pub(super) old_members: BTreeSet<u64>,
    /// True to report lost responses as requests that were not sent. Used to test the checks of the simulation.
    pub(super) hides_unknown_outcomes: bool,
    /// Candidates by voter and term.
    pub(super) votes: BTreeMap<(u64, u64), u64>,
    /// Leaders by term.
    leaders: BTreeMap<u64, u64>,
    pub(super) violations: Vec<String>,
    /// Offsets of the snapshot chunks that have arrived with data.
    pub(super) chunk_offsets: Vec<u64>,
}

impl Network {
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
    fn connect(&self, to: u64) -> Result<(PeerService, CancellationToken), PeerError> {
        let network = self.network.lock();
        let member = network.members.get(&to).cloned().filter(|_| !network.refused.contains(&(self.id, to)));
        member.filter(|_| !self.power.is_cancelled()).ok_or_else(|| PeerError::NotSent("connection refused".into()))
    }

    /// Returns a future that resolves when the message arrives, or when its loss is noticed.
    fn deliver<T>(&self, from: u64, to: u64, message: T) -> impl Future<Output = Result<T, PeerError>> + use<T> {
        let network = self.network.lock();
        let is_cut = network.cut.contains(&(from, to));
        let is_lost = is_cut || self.power.is_cancelled() || fastrand::u32(..100) < network.loss_percent;
        let delay: Duration = [from, to].iter().filter_map(|id| network.delays.get(id)).sum();
        let delay = delay + Duration::from_millis(fastrand::u64(1..if is_cut { 2_000 } else { 4 }));
        sleep(delay).map(move |()| if is_lost { Err(reset()) } else { Ok(message) })
    }

    /// Runs a call in its own task, because a request can arrive after its sender has given up.
    fn call<T: Send + 'static, F>(&self, to: u64, handle: impl FnOnce(PeerService) -> F + Send + 'static) -> PeerCall<T>
    where
        F: Future<Output = T> + Send,
    {
        let (endpoint, hides) = (self.clone(), self.network.lock().hides_unknown_outcomes);
        let call = spawn(async move {
            let (service, power) = endpoint.deliver(endpoint.id, to, endpoint.connect(to)?).await?;
            let response = power.run_until_cancelled(handle(service)).await.filter(|_| !power.is_cancelled());
            endpoint.deliver(to, endpoint.id, response.ok_or_else(reset)?).await
        });
        call.map(move |result| {
            result.unwrap().map_err(|error| if hides { PeerError::NotSent(error.to_string()) } else { error })
        })
        .boxed()
    }
}

impl Transport for Endpoint {
    fn control(&self, to: u64, mut request: pb::ControlRequest) -> PeerCall<pb::ControlResponse> {
        if self.network.lock().old_members.contains(&to) {
            request.request.take_if(|request| matches!(request, Request::FeatureLevel(_)));
        }
        let (from, network) = (self.id, Arc::clone(&self.network));
        self.call(to, async move |service| {
            let response = service.control(request.clone()).await;
            network.lock().check(from, to, request.request, response.response.as_ref());
            response
        })
    }

    fn append(
        &self,
        to: u64,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, Result<pb::AppendResponse, PeerError>> {
        let (service, power) = match self.connect(to) {
            Ok(member) => member,
            Err(error) => return stream::iter([Err(error)]).boxed(),
        };
        let (from, sender, receiver) = (self.id, self.clone(), self.clone());
        let requests = requests.map(move |request| sender.deliver(from, to, request)).buffered(64);
        let requests = requests.scan((), |(), request| std::future::ready(request.ok()));
        let responses = service.append(requests).take_until(power.cancelled_owned());
        responses.map(move |response| receiver.deliver(to, from, response)).buffered(64).boxed()
    }

    fn snapshot(&self, to: u64, chunk: pb::SnapshotChunk) -> PeerCall<pb::SnapshotResponse> {
        let network = Arc::clone(&self.network);
        self.call(to, async move |service| {
            network.lock().chunk_offsets.extend((!chunk.data.is_empty()).then_some(chunk.offset));
            service.snapshot(chunk).await
        })
    }
}
