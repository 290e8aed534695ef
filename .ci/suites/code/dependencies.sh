#!/usr/bin/env bash
# Checks the licences, the sources, the duplicate versions and the features of the crates in the program. Most rules are in .ci/deny.toml.
source "$(dirname "$0")/../../lib.sh"

conda_tool cargo-deny cargo-deny=0.19.0 || skip "cargo-deny is not available here"
for rules in licenses bans sources; do
    check "cargo deny accepts the $rules" cargo-deny --locked check --config .ci/deny.toml --deny warnings "$rules"
done
fuzz_lock_is_current() { cargo tree --locked --manifest-path tests/fuzz/Cargo.toml --depth 0; }
check "tests/fuzz/Cargo.lock is current" fuzz_lock_is_current

# Prints the crates of the program that tests would build with other features.
rebuilt_for_tests() {
    local tree=(cargo tree --locked --prefix none --no-dedupe --format '{p} {f}' --edges)
    "${tree[@]}" normal,build | sort -u >"$WORK/program" && "${tree[@]}" normal,build,dev | sort -u >"$WORK/tests" &&
        comm -23 "$WORK/program" "$WORK/tests"
}
tests_share_the_crates() { rebuilt_for_tests >"$WORK/rebuilt" && ! grep . "$WORK/rebuilt"; }
check "dev-dependencies add no feature to a crate of the program" tests_share_the_crates
finish
