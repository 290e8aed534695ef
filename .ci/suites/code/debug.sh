#!/usr/bin/env bash
# Builds the programs of `cargo test`. `.ci/run` runs this suite before those that use them.
source "$(dirname "$0")/../../lib.sh"

check "the tests build" .ci/cargo test --locked --no-run
finish
