//! Executes the steps of following an etcd.
//!
//! Each step names the state for which it was prepared, and is refused in any other. A step of a former leader, or one
//! that is proposed twice, therefore does no harm.

use super::{Failure, FatalCause, ReplicatedState, attach_keys};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{
            CopyStart, FollowRequest, ImportedChanges, ImportedLeases, ImportedUsers, command::Request,
            follow_request::Step,
        },
    },
    store::{
        lease::PLACEHOLDER_TTL_SECS,
        members::{Feature, Following, VerifiedHash},
        mvcc::LogPosition,
    },
};

/// Returns true if a command concerns only this cluster, and not the data of a followed etcd.
pub(crate) fn is_local(request: &Request) -> bool {
    matches!(
        request,
        Request::Alarm(_)
            | Request::Authenticate(_)
            | Request::ClusterMemberAttrSet(_)
            | Request::DowngradeInfoSet(_)
            | Request::MemberAdd(_)
            | Request::MemberRemove(_)
            | Request::MemberUpdate(_)
            | Request::PageKeySet(_)
            | Request::FeatureLevelSet(_)
            | Request::Follow(_)
    )
}

/// Returns the error for a call that cannot work while the cluster follows. `why` says what to do.
pub(crate) fn refused_while_following(why: &str) -> ApiError {
    ApiError::MembershipRefused(format!("etcdserver: this cluster follows an etcd: {why}"))
}

/// Returns the number of keys or leases that a step changes.
pub(super) fn keys_of(request: &FollowRequest) -> u64 {
    match &request.step {
        Some(Step::Changes(imported)) => imported.changes.len() as u64,
        Some(Step::Leases(leases)) => (leases.granted.len() + leases.ended.len()) as u64,
        _ => 0,
    }
}

/// Executes a step. For a `Hold`, `began_index` is the log index after which its command began.
pub(super) fn execute(
    state: &ReplicatedState,
    position: LogPosition,
    began_index: Option<u64>,
    request: &FollowRequest,
) -> Result<(), Failure> {
    let step = request.step.as_ref().ok_or(Failure::Fatal(FatalCause::UnknownCommand))?;
    let ReplicatedState { store, members, lessor, .. } = state;
    let before = members.follow.get();
    let mut record = match (&before, step) {
        (Some(record), _) => record.clone(),
        (None, Step::StartCopy(start)) if may_begin(state) => Following {
            source_cluster_id: start.source_cluster_id,
            freeze_base: start.freeze_base,
            ..Following::default()
        },
        (None, _) => return Err(outdated()),
    };
    let (is_copying, is_held) = (record.gaps_below.is_some(), record.held_in_term.is_some());
    match step {
        Step::Release(attempt) if *attempt == record.attempt => {
            members.follow.record_release(position.index);
            record.release();
        }
        Step::Thawed(attempt) if *attempt == record.attempt && !is_held => record.must_thaw = false,
        _ if record.stop_reason.is_some() => return Err(outdated()),
        Step::StartCopy(start) if start.source_cluster_id == record.source_cluster_id => {
            start_copy(state, &mut record, start);
        }
        Step::Changes(imported) if imported.is_copy == is_copying => import_changes(state, imported)?,
        Step::EndCopy(end) if is_copying && store.revision().max(end.compact_revision) == end.revision => {
            store.skip_to(end.revision);
            if end.compact_revision > store.compact_revision() {
                store.compact(end.compact_revision, None)?;
            }
        }
        Step::EqualHash(equal)
            if equal.completes_copy == is_copying && record.gaps_below <= Some(store.compact_revision()) =>
        {
            record.equal_hash = Some(VerifiedHash { revision: equal.revision, hash: equal.hash, millis: equal.millis });
            if record.gaps_below.take().is_some() {
                store.set_gaps_below(None);
                state.hub.skip_to(store.revision());
            }
        }
        Step::Compact(revision) if !is_copying => store.compact(*revision, None)?,
        Step::Users(users) => import_users(state, &mut record, users),
        Step::Leases(leases) => import_leases(state, leases),
        Step::Hold(attempt) if attempt.checked_sub(1) == Some(record.attempt) && !is_copying && !is_held => {
            members.follow.record_hold(began_index);
            // The alarm of an earlier attempt may stay: this attempt ends with a takeover, or with a thaw of both.
            record = Following { attempt: *attempt, held_in_term: Some(position.term), must_thaw: false, ..record };
        }
        Step::TakeOver(end) if is_held && end.attempt == record.attempt && end.revision == store.revision() => {
            // Clients have renewed the leases on etcd, so the countdowns here are meaningless.
            lessor.restart_countdowns();
            store.stage(Vec::from_iter(lessor.start_checkpoints()));
            store.stage(members.follow.take_over(end.revision));
            return Ok(());
        }
        Step::Stop(reason) => {
            record.release();
            record.stop_reason = Some(reason.clone());
        }
        _ => return Err(outdated()),
    }
    if before.as_ref() == Some(&record) {
        members.follow.notify();
    } else {
        store.stage(vec![members.follow.set(record)]);
    }
    Ok(())
}

/// Returns true if the cluster has no data of its own, and has never followed.
fn may_begin(state: &ReplicatedState) -> bool {
    state.members.allows(Feature::Following) && state.is_empty() && !state.members.follow.has_taken_over()
}

impl ReplicatedState {
    /// Returns false if `--follow` would mix the data of two stores.
    pub(crate) fn can_follow(&self) -> bool {
        // In this order, because the first copy may begin, and the takeover end, at any time.
        self.is_empty() || self.members.follow.is_active() || self.members.follow.has_taken_over()
    }

    /// Returns true if no client has changed a key, a user or a role.
    pub(crate) fn is_empty(&self) -> bool {
        self.store.revision() == 1 && self.auth.user_names().is_empty() && self.auth.role_names().is_empty()
    }
}

fn outdated() -> Failure {
    refused_while_following("its state has changed in the meantime, try again").into()
}

fn start_copy(state: &ReplicatedState, record: &mut Following, start: &CopyStart) {
    record.release();
    record.copies += 1;
    // The history comes from etcd, which keeps it.
    if state.members.compacts_by_default() {
        state.store.stage(vec![state.members.set_compacts_by_default(false)]);
    }
    record.gaps_below = record.gaps_below.max(Some(start.compact_revision));
    state.store.set_gaps_below(record.gaps_below);
    // The permissions come before the data, and the new generation fails the reads in progress.
    if let Some(users) = &start.users {
        import_users(state, record, users);
    }
}

fn import_users(state: &ReplicatedState, record: &mut Following, users: &ImportedUsers) {
    // An earlier release names the revision of the copy when it enables authentication by itself.
    let is_own = !users.has_passwords
        && users.is_enabled
        && !state.auth.is_enabled()
        && users.auth_revision == state.auth.revision();
    if users.auth_revision > 0 && !is_own {
        state.store.stage(vec![state.members.follow.set_source_auth_revision(users.auth_revision)]);
    }
    state.store.stage(state.auth.import(users));
    record.password_revision = users.has_passwords.then_some(users.auth_revision);
}

fn import_changes(state: &ReplicatedState, imported: &ImportedChanges) -> Result<(), Failure> {
    let ReplicatedState { store, lessor, hub, .. } = state;
    if imported.after_revision != store.revision() {
        return Err(outdated());
    }
    if !store.accepts(&imported.changes, imported.is_copy) {
        return Err(ApiError::Malformed("etcd has sent invalid changes".into()).into());
    }
    if imported.is_copy {
        // The time of the copy is not the time of these revisions.
        store.set_stamp(None);
        store.skip_to(store.revision());
    }
    // A grant has no event, so a key may name its lease first.
    for lease in imported.changes.iter().filter_map(|change| Some(change.kv.as_ref()?.lease)) {
        if lease != 0 && !lessor.contains(lease) {
            store.stage(vec![lessor.import(lease, PLACEHOLDER_TTL_SECS)]);
        }
    }
    for revision in imported.changes.chunk_by(|a, b| a.main == b.main) {
        let Some(changes) = store.import(revision)? else { continue };
        attach_keys(lessor, &changes);
        if !imported.is_copy {
            hub.notify(changes);
        }
    }
    if imported.is_copy {
        store.set_gaps_below(state.members.follow.gaps_below());
    }
    Ok(())
}

fn import_leases(ReplicatedState { store, lessor, .. }: &ReplicatedState, leases: &ImportedLeases) {
    let granted = leases.granted.iter().filter(|lease| lease.id != 0).map(|lease| lessor.import(lease.id, lease.ttl));
    // A lease with keys stays until their deletion has arrived.
    let ended = leases.ended.iter().filter(|id| lessor.key_count(**id) == 0).filter_map(|id| lessor.revoke(*id).ok());
    store.stage(granted.chain(ended).collect());
}
