//! Applies committed log entries.
//!
//! Every command passes the same checks in the same order: validation, permissions, limits, the NOSPACE alarm, the
//! quotas of prefixes. An error therefore tells a client nothing about keys for which it has no permission.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use super::{
    Applied, ApplyFatal, Failure, FatalCause, ReplicatedState,
    alarms::Origin,
    attach_keys, auth, cluster,
    copy::Copier,
    follow, header,
    invariants::Observed,
    limits::{
        COMMAND_KEYS_MAX, DELETED_BYTES_MAX, DELETED_KEYS_MAX, Sizes, check_work, estimate_work, range_of_delete,
    },
    metrics::ApplyMetrics,
    permissions::{authorize_command, authorize_extension},
    prefix_quotas,
    quota::growth_bytes,
    reservation::{Reservation, ReservedBytes},
    snapshot::SnapshotRecords,
    txn::{Execution, Finished, deletable_range},
    validate,
};
use crate::{
    base::{
        clock::{Clock, SourcedTime},
        config::{QUOTA_DEFAULT_BYTES, Settings},
        error::ApiError,
        memory::{RESPONSES_BYTES_MAX, SMALL_WRITE_RESPONSE_BYTES},
        metrics::{Metrics, Time},
        proto::{
            etcdserverpb::{
                AlarmRequest, AlarmResponse, AlarmType, CompactionRequest, CompactionResponse, DeleteRangeRequest,
                DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse,
                PutRequest, TxnRequest, TxnResponse, alarm_request::AlarmAction,
            },
            revgatepb::{Command, Extension, FollowRequest, NewLease, command::Request, follow_request::Step},
        },
    },
    store::{
        auth::Identity,
        lease::LeaderTime,
        members::{FEATURE_LEVEL, Feature, Members, NewMember},
        mvcc::{Callback, ChangeSet, KeyRange, LogPosition, Replacement, Stamp},
    },
};

/// Applies committed log entries in order, on one thread.
#[derive(Debug)]
pub(crate) struct Applier {
    state: ReplicatedState,
    metrics: ApplyMetrics,
    time: Time,
    position: LogPosition,
    quota_bytes: u64,
    /// True if clients wait for the outcomes of the entry in progress.
    is_awaited: bool,
    /// User of the command in progress.
    identity: Option<Identity>,
    /// Size of the responses that clients have not received yet.
    response_bytes: ReservedBytes,
    /// Time spent on passing changes to the watch hub.
    notify_time: Duration,
    /// Time of the entry that is applied next.
    entry_time: Option<SourcedTime>,
    /// Time of the entry in progress.
    current_time: Option<SourcedTime>,
    /// Cluster time of the entry that is applied next, as its leader has read it.
    leader_time: LeaderTime,
}

impl Applier {
    /// Creates an applier that continues after the last entry in the backend file.
    pub(crate) fn new(state: ReplicatedState, config: &Settings, metrics: &Metrics) -> Applier {
        state.store.set_gaps_below(state.members.follow.gaps_below());
        state.report_idempotency();
        Applier {
            metrics: ApplyMetrics::new(config.warning_apply_duration, &state, metrics),
            time: metrics.time.clone(),
            position: state.store.durable_position(),
            quota_bytes: match config.quota_backend_bytes {
                0 => QUOTA_DEFAULT_BYTES as u64,
                quota => u64::try_from(quota).unwrap_or(u64::MAX),
            },
            is_awaited: true,
            identity: None,
            response_bytes: ReservedBytes::default(),
            notify_time: Duration::ZERO,
            entry_time: None,
            current_time: None,
            leader_time: LeaderTime::default(),
            state,
        }
    }

    /// Returns the position of the last applied entry.
    pub(crate) fn position(&self) -> LogPosition {
        self.position
    }

    /// Returns the storage quota of this member, in bytes. Apply itself never reads it.
    pub(crate) fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Returns the member list.
    pub(crate) fn members(&self) -> &Arc<Members> {
        &self.state.members
    }

    pub(crate) fn state(&self) -> &ReplicatedState {
        &self.state
    }

    /// Sets the member list to the Raft membership of the entry that is applied next.
    pub(crate) fn set_membership(&mut self, all: &BTreeMap<u64, NewMember>, voters: &BTreeSet<u64>) {
        self.state.store.stage(self.state.members.set_membership(all, voters));
        // Each member disarms only its own alarm, so a removed member's alarm would block writes forever.
        let ReplicatedState { alarms, members, store, .. } = &self.state;
        for raised in alarms.list().into_iter().filter(|raised| members.is_removed(raised.member_id)) {
            let alarm = if members.allows(Feature::Lineage) { raised.alarm } else { AlarmType::Nospace.into() };
            let action = AlarmAction::Deactivate.into();
            let disarmed = alarms.execute(AlarmRequest { action, member_id: raised.member_id, alarm }, Origin::Client);
            disarmed.into_iter().for_each(|(_, writes)| store.stage(writes));
        }
        self.metrics.set_members(&self.state);
    }

    /// Returns the clock of the member. Apply itself never reads it.
    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        Arc::clone(self.state.lessor.clock())
    }

    /// Sets the time of the entry that is applied next.
    pub(crate) fn set_entry_time(&mut self, time: Option<SourcedTime>) {
        self.entry_time = time;
    }

    /// Sets the cluster time of the entry that is applied next.
    pub(crate) fn set_leader_time(&mut self, time: LeaderTime) {
        self.leader_time = time;
    }

    /// Returns the time spent on passing changes to the watch hub since the last call.
    pub(crate) fn take_notify_time(&mut self) -> Duration {
        std::mem::take(&mut self.notify_time)
    }

    /// Returns an estimate of the number of keys that the commands read or write.
    pub(crate) fn keys_of(&self, commands: &[Command]) -> u64 {
        let ReplicatedState { store, lessor, .. } = &self.state;
        let keys = commands.iter().flat_map(|command| &command.request).map(|request| match request {
            Request::LeaseRevoke(revoke) => lessor.key_count(revoke.id),
            Request::Follow(request) => follow::keys_of(request),
            // For earlier revisions, the estimate can exceed a limit although apply executes the command.
            _ => estimate_work(store, request, &|_| 0).map_or(COMMAND_KEYS_MAX, |work| work.keys),
        });
        keys.sum()
    }

    /// Returns the memory that the commands need beyond the share of the writes, in bytes.
    pub(crate) fn extra_memory_of(&self, commands: &[Command]) -> u64 {
        self.state.extra_memory_bytes(commands.iter().flat_map(|command| &command.request))
    }

    /// Replaces the whole state with a snapshot. The caller must apply no entry until `done` is called.
    ///
    /// # Errors
    /// Fails if a record is damaged. The state is then incomplete, and the member must stop.
    pub(crate) fn install(
        &mut self,
        mut file: Replacement,
        records: SnapshotRecords,
        done: Callback,
    ) -> Result<(), String> {
        // The permissions come first, so that no client reads new data with old permissions.
        records.restore(&self.state, &mut file)?;
        self.metrics.set_auth_revision(&self.state);
        self.metrics.set_members(&self.state);
        self.state.report_idempotency();
        self.metrics.set_leases(&self.state);
        self.position = file.position();
        let (state, revision) = (self.state.clone(), file.revision());
        // The store counts as incomplete for as long as either file is.
        if let gaps_below @ Some(_) = state.members.follow.gaps_below() {
            state.store.set_gaps_below(gaps_below);
        }
        let switched = move || {
            state.store.set_gaps_below(state.members.follow.gaps_below());
            state.lessor.report_memory(state.store.memory());
            state.hub.skip_to(revision);
            state.members.follow.notify();
        };
        let notify = move |result: Result<_, _>| done(result.inspect(move |_| switched()));
        self.state.store.replace(file, Box::new(notify));
        Ok(())
    }

    /// Applies the commands of one log entry in order, and returns one outcome per command. Returns no outcomes for an
    /// entry at or below [`Applier::position`], because it is already applied. A refused command is an outcome, not an
    /// error. If `is_awaited` is false, no client waits for the outcomes, and they contain no keys or values.
    pub(crate) fn apply(
        &mut self,
        position: LogPosition,
        commands: &[Command],
        is_awaited: bool,
    ) -> Result<Vec<Result<Applied, ApiError>>, ApplyFatal> {
        let (time, leader_time) = (self.entry_time.take(), std::mem::take(&mut self.leader_time));
        if position.index <= self.position.index {
            return Ok(Vec::new());
        }
        (self.is_awaited, self.current_time) = (is_awaited, time);
        // The reading of a former leader may be ahead of the time that its successors have continued.
        let cluster_millis = if leader_time.term == position.term { leader_time.millis } else { 0 };
        self.state.begin_cluster_time(cluster_millis);
        let mut outcomes = Vec::with_capacity(commands.len());
        let mut began = Instant::now();
        // Members of an earlier level would store no stamps, and all members must have the same.
        let millis = time.map(|time| time.millis).filter(|_| self.state.members.allows(Feature::Stamps));
        if let Some(time) = time.filter(|time| time.source.id != 0 && self.state.members.allows(Feature::Spans)) {
            self.state.store.record_time_source(time);
        }
        let (mut author, origins) = (None, self.origins());
        for command in commands {
            let user = command.header.as_ref().map_or("", |header| &header.username);
            if author.replace(user) != Some(user) {
                self.state.store.set_stamp(millis.map(|millis| Stamp { millis, user: user.into() }));
            }
            let before = cfg!(debug_assertions).then(|| Observed::of(&self.state));
            let outcome = match self.apply_command(position, command, cluster_millis) {
                Ok(applied) => Ok(applied),
                Err(Failure::Refused(error)) => Err(error),
                // Only a single member may refuse this, and only if no client was told that the command has succeeded.
                Err(Failure::Fatal(FatalCause::Store(error)))
                    if error.is_damage() && is_awaited && self.state.members.is_alone() =>
                {
                    Err(ApiError::DataLoss(error.to_string()))
                }
                Err(Failure::Fatal(source)) => return Err(ApplyFatal { index: position.index, source }),
            };
            before.iter().for_each(|before| before.check(&self.state, command.request.as_ref(), &outcome));
            let ended = Instant::now();
            self.metrics.observe(command, ended - began, outcome.is_ok());
            began = ended;
            outcomes.push(outcome);
        }
        self.state.end_cluster_time();
        self.state.store.end_entry(position);
        self.metrics.set_leases(&self.state);
        if self.origins() != origins && !self.state.members.is_alone() {
            // After a crash, only the data file tells this cluster from one that has formed again with the same ids.
            self.state.store.flush(Box::new(drop));
        }
        self.position = position;
        Ok(outcomes)
    }

    /// Returns whether the store has a lineage, and whether it has ever had a key.
    fn origins(&self) -> [bool; 2] {
        [self.state.members.allows(Feature::Lineage), self.state.store.revision() > 1]
    }

    fn apply_command(
        &mut self,
        position: LogPosition,
        command: &Command,
        cluster_millis: u64,
    ) -> Result<Applied, Failure> {
        let extension = command.extension.as_deref();
        let request = command.request.as_ref().ok_or(Failure::Fatal(FatalCause::UnknownCommand))?;
        // A former leader has proposed the command.
        if ![0, position.term].contains(&command.required_term) {
            return Err(ApiError::LeaderChanged.into());
        }
        // The proposing member checked the credentials at an older auth revision. They may have been revoked since.
        if command.required_auth_revision != 0 && command.required_auth_revision != self.state.auth.revision() {
            return Err(ApiError::AuthOldRevision.into());
        }
        match request {
            // An operator needs these commands to log in and disarm the alarm.
            Request::Alarm(_) | Request::Authenticate(_) | Request::AuthDisable(_) => {}
            // A member that replaces a damaged one needs this command to become a voter.
            Request::ClusterMemberAttrSet(_) if self.state.members.allows(Feature::Lineage) => {}
            // A refusal would cost clients their leases.
            Request::LeaseCheckpoint(_) => {}
            // A frozen etcd must get its writes back.
            Request::Follow(FollowRequest { step: Some(Step::Release(_) | Step::Thawed(_)) }) => {}
            _ if self.state.alarms.is_raised(AlarmType::Corrupt) => return Err(ApiError::Corrupt.into()),
            _ => {}
        }
        if let Request::Follow(request) = request {
            follow::execute(&self.state, position, command.header.as_ref().map(|header| header.id), request)?;
            self.metrics.set_auth_revision(&self.state);
            return Ok(Applied::FeatureLevel);
        }
        // The proposing member did not know yet that the cluster follows.
        if self.state.members.follow.is_active() && !follow::is_local(request) {
            return Err(follow::refused_while_following(
                "the write was not sent to etcd: start every member with --follow",
            )
            .into());
        }
        validate::check(request)?;
        if let Request::Authenticate(login) = request {
            return Ok(auth::authenticate(&self.state, position.index, command.header.as_ref(), login)?);
        }
        // A command without a header comes from a member, for example to revoke an expired lease, and needs no
        // permission.
        let header = command.header.as_ref();
        self.identity = header.map(|header| Identity { user: header.username.clone(), revision: header.auth_revision });
        if let Some(identity) = &self.identity {
            authorize_command(&self.state, identity, request)?;
            extension.map_or(Ok(()), |extension| authorize_extension(&self.state, identity, extension))?;
        }
        if let Some((extension, idempotency)) = extension.zip(command.idempotency()) {
            return self.apply_once(request, extension, idempotency);
        }
        self.check_limits(request, extension)?;
        if let Request::FeatureLevelSet(level @ ..=FEATURE_LEVEL) = request {
            return Ok(self.raise_level(*level, cluster_millis));
        }
        let origin = if command.header.is_some() { Origin::Client } else { Origin::Member };
        self.execute(request, extension, origin, command.is_atomic)
    }

    pub(super) fn check_limits(&self, request: &Request, extension: Option<&Extension>) -> Result<(), ApiError> {
        let live_keys = |range: &KeyRange| self.state.store.known_and_live_keys(range).1;
        // The size of stored values is checked later, when they are read.
        check_work(request, &Sizes { keys_in: &live_keys, value_bytes: &|_| 0 })?;
        if let Some(lease) = extension.and_then(|extension| extension.required) {
            self.state.lessor.check_owner(lease)?;
        }
        // Store sizes differ between members, but a command must have the same outcome on all of them. `service`
        // therefore checks the size on its own member, and raises the alarm through the log.
        if self.state.alarms.is_raised(AlarmType::Nospace) && growth_bytes(request) > 0 {
            return Err(ApiError::NoSpace);
        }
        Ok(())
    }

    fn raise_level(&self, level: u64, cluster_millis: u64) -> Applied {
        let ReplicatedState { store, members, .. } = &self.state;
        if level >= Feature::ClusterTime.level() && !members.allows(Feature::ClusterTime) {
            self.state.start_cluster_time(cluster_millis);
        }
        store.stage(vec![members.raise_feature_level(level)]);
        Applied::FeatureLevel
    }

    fn execute(
        &mut self,
        request: &Request,
        extension: Option<&Extension>,
        origin: Origin,
        is_atomic: bool,
    ) -> Result<Applied, Failure> {
        let state = &self.state;
        match request {
            Request::Put(request) => self.put(request, extension),
            Request::DeleteRange(request) if !request.prev_kv && is_atomic => {
                Ok(Applied::DeleteRange { response: self.delete_all(request)?, memory: None, is_done: true })
            }
            Request::DeleteRange(request) => self.delete_range(request),
            Request::Txn(request) => {
                let (response, finished) = self.execute_txn(request, extension)?;
                Ok(Applied::Txn(response, self.publish_and_reserve(finished)?))
            }
            Request::Compaction(request) => self.compact(*request),
            Request::LeaseGrant(request) => self.lease_grant(*request),
            Request::LeaseRevoke(request) => self.lease_revoke(*request, is_atomic),
            Request::Alarm(request) => {
                let (alarms, writes) = state.alarms.execute(*request, origin)?;
                state.store.stage(writes);
                Ok(Applied::Alarm(AlarmResponse { header: header(state.store.revision()), alarms }))
            }
            Request::MemberAdd(member) => Ok(cluster::add_member(state, member)?),
            Request::MemberUpdate(request) => Ok(cluster::update_member(state, request)?),
            Request::MemberRemove(request) => Ok(cluster::remove_member(state, *request)?),
            Request::QuotaSet(request) => Ok(prefix_quotas::set(state, request)?),
            Request::PageKeySet(request) => Ok(cluster::set_page_key(state, request)?),
            Request::ClusterMemberAttrSet(request) => Ok(cluster::set_attributes(state, request)?),
            Request::DowngradeInfoSet(request) => Ok(cluster::set_downgrade(state, request)?),
            Request::LeaseCheckpoint(request) if state.members.allows(Feature::ClusterTime) => {
                let renewals = request.checkpoints.iter().filter_map(|renewal| state.lessor.record_renewal(renewal.id));
                state.store.stage(renewals.collect());
                Ok(Applied::LeaseCheckpoint)
            }
            // A level that this release knows does not get here, and queries do not go through the log.
            Request::FeatureLevelSet(_) | Request::LeaseCheckpoint(_) | Request::Range(_) => {
                Err(Failure::Fatal(FatalCause::UnknownCommand))
            }
            _ => {
                let applied = auth::change(state, request)?;
                self.metrics.set_auth_revision(state);
                Ok(applied)
            }
        }
    }

    pub(super) fn put(&mut self, request: &PutRequest, extension: Option<&Extension>) -> Result<Applied, Failure> {
        let mut execution = Execution::begin_limited(&self.state, self.is_awaited).with_extension(extension);
        let response = execution.put(request)?;
        execution.check_quotas(&self.state, self.current_time)?;
        self.grant_leases(&execution.take_leases(true)?)?;
        let finished = execution.finish();
        Ok(Applied::Put(response, self.publish_and_reserve(finished)?))
    }

    /// Deletes a range of any size in one revision.
    pub(super) fn delete_all(&mut self, request: &DeleteRangeRequest) -> Result<DeleteRangeResponse, Failure> {
        let mut write = self.state.store.write();
        let deleted = write.delete_range(&range_of_delete(request))?;
        let response = DeleteRangeResponse { header: header(write.revision()), deleted, prev_kvs: Vec::new() };
        let changes = write.end();
        self.publish(changes);
        Ok(response)
    }

    /// Deletes a range within the limits of one command. A range with many keys takes several commands, unless the
    /// client asks for the deleted pairs.
    fn delete_range(&mut self, request: &DeleteRangeRequest) -> Result<Applied, Failure> {
        let range = range_of_delete(request);
        let (range, is_done) = if request.prev_kv { (range, true) } else { deletable_range(&self.state.store, range)? };
        let mut execution = Execution::begin(&self.state.store, &self.state.lessor, self.is_awaited);
        let response = execution.delete_range(&range, request.prev_kv)?;
        let finished = execution.finish();
        Ok(Applied::DeleteRange { response, memory: self.publish_and_reserve(finished)?, is_done })
    }

    /// Executes a txn. The caller must publish its changes.
    pub(super) fn execute_txn(
        &mut self,
        request: &TxnRequest,
        extension: Option<&Extension>,
    ) -> Result<(TxnResponse, Finished), Failure> {
        let copier = Copier::of(&self.state, self.identity.as_ref(), request);
        let mut execution =
            Execution::begin_limited(&self.state, self.is_awaited).with_extension(extension).with_copier(copier);
        let (response, operations) = execution.txn(&self.state.store, request)?;
        execution.check_quotas(&self.state, self.current_time)?;
        self.grant_leases(&execution.take_leases(response.succeeded)?)?;
        let finished = execution.finish();
        self.metrics.count_txn(operations);
        Ok((response, finished))
    }

    /// Creates or takes over the leases of a command, as its last step that can fail. The backup must have them before
    /// the revision of the command, because a restore can end at that revision.
    fn grant_leases(&self, leases: &[NewLease]) -> Result<(), ApiError> {
        if leases.is_empty() {
            return Ok(());
        }
        let (writes, added_ttls) = self.state.lessor.grant_bound(leases)?;
        self.state.store.stage(writes);
        if self.is_awaited {
            self.metrics.count_grants(&added_ttls);
        }
        Ok(())
    }

    fn compact(&self, request: CompactionRequest) -> Result<Applied, Failure> {
        let (sender, finished) = oneshot::channel();
        let on_finished: Callback = Box::new(move |result| {
            let result = result.map(drop).map_err(|error| ApiError::DataLoss(format!("compaction failed: {error}")));
            // Fails if no client waits for the result.
            let _ = sender.send(result);
        });
        self.state.store.compact(request.revision, request.physical.then_some(on_finished))?;
        let response = CompactionResponse { header: header(self.state.store.revision()) };
        Ok(Applied::Compaction { response, finished: request.physical.then_some(finished) })
    }

    fn lease_grant(&self, request: LeaseGrantRequest) -> Result<Applied, Failure> {
        // `service` chooses the ID before it proposes the command, because all members must use the same one.
        if request.id == 0 {
            return Err(ApiError::Internal("a lease needs an id before it is proposed".into()).into());
        }
        let (ttl, write) = self.state.lessor.grant(request.id, request.ttl)?;
        self.state.store.stage(vec![write]);
        let header = header(self.state.store.revision());
        Ok(Applied::LeaseGrant(LeaseGrantResponse { header, id: request.id, ttl, error: String::new() }))
    }

    /// Deletes the keys of a lease in key order, and then the lease. Unless the command is atomic, a lease with many
    /// keys takes several commands.
    fn lease_revoke(&mut self, request: LeaseRevokeRequest, is_atomic: bool) -> Result<Applied, Failure> {
        let (keys_max, bytes_max) =
            if is_atomic { (usize::MAX, usize::MAX) } else { (DELETED_KEYS_MAX as usize, DELETED_BYTES_MAX as usize) };
        let (keys, is_done) = self.state.lessor.first_keys(request.id, keys_max, bytes_max)?;
        let mut write = self.state.store.write();
        for key in keys {
            write.delete_range(&KeyRange::Single(key))?;
        }
        let changes = write.end();
        if !is_done {
            self.publish(changes);
            self.state.lessor.expire(request.id);
            return Ok(Applied::LeaseRevoke(None));
        }
        self.state.store.stage(vec![self.state.lessor.revoke(request.id)?]);
        self.publish(changes);
        Ok(Applied::LeaseRevoke(Some(LeaseRevokeResponse { header: header(self.state.store.revision()) })))
    }

    /// Publishes the changes of a command, and reserves memory for a large response. Fails if the responses that
    /// clients have not received yet take too much memory.
    pub(super) fn publish_and_reserve(
        &mut self,
        (changes, response_bytes): Finished,
    ) -> Result<Option<Reservation>, ApiError> {
        self.publish(changes);
        if !self.is_awaited || response_bytes.is_some_and(|bytes| bytes < SMALL_WRITE_RESPONSE_BYTES) {
            return Ok(None);
        }
        let dropped = || ApiError::AnswerDropped { revision: self.state.store.revision() };
        let response_bytes = response_bytes.ok_or_else(dropped)?;
        let (reservation, total_bytes) = self.response_bytes.reserve(response_bytes);
        let bytes_max = RESPONSES_BYTES_MAX.min(self.state.store.memory().shares().requests());
        if total_bytes > bytes_max.max(response_bytes) {
            return Err(dropped());
        }
        Ok(Some(reservation))
    }

    /// Attaches the changed keys to their new leases, ends the bound leases that have no key left, and passes the
    /// changes to the watch hub.
    fn publish(&mut self, changes: Option<ChangeSet>) {
        let Some(changes) = changes else { return };
        attach_keys(&self.state.lessor, &changes);
        // A restored store has bound leases before it has a level, and its members may run an earlier release.
        let ended = self.state.lessor.remove_emptied(self.state.members.allows(Feature::Extensions));
        if !ended.is_empty() {
            if self.is_awaited {
                self.metrics.count_emptied(ended.len());
            }
            self.state.store.stage(ended);
        }
        let began = self.time.now();
        self.state.hub.notify(changes);
        self.notify_time += self.time.now().saturating_sub(began);
    }
}
