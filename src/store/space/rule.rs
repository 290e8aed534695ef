//! Decides which entries a member takes when its disk is short of space.

/// The space that a volume has left after all claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Ample,
    /// The reserve is complete, but the margin above it is not.
    Full,
    /// Only a part of the reserve is left.
    Reserved,
    /// Only the part of the reserve is left that compactions need.
    Exhausted,
    /// The log has space only for votes and purges.
    Blocked,
}

/// The effect of a command on the size of the store. An entry counts as the last kind that it contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// A compaction, or a command that replaces a small record, such as an alarm.
    #[default]
    Control,
    Deletes,
    Adds,
}

/// The part that a member has in storing an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The entry is in no log yet.
    Proposer,
    /// The entry is in the log of the leader, or of a followed etcd. All later entries wait for it.
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Allow,
    /// The entry arrives again. The member is behind until then.
    Wait,
    Refuse,
}

pub(super) fn decide(level: Level, work: Work, role: Role) -> Decision {
    use self::{Decision::*, Level::*, Role::*, Work::*};
    match (level, work, role) {
        (Ample, Control | Deletes | Adds, Proposer | Follower) => Allow,
        (Full | Reserved, Control | Deletes, Proposer | Follower) => Allow,
        (Exhausted, Control, Proposer | Follower) => Allow,
        // The margin holds the entries that the leader has proposed before it knew of this disk.
        (Full, Adds, Follower) => Allow,
        (Full | Reserved, Adds, Proposer) => Refuse,
        (Reserved, Adds, Follower) => Wait,
        (Exhausted, Deletes | Adds, Proposer) | (Blocked, Control | Deletes | Adds, Proposer) => Refuse,
        (Exhausted, Deletes | Adds, Follower) | (Blocked, Control | Deletes | Adds, Follower) => Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::{Decision::*, *};

    #[test]
    fn decides_as_the_table_says() {
        for (level, of_proposer, of_follower) in [
            (Level::Ample, [Allow, Allow, Allow], [Allow, Allow, Allow]),
            (Level::Full, [Refuse, Allow, Allow], [Allow, Allow, Allow]),
            (Level::Reserved, [Refuse, Allow, Allow], [Wait, Allow, Allow]),
            (Level::Exhausted, [Refuse, Refuse, Allow], [Wait, Wait, Allow]),
            (Level::Blocked, [Refuse, Refuse, Refuse], [Wait, Wait, Wait]),
        ] {
            let row = |role| [Work::Adds, Work::Deletes, Work::Control].map(|work| decide(level, work, role));
            assert_eq!((row(Role::Proposer), row(Role::Follower)), (of_proposer, of_follower), "{level:?}");
        }
    }
}
