#!/usr/bin/env bash
# Runs the tests that `cargo test` leaves out because they take several seconds each. The suites `crash`, `bitflips`, `fuzz`,
# `full_disk`, `random_requests` and `cluster` run the tests of their topics.
source "$(dirname "$0")/../lib.sh"

export REVGATE_TEST_BINARY="$REVGATE"
run_cargo_tests 50 .ci/cargo test --locked --no-fail-fast --lib --test it -- --ignored --skip interop --skip full_disk --skip crash:: --skip random:: \
    --skip cluster:: --skip deliberate_defects --skip tests::fuzz:: --skip tests::flips::
finish
