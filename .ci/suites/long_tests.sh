#!/usr/bin/env bash
# Runs the tests that `cargo test` leaves out because they take several seconds each. The suites `crash`, `random_requests`
# and `cluster` run the tests of their topics.
source "$(dirname "$0")/../lib.sh"

run_cargo_tests 50 cargo test --locked --no-fail-fast -- --ignored --skip interop --skip full_disk --skip crash:: --skip random:: \
    --skip cluster:: --skip deliberate_defects
finish
