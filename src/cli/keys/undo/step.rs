//! One step of a plan.

use bytes::Bytes;

/// Effect of a step on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Update,
    Delete,
    Skip,
}

impl Action {
    /// All actions, in the order of their numbers.
    pub(super) const ALL: [Action; 4] = [Action::Create, Action::Update, Action::Delete, Action::Skip];

    pub(super) fn name(self) -> &'static str {
        match self {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::Skip => "skip",
        }
    }
}

/// Reason why a key belongs to a running program, so that a plan skips it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InUse {
    /// The step would take the key from its lease.
    Lease,
    /// The step would release, change or acquire a lock.
    Lock,
}

/// The planned change of one key.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) lease: i64,
    /// Lease of the key before the step.
    pub(super) previous_lease: i64,
    /// Revision of the key in the plan, or 0 if it does not exist. The write requires that it is unchanged.
    pub(super) revision: i64,
    /// True if the key has a lease in the source, and that lease no longer exists.
    pub(super) has_ended_lease: bool,
    pub(super) in_use: Option<InUse>,
    /// True if the step makes the folder smaller. These steps come first, so that the others fit into its quota.
    pub(super) frees_space: bool,
}

impl Step {
    /// Returns an upper limit for the size of the step, in a request and in memory.
    pub(super) fn bytes(&self) -> usize {
        // A request names the key in the condition and in the write.
        2 * self.key.len() + self.value.len() + size_of::<Step>()
    }
}
