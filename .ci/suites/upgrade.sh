#!/usr/bin/env bash
# Upgrades a cluster of each earlier feature level under load, as a part of a day of operations. Builds these releases from the
# history of the repository, unless REVGATE_OLD_BINARY names a program.
source "$(dirname "$0")/../lib.sh"

# The releases with feature levels 1 to 3. Levels 4 to 7 belong to one release.
readonly RELEASES=(bb319e8 84c466f 102593b)
export REVGATE_TEST_BINARY="$REVGATE"

upgrade_from() {
    export REVGATE_OLD_BINARY=$1
    run_cargo_tests 1 cargo test --locked --test it a_day_of_operations -- --ignored --show-output
}

if [ -n "${REVGATE_OLD_BINARY:-}" ]; then
    upgrade_from "$REVGATE_OLD_BINARY"
else
    for release in "${RELEASES[@]}"; do
        mkdir "$WORK/$release"
        # With current file times, cargo does not mistake the build of another release for this one.
        git archive "$release" | tar -xm -C "$WORK/$release"
        cargo build --locked --manifest-path "$WORK/$release/Cargo.toml" --target-dir target/ci/previous
        upgrade_from "$PWD/target/ci/previous/debug/revgate"
    done
fi
finish
