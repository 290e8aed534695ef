//! Tests that the data of released versions opens, and that their interfaces remain. `README.md` explains how a
//! release is recorded.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod chart;
mod command_line;
mod lists;
mod metrics;
mod network;
mod store;
#[path = "../it/support/mod.rs"]
#[allow(dead_code, unused_imports, reason = "shared with the tests in tests/it")]
mod support;

/// Defines a test for each recorded store of a release, and compiles the list of its Rust paths.
macro_rules! release {
    ($module:ident, $commit:literal, $($store:ident),*) => {
        mod $module {
            $(
                #[test]
                fn $store() {
                    crate::store::$store($commit);
                }
            )*

            #[allow(warnings, clippy::all, reason = "generated code that never runs")]
            mod rust_paths {
                fn any<T>() -> T {
                    unreachable!()
                }

                include!(concat!("releases/", $commit, "/rust_paths.rs"));
            }
        }
    };
}

release!(single_member, "4110aaf", opens_a_stopped_member, recovers_a_killed_member, restores_a_snapshot);
release!(level_1, "bb319e8", opens_a_stopped_member, recovers_a_killed_member, restores_a_snapshot, opens_a_cluster);
release!(level_2, "84c466f", opens_a_stopped_member, recovers_a_killed_member, restores_a_snapshot, opens_a_cluster);
