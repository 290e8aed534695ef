#!/usr/bin/env bash
# Runs the tests that `cargo test` leaves out because they take several seconds each. The suites `crash`, `bitflips`, `fuzz`,
# `full_disk`, `random_requests` and `cluster` run the tests of their topics.
source "$(dirname "$0")/../../lib.sh"

# The short form leaves out the most expensive tests whose subjects the suites `differential` and `bitflips` also cover.
read -ra expensive <<<"$(short_or_long "--skip api::codec:: --skip in_every_coding --skip detects_names_that" "")"
export REVGATE_TEST_BINARY="$REVGATE"
tests=(.ci/cargo test --locked --no-fail-fast)
run_cargo_tests 26 "${tests[@]}" --lib -- --ignored --skip interop --skip crash:: --skip random:: --skip deliberate_defects --skip small_disks:: \
    --skip tests::fuzz:: --skip tests::flips:: "${expensive[@]}"
run_cargo_tests 38 "${tests[@]}" --test it -- --ignored --skip full_disk --skip random:: --skip cluster:: "${expensive[@]}"
finish
