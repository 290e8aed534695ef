#!/usr/bin/env bash
# Checks the format of the Rust sources.
source "$(dirname "$0")/../../lib.sh"

check "rustfmt changes nothing" cargo fmt --check
finish
