#!/usr/bin/env bash
# Checks the licences, the sources and the duplicate versions of the crates in the program. The rules are in .ci/deny.toml.
source "$(dirname "$0")/../../lib.sh"

conda_tool cargo-deny cargo-deny=0.19.0 || skip "cargo-deny is not available here"
for rules in licenses bans sources; do
    check "cargo deny accepts the $rules" cargo-deny --locked check --config .ci/deny.toml --deny warnings "$rules"
done
fuzz_lock_is_current() { cargo tree --locked --manifest-path tests/fuzz/Cargo.toml --depth 0; }
check "tests/fuzz/Cargo.lock is current" fuzz_lock_is_current
finish
