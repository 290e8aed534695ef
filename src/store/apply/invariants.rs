//! Invariants that hold for every command.
//!
//! Only builds with debug assertions check them, such as the simulation. In production, a panic in apply would repeat on
//! every member and at every start.

use super::{Applied, ReplicatedState};
use crate::{
    base::{error::ApiError, proto::revgatepb::command::Request},
    store::members::Following,
};

/// The part of the state that the invariants concern.
#[derive(Debug, PartialEq)]
pub(super) struct Observed {
    revision: i64,
    compact_revision: i64,
    auth_revision: u64,
    feature_level: u64,
    following: Option<Following>,
    has_taken_over: bool,
}

impl Observed {
    pub(super) fn of(ReplicatedState { store, auth, members, .. }: &ReplicatedState) -> Observed {
        Observed {
            revision: store.revision(),
            compact_revision: store.compact_revision(),
            auth_revision: auth.revision(),
            feature_level: members.feature_level(),
            following: members.follow.get(),
            has_taken_over: members.follow.has_taken_over(),
        }
    }

    /// Panics unless a command with this outcome may lead from the observed state to the current one.
    pub(super) fn check(
        &self,
        state: &ReplicatedState,
        request: Option<&Request>,
        outcome: &Result<Applied, ApiError>,
    ) {
        let (before, after) = (self, &Observed::of(state));
        if outcome.as_ref().is_err_and(|error| !matches!(error, ApiError::AnswerDropped { .. })) {
            assert_eq!(before, after, "a refused command changes nothing");
        }
        assert!(after.revision >= before.revision, "the revision never falls");
        assert!(
            (before.compact_revision..=after.revision).contains(&after.compact_revision),
            "a compaction stays within the history"
        );
        assert!(after.feature_level >= before.feature_level, "the feature level never falls");
        assert!(after.has_taken_over >= before.has_taken_over, "a takeover is final");
        if !matches!(request, Some(Request::Follow(_))) {
            let added_max = i64::from(before.following.is_none());
            assert!(after.revision - before.revision <= added_max, "a command adds one revision, and none to a copy");
        }
        match (&before.following, &after.following) {
            (Some(before), Some(now)) => {
                assert_eq!(before.source_cluster_id, now.source_cluster_id, "a copy has one source");
                assert!(now.attempt >= before.attempt, "no attempt is repeated");
                assert!(
                    before.stop_reason.is_none() || after.revision == self.revision,
                    "a stopped copy keeps its data"
                );
                let is_usable = now.gaps_below.is_none() && now.stop_reason.is_none() && !now.must_thaw;
                assert!(now.held_in_term.is_none() || is_usable, "only a complete copy holds the writes");
                assert_eq!(state.store.has_gaps(), now.gaps_below.is_some(), "the gate sees an incomplete copy");
            }
            (Some(before), None) => {
                assert!(before.held_in_term.is_some() && after.has_taken_over, "only a takeover ends the following")
            }
            (None, Some(_)) => {
                assert!(before.revision == 1 && !before.has_taken_over, "only an empty store becomes a copy")
            }
            (None, None) => {}
        }
    }
}
