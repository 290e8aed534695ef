//! The service for the other members of the cluster.

use futures_util::{Stream, stream::BoxStream};
use prost::Message as _;

use super::membership::Membership;
use crate::{
    base::{
        error::ApiError,
        proto::peerpb::{
            self as pb, EntrySample, PastRequest, PastResponse, control_request::Request, control_response::Response,
            membership_request::Change,
        },
    },
    cluster::{
        consensus::{HintedResponse, refusal},
        node::{Caller, Core, WorkKind},
    },
    features::{repair::describe_past, usage::UsageService},
    service::auth::AuthService,
};

/// Executes the requests of other members. The transport must authenticate them. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct PeerService {
    pub(in crate::service) core: Core,
    pub(in crate::service) auth: AuthService,
    pub(in crate::service) status: crate::service::health::status::StatusService,
    pub(in crate::service) membership: Membership,
    pub(in crate::service) usage: UsageService,
}

impl PeerService {
    /// Executes a control request.
    pub(crate) async fn control(&self, request: pb::ControlRequest) -> pb::ControlResponse {
        let result = match request.request {
            Some(Request::Lease(request)) => self.core.serve_as_leader(request).await.map(Response::Lease),
            Some(Request::Renewal(request)) => Box::pin(self.renew(request)).await.map(Response::Renewal),
            Some(Request::Report(_)) => {
                Ok(Response::Report(Box::pin(self.status.for_peer()).await.report.unwrap_or_default()))
            }
            Some(Request::Token(token)) => {
                let identity = self.core.identify(&Caller::new(Some(token), None)).unwrap_or_default();
                Ok(Response::Token(pb::TokenResponse { user: identity.user, auth_revision: identity.revision }))
            }
            Some(Request::Membership(pb::MembershipRequest { change: Some(change) })) => {
                Box::pin(self.membership.change_as_leader(change)).await.map(|id| self.changed(id))
            }
            Some(Request::Removed(done)) => {
                self.core.members.set_local_removed();
                Ok(Response::Done(done))
            }
            Some(Request::Forward(request)) if self.core.compacts_before_full() => {
                Box::pin(self.forward_within_disk(request)).await
            }
            Some(request) => self.core.consensus.receive_control(request).await,
            None => Err(ApiError::UnknownMethod),
        };
        pb::ControlResponse { response: Some(result.unwrap_or_else(refusal)) }
    }

    /// Returns the time of the wall clock.
    pub(crate) fn unix_millis(&self) -> u64 {
        self.core.unix_millis()
    }

    pub(crate) fn past(&self, request: &PastRequest) -> PastResponse {
        describe_past(&self.core, request)
    }

    /// Returns the encoded profile of this member.
    pub(crate) async fn profile(&self) -> Vec<u8> {
        Box::pin(self.status.for_peer()).await.encode_to_vec()
    }

    async fn forward_within_disk(&self, request: pb::ForwardRequest) -> Result<Response, ApiError> {
        self.core.admit_forwarded(&request.batch)?;
        self.core.consensus.receive_control(Request::Forward(request)).await
    }

    async fn renew(&self, request: pb::RenewalRequest) -> Result<pb::RenewalResponse, ApiError> {
        // A token expires on the members where its client does not use it.
        if let Some(token) = request.token.as_ref().filter(|token| self.auth.needs_lookup(token)) {
            self.auth.look_up(token).await;
        }
        let caller = Caller::new(request.token, request.certificate_name);
        let ttls = self.core.renew_as_leader(&caller, &request.ids, request.condition.as_ref()).await?;
        Ok(pb::RenewalResponse { ttls: ttls.into_iter().collect::<Result<_, _>>()? })
    }

    /// Assigns a member id to a process with an empty data dir.
    pub(crate) async fn join(&self, request: pb::JoinRequest) -> pb::ControlResponse {
        let join = async {
            // The leader knows only if its own port verifies peers. This member may lack a recent `member add`.
            if self.membership.check_listed(&request).is_err() {
                self.core.confirm(WorkKind::Membership).await?;
                self.membership.check_listed(&request)?;
            }
            self.membership.change(Change::Join(request)).await
        };
        let result = join.await;
        pb::ControlResponse { response: Some(result.map_or_else(refusal, |id| self.changed(id))) }
    }

    fn changed(&self, member_id: u64) -> Response {
        Response::Membership(pb::MembershipResponse { cluster_id: self.core.members.cluster_id(), member_id })
    }

    /// Appends log entries of the leader.
    pub(crate) fn append(
        &self,
        requests: impl Stream<Item = pb::AppendRequest> + Send + 'static,
    ) -> BoxStream<'static, pb::AppendResponse> {
        self.core.consensus.receive_entries(requests)
    }

    /// Like [`append`](Self::append), with hints, and without the responses that say nothing new.
    pub(crate) fn replicate(
        &self,
        samples: Vec<EntrySample>,
        requests: BoxStream<'static, pb::AppendRequest>,
    ) -> BoxStream<'static, HintedResponse> {
        self.core.consensus.replicate(samples, requests)
    }

    /// Returns a read index to the member `from`, which had the term `term` after its reads began.
    pub(crate) async fn read_index(&self, from: u64, term: u64) -> pb::ControlResponse {
        let result = self.core.consensus.read_index_for(from, term).await;
        pb::ControlResponse { response: Some(result.map_or_else(refusal, Response::ReadIndex)) }
    }

    /// Returns the term with which this member confirms the reads of its leader.
    pub(crate) fn term(&self) -> u64 {
        self.core.consensus.confirmed_term()
    }

    /// Stores a part of a snapshot.
    pub(crate) async fn snapshot(&self, chunk: pb::SnapshotChunk) -> pb::SnapshotResponse {
        self.status.record_chunk(&chunk);
        self.core.consensus.receive_snapshot(chunk).await
    }
}
