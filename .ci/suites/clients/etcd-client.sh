#!/usr/bin/env bash
# Runs the tests of the Rust crate etcd-client.
# ORIGINAL=1 REVGATE=tests/clients/etcd-as-revgate runs them against a real etcd.
source "$(dirname "$0")/../../lib.sh"

readonly VERSION=0.21.1
readonly TESTS=28
readonly BUILD="$TOOL_DIR/etcd-client"

have curl curl && etcd_tool etcdctl || skip "etcdctl cannot be built here"
# protoc needs include files from a separate package.
have protoc libprotobuf-dev || have protoc protobuf-compiler || skip "protoc is not available here"

# Cargo can run the tests of a dependency only in its source directory. `cargo metadata` prints this directory for a
# package that has the dependency, so create such a package.
mkdir -p "$BUILD/package/src"
touch "$BUILD/package/src/lib.rs"
cat >"$BUILD/package/Cargo.toml" <<TOML
[package]
name = "etcd-client-tests"
edition = "2024"
[workspace]
[dependencies]
etcd-client = "=$VERSION"
TOML
manifest=$(cargo metadata --quiet --format-version 1 --manifest-path "$BUILD/package/Cargo.toml" |
    grep -o "[^\"]*/etcd-client-$VERSION/Cargo.toml" | sed -n 1p) || skip "the crate is not available here"
cargo_test=(env CARGO_PROFILE_DEV_DEBUG=0 nice cargo test --quiet --locked --manifest-path "$manifest"
    --target-dir "$BUILD" --test client --test namespace)
if [ -z "${ISOLATED:-}" ]; then
    "${cargo_test[@]}" --no-run
    ISOLATED=1 isolated bash "$0"
    exit
fi

# The tests connect to this port, wait for tokens to expire, and read streams in several parts.
start_revgate "$WORK/data" --listen-client-urls http://127.0.0.1:2379 --auth-token-ttl 2 --max-request-bytes 10240
ctl=("$TOOL_DIR/bin/etcdctl" --endpoints "127.0.0.1:$PORT")
"${ctl[@]}" user add root:rootpwd
"${ctl[@]}" user grant-role root root

# test_cluster needs several members.
run_cargo_tests "$TESTS" "${cargo_test[@]}" -- --include-ignored --skip test_cluster --test-threads 1
check "revgate stops without an error" stop_revgate
finish
