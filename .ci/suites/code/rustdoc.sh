#!/usr/bin/env bash
# Builds the documentation of the library.
source "$(dirname "$0")/../../lib.sh"

check "cargo doc has no warning" env RUSTDOCFLAGS="-D warnings" .ci/cargo doc --locked --no-deps --lib
finish
