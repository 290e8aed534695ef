//! Adds, promotes, removes and replaces members.
//!
//! The leader executes all changes, one at a time, because only the leader tracks which members are reachable. A new
//! member starts as a learner, so a wrong address cannot cause a loss of quorum.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use tokio::{
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    base::{
        config::VOTERS_MAX,
        error::ApiError,
        proto::peerpb::{self as pb, control_request::Request, control_response::Response, membership_request::Change},
        shell,
    },
    cluster::{
        consensus::{MembershipDraft, read_membership_refusal},
        node::{Core, WorkKind},
    },
    features::repair::disarm_corrupt_alarms,
    store::members::{Feature, Member, NewMember, checked_peer_urls},
};

/// Part of the leader's log that a learner needs for a requested promotion, in percent. Same as in etcd.
const PROMOTION_LOG_PERCENT_MIN: u64 = 90;

/// Time in which a member that is being repaired must connect, in election timeouts. Afterwards, it no longer delays
/// the next repair.
const REPAIR_START_ELECTION_TIMEOUTS: u32 = 10;

/// Time for a new connection to a process that asks for an id, and for its response, in election timeouts.
const CLAIM_ELECTION_TIMEOUTS: u32 = 4;

/// Executes changes of the membership. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::service) struct Membership {
    pub(in crate::service) core: Core,
    changing: Arc<Mutex<()>>,
    /// Time at which this leader last replaced a damaged member.
    repaired_at: Arc<crate::base::sync::Mutex<Option<Instant>>>,
}

impl Membership {
    pub(in crate::service) fn new(core: Core) -> Membership {
        Membership { core, changing: Arc::default(), repaired_at: Arc::default() }
    }

    /// Executes a change on the leader. Returns the id of the changed member.
    pub(in crate::service) async fn change(&self, change: Change) -> Result<u64, ApiError> {
        let (consensus, deadline) = (&self.core.consensus, Instant::now() + self.core.request_timeout);
        loop {
            let attempt = async {
                if consensus.status().is_leader {
                    self.change_as_leader(change.clone()).await
                } else {
                    self.forward(change.clone()).await
                }
            };
            match timeout_at(deadline, Box::pin(attempt)).await.map_err(|_| ApiError::Timeout)? {
                Err(ApiError::NotLeader) => consensus.wait_for_retry(deadline).await?,
                outcome => return outcome,
            }
        }
    }

    async fn forward(&self, change: Change) -> Result<u64, ApiError> {
        let request = Request::Membership(pb::MembershipRequest { change: Some(change) });
        match self.core.consensus.forward(request, self.core.request_timeout).await? {
            Response::Membership(response) => Ok(response.member_id),
            Response::Refusal(refusal) => Err(read_membership_refusal(refusal)),
            _ => Err(ApiError::Internal("the leader sent an unexpected response".into())),
        }
    }

    /// Executes a change. Fails with [`ApiError::NotLeader`] if the caller should repeat it at the current leader.
    pub(super) async fn change_as_leader(&self, change: Change) -> Result<u64, ApiError> {
        let execute = async {
            // Before the lock, so that a process with a dead URL delays no other change.
            let claim = match &change {
                Change::Join(request) if self.knows_cluster(request) => self.check_claim(request).await,
                _ => Ok(()),
            };
            let _changing = self.changing.lock().await;
            self.core.confirm(WorkKind::Membership).await?;
            match change {
                Change::Add(add) => {
                    self.add(NewMember { peer_urls: add.peer_urls, is_auto_promoted: add.is_auto_promoted }, None).await
                }
                Change::Remove(id) => self.remove(id).await.map(|()| id),
                Change::Promote(id) => self.promote(id).await.map(|()| id),
                Change::Join(request) => self.join(request, claim).await,
            }
        };
        timeout(self.core.request_timeout, execute).await.map_err(|_| ApiError::Timeout)?
    }

    fn draft(&self) -> Result<MembershipDraft, ApiError> {
        let consensus = &self.core.consensus;
        consensus.membership().filter(|_| consensus.status().is_leader).ok_or(ApiError::NotLeader)
    }

    /// Adds a learner. The same entry removes the member `replaced`.
    async fn add(&self, member: NewMember, replaced: Option<u64>) -> Result<u64, ApiError> {
        let (mut draft, members) = (self.draft()?, &self.core.members);
        if self.core.settings.peers.force_new_cluster {
            return Err(refused(
                "restart the member without --force-new-cluster first: its next start would remove all others again",
            ));
        }
        let id = fastrand::u64(1..);
        if members.is_removed(id) || draft.members.contains_key(&id) {
            return Err(ApiError::MemberExists);
        }
        members.check_urls_free(replaced.unwrap_or(id), &checked_peer_urls(&member.peer_urls)?)?;
        if let Some(replaced) = replaced {
            self.remove_from(&mut draft, replaced).await?;
        }
        draft.members.insert(id, member.clone());
        let voters = future_voters(&draft);
        if member.is_auto_promoted {
            check_voter_count(voters)?;
        } else if draft.members.len() - voters > self.core.settings.peers.learners_max {
            return Err(ApiError::TooManyLearners);
        }
        self.core.commit_membership(draft).await?;
        let replaced = replaced.map(|id| format!("{id:x}"));
        tracing::info!(member = format!("{id:x}"), peer_urls = ?member.peer_urls, replaced, "added a learner");
        Ok(id)
    }

    async fn promote(&self, id: u64) -> Result<(), ApiError> {
        let (mut draft, consensus) = (self.draft()?, &self.core.consensus);
        let member = self.core.members.get(id).ok_or(ApiError::MemberNotFound)?;
        if !draft.voters.insert(id) {
            return Err(ApiError::MemberNotLearner);
        }
        let matched_min = consensus.status().last_log_index * PROMOTION_LOG_PERCENT_MIN / 100;
        let learner = consensus.followers().into_iter().find(|follower| follower.id == id && follower.is_reachable);
        // A published name proves that the learner has data, and that it can connect to the leader.
        if member.name.is_empty() || learner.is_none_or(|learner| learner.matched < matched_min) {
            return Err(ApiError::LearnerNotReady);
        }
        check_voter_count(future_voters(&draft))?;
        self.check_quorum(&draft.voters).await?;
        self.core.commit_membership(draft).await?;
        tracing::info!(member = format!("{id:x}"), name = member.name, "promoted a learner");
        Ok(())
    }

    async fn remove(&self, id: u64) -> Result<(), ApiError> {
        let (mut draft, members) = (self.draft()?, &self.core.members);
        let member = members.get(id).ok_or(ApiError::MemberNotFound)?;
        match self.remove_from(&mut draft, id).await {
            Err(ApiError::UnhealthyCluster) if self.core.settings.skips_quorum_check => {
                tracing::warn!(member = format!("{id:x}"), "removing a member although the others are no quorum");
            }
            checked => checked?,
        }
        if id == members.local_id() {
            self.core.consensus.resign("the member is being removed").await;
            return Err(ApiError::NotLeader);
        }
        self.core.commit_membership(draft).await?;
        tracing::info!(member = format!("{id:x}"), name = member.name, "removed a member");
        // Notifies the removed member, so that its clients fail over at once. If the notification fails, the member
        // detects its removal on its next call to a peer.
        let _ =
            timeout(self.core.settings.heartbeat_interval, self.core.consensus.ask(id, Request::Removed(pb::Empty {})))
                .await;
        Ok(())
    }

    async fn remove_from(&self, draft: &mut MembershipDraft, id: u64) -> Result<(), ApiError> {
        draft.members.remove(&id);
        if draft.voters.remove(&id) { self.check_quorum(&draft.voters).await } else { Ok(()) }
    }

    /// Returns the id for a process with an empty data dir. A member that has started before gets a new id, because it
    /// has lost the votes and entries that it has confirmed.
    async fn join(&self, request: pb::JoinRequest, claim: Result<(), ApiError>) -> Result<u64, ApiError> {
        let (draft, members) = (self.draft()?, self.core.members.list());
        let peer_urls = checked_peer_urls(&request.peer_urls)?;
        let has_url = |member: &&Member| member.peer_urls.iter().any(|url| peer_urls.contains(url));
        let known = members.iter().find(has_url);
        if let Some(member) =
            known.filter(|member| member.is_learner && member.name.is_empty() && draft.members.contains_key(&member.id))
        {
            return Ok(member.id);
        }
        self.core
            .admit(WorkKind::Join)
            .map_err(|error| refused(format!("the leader cannot give its data: {error}")))?;
        if !self.knows_cluster(&request) {
            return Err(refused(
                "the leader has a different --initial-cluster-token: use the same token, or add the member with `revgate member add`",
            ));
        }
        self.check_listed(&request)?;
        let Some(former) = known else {
            self.check_not_removed(&request)?;
            check_unknown_member(&request, &members).and(claim)?;
            return self.add(NewMember { peer_urls, is_auto_promoted: true }, None).await;
        };
        claim?;
        if self.core.feature_level_of(former.id).await.is_some() {
            return Err(refused(format!("member {} is running with the same peer URL", former.name)));
        }
        if let Some(error) = request.repair.and(self.core.figures().faults().error()) {
            return Err(refused(format!("the leader cannot give its data: {error}")));
        }
        let is_auto_promoted =
            !former.is_learner || draft.members.get(&former.id).is_some_and(|added| added.is_auto_promoted);
        if request.repair.is_some() && self.is_filling_learner(&draft, former.id) {
            return Err(refused("another member is still receiving its data"));
        }
        if !self.core.members.allows(Feature::Lineage) {
            // A CORRUPT alarm keeps an old store at its level, at which it refuses the commands that the new member needs.
            self.remove_from(&mut self.draft()?, former.id).await?;
            disarm_corrupt_alarms(&self.core, |_| true).await;
        }
        let id = self.add(NewMember { peer_urls, is_auto_promoted }, Some(former.id)).await?;
        if request.repair.is_some() {
            *self.repaired_at.lock() = Some(Instant::now());
        }
        Ok(id)
    }

    /// Refuses a peer URL that no member has, if the store is closed and the peer port does not prove who is asking.
    pub(super) fn check_listed(&self, request: &pb::JoinRequest) -> Result<(), ApiError> {
        if self.core.settings.admits_unlisted_peers(self.core.has_authentication()) {
            return Ok(());
        }
        let (urls, members) = (checked_peer_urls(&request.peer_urls)?, self.core.members.list());
        let is_listed = |url: &String| members.iter().any(|member| member.peer_urls.contains(url));
        if urls.iter().all(is_listed) {
            return Ok(());
        }
        if !urls.iter().any(is_listed) {
            self.check_not_removed(request)?;
        }
        Err(refused(format!(
            "clients need credentials, and no certificate proves that this server belongs to the cluster: run `revgate \
             member add {}` as an administrator, or give all members --peer-trusted-ca-file",
            Vec::from_iter(urls.iter().map(shell::quote)).join(" ")
        )))
    }

    /// Refuses a process whose peer URLs no member has, if it may have been removed and must then stay out.
    fn check_not_removed(&self, request: &pb::JoinRequest) -> Result<(), ApiError> {
        // A process without data names no cluster. It can be a removed member only if there is one.
        let may_be_removed = |cluster_id| cluster_id != 0 || self.core.members.has_removed();
        if request.repair.is_some_and(|repair| !repair.may_rejoin && may_be_removed(repair.cluster_id)) {
            return Err(ApiError::MemberRemoved);
        }
        Ok(())
    }

    /// Returns true if the sender has the token or the id of this cluster.
    fn knows_cluster(&self, request: &pb::JoinRequest) -> bool {
        request.cluster_token == self.core.settings.initial_cluster_token
            || request.repair.is_some_and(|repair| repair.cluster_id == self.core.members.cluster_id())
    }

    /// Checks that a request comes from the process at its peer URL, and not from a copy.
    async fn check_claim(&self, request: &pb::JoinRequest) -> Result<(), ApiError> {
        let claim = self.core.consensus.claim_at(checked_peer_urls(&request.peer_urls)?);
        let problem = match timeout(CLAIM_ELECTION_TIMEOUTS * self.core.settings.election_timeout, claim).await {
            Ok(Ok(claim)) if claim == request.incarnation => return Ok(()),
            Ok(Ok(_)) => "another process is running with the same peer URL".to_owned(),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no response".to_owned(),
        };
        let urls = request.peer_urls.join(", ");
        Err(refused(format!("the leader must reach this process at its peer URL {urls}: {problem}")))
    }

    /// Returns true if a learner other than `except` is on its way to become a voter.
    fn is_filling_learner(&self, draft: &MembershipDraft, except: u64) -> bool {
        let start_max = REPAIR_START_ELECTION_TIMEOUTS * self.core.settings.election_timeout;
        let is_starting = self.repaired_at.lock().is_some_and(|at| at.elapsed() < start_max);
        let mut learners = self.core.consensus.followers();
        learners
            .retain(|follower| !follower.is_voter && follower.id != except && (follower.is_reachable || is_starting));
        learners.iter().any(|learner| draft.members.get(&learner.id).is_some_and(|added| added.is_auto_promoted))
    }

    /// Checks that a majority of these voters can store entries now. A recent heartbeat would not be enough: the member
    /// may have stopped since, or its disk may be full.
    async fn check_quorum(&self, voters: &BTreeSet<u64>) -> Result<(), ApiError> {
        if voters.is_empty() {
            return Err(ApiError::NotEnoughStartedMembers);
        }
        let (consensus, members) = (&self.core.consensus, &self.core.members);
        let is_healthy = async |id: &u64| *id == members.local_id() || consensus.is_up_to_date(*id).await;
        let healthy = join_all(voters.iter().map(&is_healthy)).await.into_iter().filter(|is_healthy| *is_healthy);
        if healthy.count() > voters.len() / 2 { Ok(()) } else { Err(ApiError::UnhealthyCluster) }
    }
}

/// Checks the join request of a process that no operator has added. One mistyped URL must not make the process join the
/// wrong cluster.
fn check_unknown_member(request: &pb::JoinRequest, members: &[Member]) -> Result<(), ApiError> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    let listed = voters().filter(|voter| voter.peer_urls.iter().any(|url| request.listed_urls.contains(url)));
    if listed.count() <= voters().count() / 2 {
        return Err(refused(
            "--initial-cluster must list the peer URLs of a majority of the voters: compare it with `revgate member ls`",
        ));
    }
    if members.iter().any(|member| member.name == request.name) {
        return Err(refused(
            "a member with a different peer URL has the same name: change --name, or see docs/membership.md#replace-a-member",
        ));
    }
    Ok(())
}

/// Counts the voters, and the learners that will be promoted automatically.
fn future_voters(draft: &MembershipDraft) -> usize {
    draft.members.iter().filter(|(id, member)| member.is_auto_promoted || draft.voters.contains(id)).count()
}

fn check_voter_count(voters: usize) -> Result<(), ApiError> {
    if voters > VOTERS_MAX {
        Err(refused(format!("a cluster has at most {VOTERS_MAX} voters: remove a member first")))
    } else {
        Ok(())
    }
}

fn refused(reason: impl Into<String>) -> ApiError {
    ApiError::MembershipRefused(reason.into())
}
