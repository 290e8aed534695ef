#!/usr/bin/env bash
# Lints the Rust sources, with tests, examples and benchmarks.
source "$(dirname "$0")/../../lib.sh"

check "clippy has no warning" .ci/cargo clippy --locked --all-targets --all-features -- -D warnings
finish
