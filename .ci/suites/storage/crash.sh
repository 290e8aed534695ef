#!/usr/bin/env bash
# Simulates power failures and disk errors for the B+tree, the log, the store and a whole member. The short form checks
# samples of the disk states that a power failure can leave, and of the disk operations that can fail. The long form lets
# nearly each operation fail in every way. Each of its tests checks REVGATE_CRASH_STATES (1000) states, or 5 % of them if
# it starts a member. REVGATE_CRASH_SEED selects the states.
source "$(dirname "$0")/../../lib.sh"

if [ -n "${REVGATE_CI_LONG:-}" ]; then export REVGATE_CRASH_STATES=${REVGATE_CRASH_STATES:-1000}; fi
export REVGATE_CRASH_SEED=${REVGATE_CRASH_SEED:-4}

# `cargo test` runs the short form of the tests that are not ignored.
run_cargo_tests 10 .ci/cargo test --locked --lib crash:: -- "$(short_or_long --ignored --include-ignored)"
finish
