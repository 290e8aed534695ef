#!/usr/bin/env bash
# Runs the tests that `cargo test` leaves out because they take several seconds each. The suites `crash`, `random` and
# `cluster` run the tests of their topics.
source "$(dirname "$0")/../lib.sh"

status=0
cargo test --locked --no-fail-fast -- --ignored --skip interop --skip full_disk --skip crash:: --skip random:: --skip cluster:: --skip deliberate_defects >"$WORK/log" 2>&1 || status=$?
cat "$WORK/log"
read -r PASSED FAILED < <(awk '/^test result:/ { ok += $4; bad += $6 } END { print ok + 0, bad + 0 }' "$WORK/log")
check "cargo test succeeds" test "$status" -eq 0
check "the tests ran" test "$PASSED" -gt 20
finish
