#!/usr/bin/env bash
# Runs revgate's API tests against a real etcd. This proves that the tests expect the behaviour of etcd.
source "$(dirname "$0")/../lib.sh"

ETCD_BINARY=$(.ci/fetch-etcd) || skip "etcd is not available here"
export ETCD_BINARY REVGATE_TEST_BINARY="$PWD/tests/clients/etcd-as-revgate"
run_cargo_tests 40 cargo test --locked --test it -- --include-ignored api:: kill:: startup::
finish
