#!/usr/bin/env bash
# Runs `cargo test`: unit tests, integration tests, and the tests of released data and interfaces.
source "$(dirname "$0")/../../lib.sh"

run_cargo_tests 1000 .ci/cargo test --locked --no-fail-fast --
finish
