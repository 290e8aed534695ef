#!/usr/bin/env bash
# Runs members on small file systems that are full. Mounts these file systems in a separate namespace.
source "$(dirname "$0")/../../lib.sh"

unshare --user --map-root-user --mount true 2>/dev/null || skip "file systems cannot be mounted here"
export REVGATE_TEST_BINARY="$REVGATE"
run_cargo_tests 11 unshare --user --map-root-user --mount .ci/cargo test --locked --test it -- --ignored full_disk --test-threads 1
finish
