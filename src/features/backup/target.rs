//! The state that a command asks for, and the changes that belong to it.

use std::fmt;

use super::Object;
use crate::{
    base::input::format_time,
    store::mvcc::{Position, Window},
};

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    Newest,
    /// The state just before the next revision.
    Revision(i64),
    /// The state at a time, in milliseconds since the Unix epoch.
    Time(u64),
    Exact(ExactState),
}

/// The result of a restore. A revision alone leaves the leases, users and roles open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExactState {
    pub(crate) revision: i64,
    /// Log indexes of the snapshot, and of the last change of the tables.
    pub(crate) snapshot_index: u64,
    pub(crate) index: u64,
    /// A part of the digest of the tables.
    pub(crate) sum: u32,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Target::Newest => f.write_str("the newest state"),
            Target::Revision(revision) => write!(f, "revision {revision}"),
            Target::Time(millis) => write!(f, "the state at {}", format_time(*millis)),
            Target::Exact(state) => write!(f, "the given state of revision {}", state.revision),
        }
    }
}

/// A target in one timeline.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    pub(super) target: Target,
    pub(super) window: Window,
}

impl Cut {
    pub(super) fn new(target: Target) -> Cut {
        Cut { target, window: Window::ALL }
    }

    /// Returns true if a revision with this time is later than the target.
    pub(super) fn excludes(self, Position { revision, millis, .. }: Position) -> bool {
        match self.target {
            Target::Newest => false,
            Target::Revision(target) | Target::Exact(ExactState { revision: target, .. }) => revision > target,
            Target::Time(target) => revision > self.window.last || (revision > self.window.after && millis > target),
        }
    }

    /// Like [`Cut::excludes`], for a change of the tables that follows the revision.
    pub(super) fn excludes_tables(self, change: Position) -> bool {
        self.excludes(change)
            || match self.target {
                Target::Time(target) => change.revision >= self.window.after && change.millis > target,
                Target::Exact(state) => change.index > state.index,
                Target::Newest | Target::Revision(_) => false,
            }
    }

    /// Returns true if a snapshot may contain changes after the target.
    pub(super) fn precedes(self, snapshot: &Object) -> bool {
        self.excludes_tables(Position { millis: snapshot.created_millis, ..snapshot.to })
    }
}

/// Formats a revision with its time.
pub(super) fn shown(Position { revision, millis, .. }: Position) -> String {
    if millis == 0 { revision.to_string() } else { format!("{revision} ({})", format_time(millis)) }
}
