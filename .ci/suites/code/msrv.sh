#!/usr/bin/env bash
# Builds and starts revgate with the oldest version of Rust that Cargo.toml and the README promise.
source "$(dirname "$0")/../../lib.sh"

version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
check "the README names Rust $version" grep -qF "Rust $version " README.md
have curl curl && rust_toolchain "$version.0" || skip "Rust $version is not available here"
check "the compiler has this version" grep -qF "rustc $version." <(rustc --version)

export CARGO_TARGET_DIR="$OUTPUT_DIR/msrv" CARGO_PROFILE_DEV_DEBUG=0
check "revgate builds" cargo build --locked
export REVGATE="$CARGO_TARGET_DIR/debug/revgate"
check "revgate starts" start_revgate "$WORK/data"
check "revgate stops without an error" stop_revgate
finish
