//! The gate: the only way from a request or a background task to the store and the log.
//!
//! No `match` here has a default arm, so a new mode, kind of work or command does not compile until it is decided.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use tokio::time::timeout;

use super::{Core, Mode};
use crate::{
    base::{
        error::ApiError,
        proto::revgatepb::{command::Request, follow_request::Step},
    },
    store::apply::{ReplicatedState, refused_while_following},
};

/// Longest time that a request waits for the comparison after a start, in election timeouts.
const COMPARISON_ELECTION_TIMEOUTS: u32 = 4;

/// A kind of request or background task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkKind {
    /// A check of a client's credentials.
    Identify,
    Login,
    /// A serializable read of keys.
    StaleRead,
    /// A linearizable read of keys, leases or quotas.
    Read,
    ReadUsers,
    /// The creation of a watch.
    Watch,
    /// A delivery to an open watch.
    Deliver,
    /// A client's change of keys or leases.
    Write,
    /// The renewal of a lease, which the leader or etcd executes.
    Renew,
    /// The removal of a lock that its client has abandoned.
    CleanUp,
    /// A decision that follows from the leader's timers: the countdown of leases, and automatic compaction.
    Expire,
    ChangeUsers,
    ChangeQuotas,
    Membership,
    /// The admission of an empty member, which will get this member's data.
    Join,
    Hash,
    Snapshot,
    Defragment,
    /// An upload to the continuous backup.
    BackUp,
    /// A step that copies from a followed etcd.
    Import,
    /// A step that freezes a followed etcd, or takes over from it.
    TakeOver,
    /// A command that depends on no key: an alarm, the feature level, or the end of a freeze.
    Control,
    /// A scrub, a comparison, or the probe for liveness.
    Verify,
}

enum Decision {
    Allow,
    /// The work waits for the next mode.
    Wait,
    Refuse(ApiError),
}

impl WorkKind {
    /// Returns the kind of a command.
    pub(crate) fn of(request: &Request) -> WorkKind {
        use Request::*;
        match request {
            Range(_) => WorkKind::Read,
            Put(_) | DeleteRange(_) | Txn(_) | Compaction(_) | LeaseGrant(_) | LeaseRevoke(_) => WorkKind::Write,
            LeaseCheckpoint(_) => WorkKind::Expire,
            Authenticate(_) => WorkKind::Login,
            AuthUserGet(_) | AuthUserList(_) | AuthRoleGet(_) | AuthRoleList(_) => WorkKind::ReadUsers,
            AuthEnable(_) | AuthDisable(_) | AuthUserAdd(_) | AuthUserDelete(_) | AuthRoleAdd(_) => {
                WorkKind::ChangeUsers
            }
            AuthUserChangePassword(_) | AuthUserGrantRole(_) | AuthUserRevokeRole(_) => WorkKind::ChangeUsers,
            AuthRoleDelete(_) | AuthRoleGrantPermission(_) | AuthRoleRevokePermission(_) => WorkKind::ChangeUsers,
            QuotaSet(_) => WorkKind::ChangeQuotas,
            MemberAdd(_) | MemberUpdate(_) | MemberRemove(_) | ClusterMemberAttrSet(_) => WorkKind::Membership,
            Alarm(_) | FeatureLevelSet(_) | PageKeySet(_) | DowngradeInfoSet(_) => WorkKind::Control,
            Follow(follow) => match follow.step {
                Some(Step::Hold(_) | Step::TakeOver(_)) => WorkKind::TakeOver,
                Some(Step::Release(_) | Step::Thawed(_)) => WorkKind::Control,
                Some(Step::StartCopy(_) | Step::Changes(_) | Step::EndCopy(_) | Step::EqualHash(_)) => WorkKind::Import,
                Some(Step::Compact(_) | Step::Users(_) | Step::Leases(_) | Step::Stop(_)) | None => WorkKind::Import,
            },
        }
    }
}

impl Core {
    fn decide(&self, mode: Mode, work: WorkKind) -> Decision {
        use self::{Decision::*, Mode::*, WorkKind::*};
        let following = |advice: &str| Refuse(refused_while_following(advice));
        match mode {
            Serving => match work {
                Import | TakeOver => Refuse(ApiError::MembershipRefused("this cluster follows no etcd".into())),
                Identify | Login | StaleRead | Read | ReadUsers | Watch | Deliver | Write | Renew | CleanUp
                | Expire | ChangeUsers | ChangeQuotas | Membership | Join | Hash | Snapshot | Defragment | BackUp
                | Control | Verify => Allow,
            },
            Comparing => match work {
                // A cluster that has lost its quorum never leaves this mode, and operators must be able to save its data.
                Identify | StaleRead | Watch | Deliver | Renew | Hash | Snapshot | Defragment | Control | Verify => {
                    Allow
                }
                Login | Read | ReadUsers | Write | CleanUp | Expire | ChangeUsers | ChangeQuotas | Membership
                | Join | BackUp | Import | TakeOver => Wait,
            },
            AwaitingCopy | Copying => match work {
                // Without etcd's users, every client would pass.
                Identify | Login | ReadUsers if mode == AwaitingCopy => Refuse(ApiError::NoLeader),
                // A watch that has missed changes ends as compacted, which tells its client to list again.
                Deliver => Allow,
                Identify | Login | ReadUsers | Membership | Join | Defragment | Import | Control | Verify => Allow,
                StaleRead | Read | Watch | Write | Renew | CleanUp | Expire | ChangeUsers | ChangeQuotas | Hash
                | Snapshot | BackUp | TakeOver => Refuse(ApiError::NoLeader),
            },
            Following | ReadOnly => match work {
                Write | Renew | CleanUp if mode == ReadOnly => {
                    following("--follow-read-only refuses writes, send them to etcd")
                }
                TakeOver if mode == ReadOnly => {
                    following("--follow-read-only never freezes etcd, restart all members without it")
                }
                ChangeUsers => following("change users and roles on etcd, they are copied from there"),
                ChangeQuotas => following("etcd decides on writes, so set quotas after revgate migrate finish"),
                Expire => following("leases and history expire there"),
                Identify | Login | StaleRead | Read | ReadUsers | Watch | Deliver | Write | Renew | CleanUp
                | Membership | Join | Hash | Snapshot | Defragment | BackUp | Import | TakeOver | Control | Verify => {
                    Allow
                }
            },
            Unlinked | Detached => match work {
                // The log still brings etcd's changes.
                Watch | Deliver if mode == Unlinked => Allow,
                Identify | Login | StaleRead | ReadUsers | Membership | Join | Hash | Snapshot | Defragment
                | BackUp | Control | Verify => Allow,
                Read | Watch | Deliver | Write | Renew | CleanUp | Expire | ChangeUsers | ChangeQuotas | Import
                | TakeOver => following(&self.cause(mode)),
            },
            Suspended => match work {
                // The next start might lack these changes.
                Write | Expire | ChangeUsers | ChangeQuotas | Join | Defragment | TakeOver => Wait,
                // The open files are intact, and a snapshot may be the last way to save them.
                Identify | Login | StaleRead | Read | ReadUsers | Watch | Deliver | Renew | CleanUp | Membership
                | Hash | Snapshot | BackUp | Import | Control | Verify => self.decide(self.mode_with_files(), work),
            },
            Quarantined => match work {
                // Operators need these to find and remove the member that differs.
                Identify | Login | Membership | Hash | Control | Verify => Allow,
                // These depend on no data of this member, and a refusal would cost a client its lease or block a lock.
                Renew | CleanUp => Allow,
                // Clients of etcd give up a watch after `Corrupt`, but resume it on another member after this error.
                Deliver => Refuse(ApiError::Stopped),
                StaleRead | Read | ReadUsers | Watch | Write | Expire | ChangeUsers | ChangeQuotas | Join
                | Snapshot | Defragment | BackUp | Import | TakeOver => Refuse(ApiError::Corrupt),
            },
            // The reports that explain the failure need the caller's identity.
            Failed if work == Identify => Allow,
            Failed => Refuse(ApiError::Stopped),
        }
    }

    /// Returns the state if the mode allows the work now. Long work asks again before it hands out a result.
    pub(crate) fn admit(&self, work: WorkKind) -> Result<&ReplicatedState, ApiError> {
        match self.decide(self.mode(), work) {
            Decision::Allow => Ok(&self.state),
            Decision::Wait => Err(ApiError::TimeoutWaitApplied),
            Decision::Refuse(error) => Err(error),
        }
    }

    /// Like [`Core::admit`], but waits for a mode that is about to change.
    pub(crate) async fn enter(&self, work: WorkKind) -> Result<&ReplicatedState, ApiError> {
        match self.admit(work) {
            // Boxed to keep the future of a request small.
            Err(_) => Box::pin(self.wait_and_admit(work)).await,
            admitted => admitted,
        }
    }

    async fn wait_and_admit(&self, work: WorkKind) -> Result<&ReplicatedState, ApiError> {
        let mode = self.mode();
        if let Decision::Wait = self.decide(mode, work) {
            self.consensus.catch_up().await?;
            let mut modes = self.modes.published.subscribe();
            let changed = modes.wait_for(|published| *published != Some(mode));
            drop(timeout(COMPARISON_ELECTION_TIMEOUTS * self.settings.election_timeout, changed).await);
        } else if self.members.follow.is_active() && self.consensus.status().leader != 0 {
            // Another member may have acknowledged a takeover.
            drop(self.consensus.ensure_linearizable().await);
        }
        self.admit(work)
    }

    /// Like [`Core::enter`], but also waits until this member has applied all entries that its cluster has acknowledged.
    pub(crate) async fn confirm(&self, work: WorkKind) -> Result<&ReplicatedState, ApiError> {
        self.enter(work).await?;
        self.consensus.ensure_linearizable().await?;
        self.admit(work)
    }
}
