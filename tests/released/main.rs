//! Tests that the data of released versions opens, and that their interfaces remain. `README.md` explains how a
//! release is recorded.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backup;
mod chart;
mod command_line;
// The example in the manual of the latest release must compile unchanged.
#[expect(dead_code, reason = "only compiled")]
#[path = "latest/example.rs"]
mod example;
mod following;
mod lists;
mod metrics;
mod network;
mod store;
#[path = "../it/support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with the tests in tests/it")]
mod support;
mod version;

/// The tests that `release!` can name.
mod checks {
    pub(crate) use crate::{backup::*, following::*, store::*};
}

/// Defines a test for each recorded store of a release.
macro_rules! release {
    ($module:ident, $commit:literal, $($store:ident),*) => {
        mod $module {
            $(
                #[test]
                fn $store() {
                    crate::checks::$store($commit);
                }
            )*
        }
    };
}

release!(single_member, "4110aaf", opens_a_stopped_member, recovers_a_killed_member, restores_a_snapshot);
release!(
    level_1,
    "bb319e8",
    opens_a_stopped_member,
    recovers_a_killed_member,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member
);
release!(
    level_2,
    "84c466f",
    opens_a_stopped_member,
    recovers_a_killed_member,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member
);
release!(
    level_7,
    "4d680eb",
    opens_a_stopped_member,
    recovers_a_killed_member,
    recovers_a_log_in_its_own_directory,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member,
    continues_to_follow,
    stays_independent_after_a_takeover,
    restores_and_continues_a_backup,
    restores_and_continues_an_encrypted_backup,
    imports_an_export
);
release!(
    level_8,
    "32e11b4",
    opens_a_stopped_member,
    recovers_a_killed_member,
    recovers_a_log_in_its_own_directory,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member,
    continues_to_follow,
    stays_independent_after_a_takeover,
    restores_and_continues_a_backup,
    restores_and_continues_an_encrypted_backup,
    imports_an_export
);
release!(
    version_1_0,
    "b2cb5cd",
    opens_a_stopped_member,
    recovers_a_killed_member,
    recovers_a_log_in_its_own_directory,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member,
    continues_to_follow,
    stays_independent_after_a_takeover,
    restores_and_continues_a_backup,
    restores_and_continues_an_encrypted_backup,
    imports_an_export
);
release!(
    version_1_1,
    "71d319f",
    opens_a_stopped_member,
    recovers_a_killed_member,
    recovers_a_log_in_its_own_directory,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member,
    continues_to_follow,
    stays_independent_after_a_takeover,
    restores_and_continues_a_backup,
    restores_and_continues_an_encrypted_backup,
    imports_an_export
);
release!(
    version_1_2,
    "8086ecc",
    opens_a_stopped_member,
    recovers_a_killed_member,
    recovers_a_log_in_its_own_directory,
    restores_a_snapshot,
    opens_a_cluster,
    opens_a_cluster_without_one_member,
    continues_to_follow,
    stays_independent_after_a_takeover,
    restores_and_continues_a_backup,
    restores_and_continues_an_encrypted_backup,
    imports_an_export
);
