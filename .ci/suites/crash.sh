#!/usr/bin/env bash
# Simulates power failures and disk errors for the B+tree, the log, the store and a whole member. Each test checks
# REVGATE_CRASH_STATES (1000) disk states that a power failure can leave; tests that start a member check 5 % of this
# number. REVGATE_CRASH_SEED selects the states. Each disk operation also fails once in every possible way.
source "$(dirname "$0")/../lib.sh"

export REVGATE_CRASH_STATES=${REVGATE_CRASH_STATES:-1000}
export REVGATE_CRASH_SEED=${REVGATE_CRASH_SEED:-4}

run_cargo_tests 16 cargo test --locked --lib crash:: -- --include-ignored --nocapture
finish
