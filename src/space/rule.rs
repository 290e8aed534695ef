//! Decides which entries a member takes when its disk is short of space.

/// The space that a volume has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Ample,
    /// A file cannot grow, and only its reserve is left.
    Full,
    /// The reserve of the log is used up.
    Exhausted,
}

/// The effect of a command on the size of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    Adds,
    Frees,
}

/// The part that a member has in storing an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Allow,
    /// The entry is in another log already. It arrives again.
    Wait,
    Refuse,
}

pub(crate) fn decide(level: Level, work: Work, role: Role) -> Decision {
    use self::{Decision::*, Level::*, Role::*, Work::*};
    match (level, work, role) {
        (Ample, Adds | Frees, Leader | Follower) => Allow,
        (Full, Adds, Leader) => Refuse,
        (Full, Frees, Leader) | (Full, Adds | Frees, Follower) => Allow,
        (Exhausted, Adds | Frees, Leader) => Refuse,
        (Exhausted, Adds | Frees, Follower) => Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::{Decision::*, *};

    #[test]
    fn decides_as_the_table_says() {
        for (level, of_leader, of_follower) in [
            (Level::Ample, [Allow, Allow], [Allow, Allow]),
            (Level::Full, [Refuse, Allow], [Allow, Allow]),
            (Level::Exhausted, [Refuse, Refuse], [Wait, Wait]),
        ] {
            let row = |role| [Work::Adds, Work::Frees].map(|work| decide(level, work, role));
            assert_eq!((row(Role::Leader), row(Role::Follower)), (of_leader, of_follower), "{level:?}");
        }
    }
}
