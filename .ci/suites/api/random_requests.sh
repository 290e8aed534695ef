#!/usr/bin/env bash
# Sends random requests of the whole API to the release build, which has 1 GiB of memory and 128 file descriptors, and is killed and
# restarted repeatedly. REVGATE_RANDOM_SECONDS (20, or 300 in the long form) sets the duration,
# REVGATE_RANDOM_SEED selects the requests, and REVGATE_RANDOM_WITHOUT excludes kinds of requests by their names in
# tests/it/random. A failure prints the last requests.
source "$(dirname "$0")/../../lib.sh"

export REVGATE_RANDOM_SECONDS=${REVGATE_RANDOM_SECONDS:-$(short_or_long 20 300)}

REVGATE_TEST_BINARY="$REVGATE" run_cargo_tests 1 .ci/cargo test --locked --test it random:: -- --include-ignored --nocapture
finish
