#!/usr/bin/env bash
# Upgrades a cluster of the previous feature level under load, as a part of a day of operations. Builds the previous version
# from the history of the repository, unless REVGATE_OLD_BINARY names it.
source "$(dirname "$0")/../lib.sh"

# The release with feature level 2.
readonly PREVIOUS=84c466f
if [ -z "${REVGATE_OLD_BINARY:-}" ]; then
    git archive "$PREVIOUS" | tar -x -C "$WORK"
    cargo build --locked --manifest-path "$WORK/Cargo.toml" --target-dir target/ci/previous
    export REVGATE_OLD_BINARY=$PWD/target/ci/previous/debug/revgate
fi
export REVGATE_TEST_BINARY="$REVGATE"
run_cargo_tests 1 cargo test --locked --test it a_day_of_operations -- --ignored --show-output
finish
