//! The replicated state machine, which applies committed commands in log order.
//!
//! Apply is deterministic: the outcome of a command depends only on the log entries before it. Every command has an
//! outcome, and a refused command changes nothing. All effects of a log entry, and its position, reach the backend file
//! in one commit.
//!
//! If the state can no longer be read or written, or a command is unknown, apply fails with [`ApplyFatal`]. The member
//! must stop then, because it would diverge from its peers. Apply never waits for the disk.

mod addition;
mod alarms;
mod applier;
mod auth;
mod beginning;
mod cluster;
mod compare;
mod copy;
mod deletion;
mod demand;
#[cfg(test)]
pub(crate) mod fixture;
mod follow;
mod invariants;
mod limits;
mod metrics;
mod permissions;
mod prefix_quotas;
mod quota;
mod receipt;
mod recorded;
mod reservation;
mod snapshot;
#[cfg(test)]
mod tests;
mod txn;
pub(crate) mod validate;
mod view;

use std::sync::Arc;

use thiserror::Error;
use tokio::sync::oneshot;

pub(crate) use self::{
    addition::sum,
    beginning::EntryFacts,
    deletion::Deletion,
    follow::{is_local, refused_while_following},
    limits::estimate_work,
    prefix_quotas::{possible_puts, predict_violation},
};
pub(crate) use self::{
    alarms::Alarms,
    applier::Applier,
    limits::{DELETED_KEYS_MAX, Work},
    permissions::{authorize_command, authorize_lease_read, authorize_lease_write, authorize_range, authorize_txn},
    quota::growth_bytes,
    recorded::Recorded,
    reservation::{Reservation, ReservedBytes},
    snapshot::SnapshotRecords,
    txn::evaluate_read_only,
    view::range_query,
};
use crate::{
    base::{error::ApiError, proto::etcdserverpb as pb, sync::Mutex},
    store::{
        auth::AuthStore,
        idempotency::IdempotencyTable,
        lease::Lessor,
        members::{Member, Members},
        mvcc::{ChangeSet, MvccError, Store},
        watch::Hub,
    },
};

/// A put of this key panics.
#[cfg(test)]
pub(crate) const PANICKING_KEY: &str = "panic-in-apply";

/// Outcome of a command that was not refused. Headers contain only the revision; `service` fills in the rest.
#[derive(Debug)]
pub(crate) enum Applied {
    /// A put, with the memory reserved for a large response. Keep the reservation until the client has received the
    /// response.
    Put(pb::PutResponse, Option<Reservation>),
    /// A txn, with the memory reserved for a large response.
    Txn(pb::TxnResponse, Option<Reservation>),
    /// A delete.
    DeleteRange {
        /// The response.
        response: pb::DeleteRangeResponse,
        /// Memory reserved for a large response.
        memory: Option<Reservation>,
        /// False if the range has more keys than one command may delete. The rest takes another command.
        is_done: bool,
    },
    /// A write with an idempotency key, with the memory reserved for a large response.
    Recorded(Recorded, Option<Reservation>),
    /// A compaction. It takes effect for readers at once, while the physical part continues in the background.
    Compaction {
        /// The response.
        response: pb::CompactionResponse,
        /// Receives the result of the physical part, if the request asked for it.
        finished: Option<oneshot::Receiver<Result<(), ApiError>>>,
    },
    /// A new lease.
    LeaseGrant(pb::LeaseGrantResponse),
    /// A revoked lease. `None` if it has more keys than one command may delete: the lease and the other keys still
    /// exist.
    LeaseRevoke(Option<pb::LeaseRevokeResponse>),
    /// Renewals of leases were recorded, or only the cluster time.
    LeaseCheckpoint,
    /// Alarms that were listed, raised or disarmed.
    Alarm(pb::AlarmResponse),
    /// A membership change, with all members after it, ordered by ID.
    Members(Vec<Member>),
    /// A downgrade that was started or canceled.
    Downgrade,
    /// The feature level of the cluster was raised, or a step of following an etcd was applied.
    FeatureLevel,
    /// The key for page tokens was set, or it already existed.
    PageKey,
    /// An authenticated user, with its new token.
    Authenticated(pb::AuthenticateResponse),
    /// A change of users, roles or quotas.
    AuthChanged(Option<pb::ResponseHeader>),
}

/// The replicated state, and the hub that publishes its changes. Clones share both.
#[derive(Clone, Debug)]
pub(crate) struct ReplicatedState {
    /// The keys and their history.
    pub(crate) store: Store,
    /// The leases.
    pub(crate) lessor: Arc<Lessor>,
    /// The results of recent writes with an idempotency key.
    pub(crate) idempotency: Arc<Mutex<IdempotencyTable>>,
    /// The members.
    pub(crate) members: Arc<Members>,
    /// The alarms.
    pub(crate) alarms: Arc<Alarms>,
    /// Users and roles.
    pub(crate) auth: Arc<AuthStore>,
    /// The hub that delivers changes to watches.
    pub(crate) hub: Hub,
}

/// Returns true if no client has ever stored a key, a user, a role or a quota. A member may create root by itself.
pub(crate) fn is_unused(store: &Store, auth: &AuthStore, members: &Members, creates_root: bool) -> bool {
    let mut names = auth.user_names().into_iter().chain(auth.role_names());
    let has_users = names.any(|name| name != crate::store::auth::ROOT || !creates_root);
    store.revision() <= 1 && !has_users && !members.quotas.is_active()
}

/// A fatal error: the member cannot apply a committed entry, and must stop.
#[derive(Clone, Debug, Error)]
#[error("applying log entry {index} failed: {source}")]
pub(crate) struct ApplyFatal {
    /// Index of the log entry. None of its effects are in the backend file.
    pub(crate) index: u64,
    /// The cause.
    #[source]
    pub(crate) source: FatalCause,
}

/// Cause of an [`ApplyFatal`].
#[derive(Clone, Debug, Error)]
pub(crate) enum FatalCause {
    /// The state can no longer be read or written.
    #[error(transparent)]
    Store(#[from] MvccError),
    /// This version cannot execute the command, but other members may have executed it.
    #[error("the command is unknown. It comes from a newer version of revgate: install that version again")]
    UnknownCommand,
}

/// Failure of a command that was not applied.
#[derive(Debug)]
enum Failure {
    /// The command is refused, which is a regular outcome.
    Refused(ApiError),
    /// The state machine cannot continue.
    Fatal(FatalCause),
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Failure {
        Failure::Refused(error)
    }
}

impl From<MvccError> for Failure {
    fn from(error: MvccError) -> Failure {
        match error {
            MvccError::Compacted { .. } => Failure::Refused(ApiError::Compacted),
            MvccError::Future { .. } => Failure::Refused(ApiError::FutureRevision),
            MvccError::RevisionsUsedUp | MvccError::TooLargeToSort { .. } => {
                Failure::Refused(ApiError::LimitExceeded(error.to_string()))
            }
            fatal => Failure::Fatal(fatal.into()),
        }
    }
}

/// Returns a header that contains only the revision.
fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..Default::default() })
}

/// Attaches changed keys to their new leases.
fn attach_keys(lessor: &Lessor, changes: &ChangeSet) {
    for change in changes.changes.iter() {
        // A key in a file that was edited by hand can name an unknown lease. Such a key belongs to no lease.
        if change.tombstone || lessor.attach(&change.kv.key, change.kv.lease).is_err() {
            lessor.detach(&change.kv.key);
        }
    }
}
