#!/usr/bin/env bash
# Runs the short part of the suite `crash`: the power failures, but not the faults of each single disk operation.
source "$(dirname "$0")/../lib.sh"

export REVGATE_CRASH_STATES=${REVGATE_CRASH_STATES:-1000} REVGATE_CRASH_SEED=${REVGATE_CRASH_SEED:-4}
run_cargo_tests 11 cargo test --locked --lib crash:: -- --include-ignored --skip at_any_call --skip disk_errors
finish
