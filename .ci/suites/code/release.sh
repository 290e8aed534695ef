#!/usr/bin/env bash
# Builds the program that the other suites test. `.ci/run` runs this suite before them.
source "$(dirname "$0")/../../lib.sh"

check "the release builds" .ci/cargo build --locked --release
finish
