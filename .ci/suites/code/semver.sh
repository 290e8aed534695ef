#!/usr/bin/env bash
# Compares the Rust API with that of each release, by the rules for a compatible version. The breaks must be exactly those in
# the release's file rust_breaks.txt. The list of 84c466f is not empty, so a comparison that detects nothing fails too.
source "$(dirname "$0")/../../lib.sh"

# This version reads the formats 57, 60 and 61 of rustdoc's JSON. Rust 1.100 writes 61.
readonly CHECKER_VERSION=0.51.0
readonly CHECKER_DIR="$TOOL_DIR/cargo-semver-checks-$CHECKER_VERSION"

# Optimization would take longer than it saves.
install_checker() {
    [ -x "$CHECKER_DIR/bin/cargo-semver-checks" ] ||
        CARGO_TARGET_DIR="$WORK/checker" CARGO_BUILD_BUILD_DIR="$WORK/checker" exclusively cargo-semver-checks \
            cargo install --locked --root "$CHECKER_DIR" "cargo-semver-checks@$CHECKER_VERSION" \
            --config profile.release.opt-level=0 --config profile.release.lto=false --config profile.release.codegen-units=16
}

# has_listed_breaks COMMIT LIST
has_listed_breaks() {
    tests/released/rustdoc-json "$WORK/released.json" "$1" &&
        python3 -B tests/released/rust_breaks.py "$WORK/released.json" "$WORK/current.json" "$2"
}

have git git && have python3 python3 && install_checker || skip "cargo-semver-checks is not available here"
export PATH="$CHECKER_DIR/bin:$PATH"
end_of_setup

tests/released/rustdoc-json "$WORK/current.json"
for list in tests/released/releases/*/rust_breaks.txt; do
    release=$(basename "$(dirname "$list")")
    check "the breaks of the Rust API since $release are those in $list" has_listed_breaks "$release" "$list"
done
finish
