//! The path of a write from the services to the authority and the log.

use std::{iter, sync::Arc};

use futures_util::future::Either;
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout},
};

use super::{Caller, Core, Pending, UnaryResponse, WorkKind};
use crate::{
    base::{
        error::ApiError,
        proto::{
            etcdserverpb::{DeleteRangeRequest, LeaseRevokeRequest},
            revgatepb::{Command, Extension, OwnedLease, RequestHeader, command::Request},
        },
    },
    cluster::consensus::{MembershipDraft, ProposalCost, reserve_for_apply},
    store::{
        apply::{self, Applied, Deletion},
        auth::Identity,
        space::Work,
        usage::{Effect, RateReservation},
    },
};

/// A command that reads or writes more than this number of keys is heavy: it waits for other heavy commands.
const LIGHT_COMMAND_KEYS_MAX: u64 = 1_000;

impl Core {
    /// Proposes a command of a client and waits until this member has applied it.
    pub(crate) fn propose(
        &self,
        caller: &Caller,
        request: Request,
    ) -> impl Future<Output = Result<UnaryResponse<Applied>, ApiError>> {
        self.propose_with(caller, request, None)
    }

    /// Like [`Core::propose`], with an extension if [`Core::has_extensions`] allows one.
    pub(crate) fn propose_with(
        &self,
        caller: &Caller,
        request: Request,
        extension: Option<&Extension>,
    ) -> impl Future<Output = Result<UnaryResponse<Applied>, ApiError>> {
        if (caller.token.is_none() && caller.certificate_name.is_none())
            || !(self.members.has_peers() || self.has_authentication())
        {
            return Either::Left(self.propose_once(caller, request, extension));
        }
        Either::Right(Box::pin(async move {
            let deadline = Instant::now() + self.request_timeout;
            loop {
                let generation = self.state.auth.generation();
                match self.propose_once(caller, request.clone(), extension).await {
                    // The credentials were checked against outdated users or roles, so the command had no effect. This
                    // member has since applied the change, so retry.
                    Err(ApiError::AuthOldRevision | ApiError::CredentialsMissing)
                        if generation != self.state.auth.generation() && Instant::now() < deadline => {}
                    outcome => return outcome,
                }
            }
        }))
    }

    async fn propose_once(
        &self,
        caller: &Caller,
        request: Request,
        extension: Option<&Extension>,
    ) -> Result<UnaryResponse<Applied>, ApiError> {
        let work = WorkKind::of(&request);
        let authority = self.authority(work).await?;
        let write = match (request, extension) {
            (Request::Txn(txn), _) if txn.copies().next().is_some() => {
                Box::pin(self.commit_copies(caller, txn, extension))
            }
            (request, None) => authority.write(self, Some(caller), request),
            (request, Some(_)) => self.commit_for(caller, request, extension),
        };
        let outcome = write.await;
        if work == WorkKind::Write {
            self.record_write(outcome.as_ref().err());
        }
        outcome
    }

    /// Commits a command of a client in the log of this cluster.
    pub(super) fn commit_for<'a>(
        &'a self,
        caller: &'a Caller,
        request: Request,
        extension: Option<&'a Extension>,
    ) -> Pending<'a, UnaryResponse<Applied>> {
        let adds_data = self.state.demand(&request).work == Work::Adds;
        if !adds_data || self.compacts_before_full() {
            let write = move || self.commit_once(caller, request.clone(), extension);
            return Box::pin(self.wait_for_leader_disk(adds_data, write));
        }
        Box::pin(self.commit_once(caller, request, extension))
    }

    async fn commit_once(
        &self,
        caller: &Caller,
        request: Request,
        extension: Option<&Extension>,
    ) -> Result<UnaryResponse<Applied>, ApiError> {
        if !self.members.has_min_level() && !ends_corrupt_alarm(&request) {
            Box::pin(self.reach_min_level()).await?;
        }
        let _paced = if self.write_pacer.is_pacing() && self.stores_values(&request) {
            Box::pin(self.write_pacer.wait(self.request_timeout)).await?
        } else {
            None
        };
        let checked_at = if self.members.has_peers() { self.state.auth.revision() } else { 0 };
        let identity = self.identify(caller)?;
        let required_auth_revision = if identity.user.is_empty() { 0 } else { checked_at };
        // Apply would refuse a command without a known user as well. Refusing it here keeps it out of the log.
        self.state.auth.check_user(&identity.user)?;
        let hide = |error| self.unless_forbidden(error, &identity, &request);
        self.check_memory(&request).map_err(hide)?;
        let mut cost = self.cost_of(&request).await.map_err(hide)?;
        self.check_kept_values(cost.rewritten_bytes).map_err(hide)?;
        let _within_rates = self.admit_to_prefixes(&identity, &request, cost.permit.is_none()).await?;
        let _space = self.reserve_space(&identity, &request, cost.rewritten_bytes).await.map_err(hide)?;
        let (is_atomic, deletion) = (can_take_steps(&request), self.state.deletion(&request));
        self.check_deletion(deletion).map_err(hide)?;
        cost.rewritten_bytes += deletion.entry_bytes() + request.copy_allowance().entry_bytes();
        // In a cluster, each member does this when it applies the command.
        let extra_bytes =
            if self.members.has_peers() { 0 } else { self.state.extra_memory_bytes(iter::once(&request)) };
        let _memory = match extra_bytes {
            0 => None,
            bytes => Some(Box::pin(reserve_for_apply(self.memory(), bytes)).await),
        };
        let proposal = {
            let extension = extension.cloned().map(Box::new);
            let command = Command { required_auth_revision, is_atomic, extension, ..command(Some(identity), request) };
            self.consensus.propose_timed(command, cost)
        };
        let (outcome, stages) = proposal.await;
        Ok(UnaryResponse { stages, ..outcome?.into() })
    }

    /// Returns the error of a limit, or that of a missing permission. A limit would reveal the size of forbidden keys.
    #[cold]
    fn unless_forbidden(&self, error: ApiError, identity: &Identity, request: &Request) -> ApiError {
        apply::authorize_command(&self.state, identity, request).err().unwrap_or(error)
    }

    /// Returns true for a put, and for a txn that may contain one.
    fn stores_values(&self, request: &Request) -> bool {
        matches!(request, Request::Put(_) | Request::Txn(_)) && self.state.demand(request).work == Work::Adds
    }

    /// Admits a command within the quotas of its prefixes. Keep the reservations until the command is applied. Only a
    /// command that `is_light` has its compares evaluated here.
    async fn admit_to_prefixes(
        &self,
        identity: &Identity,
        request: &Request,
        is_light: bool,
    ) -> Result<Vec<RateReservation>, ApiError> {
        let Some(quotas) = self.state.active_quotas() else { return Ok(Vec::new()) };
        let is_permitted = || apply::authorize_command(&self.state, identity, request).is_ok();
        let violation = || is_permitted().then(|| apply::predict_violation(&self.state, request)).flatten();
        if is_light && quotas.is_refusing() && violation().is_some() {
            // Another member may have acknowledged a delete, or a higher limit.
            Box::pin(self.ensure_linearizable()).await?;
            if let Some(violation) = violation() {
                return Err(violation.record());
            }
        }
        let now = self.state.lessor.clock().monotonic();
        let copied = match request {
            Request::Txn(txn) if txn.copies().next().is_some() && quotas.have_rate() => self.state.copied_keys(txn),
            _ => Vec::new(),
        };
        let mut puts = apply::possible_puts(&self.state, request);
        puts.extend(copied.iter().map(|(key, bytes)| Effect { key, before: None, after: Some(*bytes) }));
        quotas.reserve(&puts, is_permitted, now)
    }

    /// Returns the cost of a command, once it may run. Fails if it exceeds a limit.
    pub(crate) async fn cost_of(&self, request: &Request) -> Result<ProposalCost, ApiError> {
        let store = &self.state.store;
        // If the store cannot be read, apply fails as well.
        let value_bytes = |key: &[u8]| store.value_bytes(key).unwrap_or(0);
        let apply::Work { keys, kept_bytes, .. } = apply::estimate_work(store, request, &value_bytes)?;
        // Boxed to keep the future of a request small, because it is moved often and few requests are heavy.
        let permit =
            if keys > LIGHT_COMMAND_KEYS_MAX { Some(Box::pin(self.wait_for_heavy_commands()).await?) } else { None };
        Ok(ProposalCost { rewritten_bytes: kept_bytes, permit })
    }

    /// Waits until no other heavy command is in the log.
    pub(super) async fn wait_for_heavy_commands(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = timeout(self.request_timeout, Arc::clone(&self.heavy_commands).acquire_owned()).await;
        permit.map_err(|_| ApiError::TooManyRequests)?.map_err(|_| ApiError::Stopped)
    }

    /// Proposes a command of the member itself and waits until this member has applied it.
    pub(crate) async fn propose_own(&self, request: Request) -> Result<Applied, ApiError> {
        let work = Some(WorkKind::of(&request)).filter(|work| *work != WorkKind::Write).unwrap_or(WorkKind::CleanUp);
        Ok(self.authority(work).await?.write(self, None, request).await?.response)
    }

    /// Commits a complete command in the log of this cluster, even if a followed etcd is the authority.
    pub(crate) async fn commit(&self, work: WorkKind, command: Command) -> Result<Applied, ApiError> {
        self.enter(work).await?;
        self.consensus.propose(command).await
    }

    /// Revokes a lease in the log of this cluster, unless a later request has taken it over. A `required_term` of 0
    /// stands for any term.
    pub(crate) async fn commit_revocation(
        &self,
        work: WorkKind,
        lease: OwnedLease,
        required_term: u64,
    ) -> Result<Applied, ApiError> {
        self.enter(work).await?;
        let (command, cost) = self.own_command(Request::LeaseRevoke(LeaseRevokeRequest { id: lease.id }));
        let extension = (lease.owner != 0 && self.has_extensions()).then(|| Box::new(Extension::requiring(lease)));
        self.consensus.propose_timed(Command { required_term, extension, ..command }, cost).await.0
    }

    pub(crate) async fn commit_membership(&self, draft: MembershipDraft) -> Result<(), ApiError> {
        self.admit(WorkKind::Membership)?;
        self.consensus.propose_membership(draft).await
    }

    /// Returns a command of the member itself, and its cost. An expired lease must end, so one that is too large ends in
    /// steps.
    pub(super) fn own_command(&self, request: Request) -> (Command, ProposalCost) {
        let (mut is_atomic, deletion) = (can_take_steps(&request), self.state.deletion(&request));
        if is_atomic && self.check_deletion(deletion).is_err() {
            tracing::warn!("lease has too many keys for the memory, revoking it in several revisions");
            is_atomic = false;
        }
        let cost = ProposalCost { rewritten_bytes: deletion.entry_bytes(), permit: None };
        (Command { is_atomic, ..command(None, request) }, cost)
    }

    /// Fails if a deletion would exhaust the memory, because it would do so again at every start.
    fn check_deletion(&self, deletion: Deletion) -> Result<(), ApiError> {
        if deletion.is_small() {
            return Ok(());
        }
        let keys_max = deletion.keys_within(self.quota.apply_bytes_max(self.state.store.key_memory_bytes()));
        if deletion.keys <= keys_max {
            return Ok(());
        }
        Err(ApiError::LimitExceeded(format!(
            "it deletes more than {keys_max} keys, which is the most that fits into the memory of this member: delete \
             the keys in smaller ranges, and compact in between"
        )))
    }
}

/// Returns true for a delete or a revocation that apply splits into steps, unless its command is atomic.
fn can_take_steps(request: &Request) -> bool {
    matches!(request, Request::DeleteRange(DeleteRangeRequest { prev_kv: false, .. }) | Request::LeaseRevoke(_))
}

/// Returns true for the commands that an operator needs to end a CORRUPT alarm. The feature level cannot rise during one.
fn ends_corrupt_alarm(request: &Request) -> bool {
    matches!(request, Request::Alarm(_) | Request::Authenticate(_) | Request::AuthDisable(_))
}

/// Returns a command for the log. `user` is the user that sent it, or `None` for a command of the member itself.
pub(crate) fn command(user: Option<Identity>, request: Request) -> Command {
    let header = user.map(|user| RequestHeader { id: 0, username: user.user, auth_revision: user.revision });
    Command { header, request: Some(request), ..Command::default() }
}

/// Returns the error for a command that got the outcome of another kind of command, which is a bug.
pub(crate) fn wrong_outcome(command: &str) -> ApiError {
    tracing::error!(command, "command returned the outcome of another command");
    ApiError::Internal(format!("{command} was applied as another command"))
}
